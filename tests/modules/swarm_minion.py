"""States and functions of a node of a swarm_site, called in this process: a salt-call costs seconds each."""

from __future__ import annotations

import functools
import importlib.util
import shutil
from pathlib import Path

import yaml
from salt.utils.dictupdate import update

ROOT = Path(__file__).resolve().parents[2]


class Minion:
    """:param site: a swarm_site.Site; `changed` are keys of the minion's configuration"""

    def __init__(self, site, name: str, **changed) -> None:
        self.name, self.site, self.changed = name, site, changed
        self.options = {**yaml.safe_load((site.root / name / "minion").read_text()), **changed}

    def _loaded(self, folder: str, test: bool, file: str):
        """A file of a module with the names that Salt's loader gives it."""
        spec = importlib.util.spec_from_file_location(f"{self.name}_{folder}_{file}", ROOT / folder / f"{file}.py")
        module = importlib.util.module_from_spec(spec)
        own = {"swarm.find_data": functools.partial(self.call, "swarm.find_data")}
        files = {"cp.get_file": self._copied, "publish.publish": self._published, **own}
        module.__opts__ = {**self.options, "test": test}
        module.__pillar__ = update(self.site.secrets(self.name), self.site.pillar)
        module.__grains__ = {}
        module.__context__ = {}
        module.__salt__ = files
        spec.loader.exec_module(module)
        return module

    def _copied(self, source: str, path: str, makedirs: bool = False) -> str:
        found = self.site.root / self.name / "states" / source[len("salt://") :]
        if not found.is_file():
            return ""
        shutil.copyfile(found, path)
        return path

    def _published(self, names: list[str], function: str, arguments: list, *_how, **_options) -> dict:
        """Fake Salt's peer interface: return the responses of the nodes whose engines are running."""
        running = [name for name in names if self.site.dockerds[name].dockerd.poll() is None]
        return {name: Minion(self.site, name).call(function, *arguments) for name in running}

    def call(self, function: str, *args, **kwargs):
        """Return what an execution function returns, such as `swarm.NAME`."""
        return self._found("_modules", False, function)(*args, **kwargs)

    def state(self, function: str, name: str, test: bool = False, **kwargs) -> dict:
        """Return what the state `swarm.NAME` returns."""
        return self._found("_states", test, function)(name, **kwargs)

    def _found(self, folder: str, test: bool, function: str):
        """Return MODULE.NAME; the module `swarm` has several files."""
        module, _, name = function.partition(".")
        for file in sorted(ROOT.glob(f"{folder}/{module}*.py")):
            found = getattr(self._loaded(folder, test, file.stem), name, None)
            if found:
                return found
        raise LookupError(function)
