"""Salt puts `_utils` on the module path when it loads our modules; the tests do the same."""

import contextlib
import logging
import pathlib
import signal
import sys
import tempfile

import commands
import pytest

from tests import last_green, steps

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "_utils"))
# yamllint's rules make `0o10` a number for every YAML loader of the process, and Salt's loader imports them where
# yamllint is installed: a linter of this checkout, of no minion.
sys.modules["yamllint"] = None


pytest_runtest_makereport = commands.pytest_runtest_makereport


# Salt has the root logger pass everything: the reports of failures would be this logger's lines.
logging.getLogger("docker").setLevel(logging.INFO)


def pytest_configure(config):
    # A run in the background of a script ignores SIGINT, and so would the commands that the tests interrupt.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    config.pluginmanager.register(steps.Steps(config))
    config.pluginmanager.register(last_green.Recorder(config))


def pytest_unconfigure():
    # Salt keeps early log records and hands them out as Python ends, when pytest has closed the stream.
    logging.raiseExceptions = False


@pytest.fixture(autouse=True)
def idle_machine(monkeypatch):
    """The load of the machine that runs the tests does not extend their timeouts."""
    monkeypatch.setattr("omega.system.timer.CGROUP", "/nonexistent")


@pytest.fixture
def short_folder():
    """A folder for sockets: their paths have at most 107 characters, and pytest's own folders are long."""
    with tempfile.TemporaryDirectory() as folder:
        yield pathlib.Path(folder)


@pytest.fixture(scope="session")
def machine_grains(tmp_path_factory):
    """This machine's grains, collected once."""
    import salt.config
    import salt.loader

    root = tmp_path_factory.mktemp("grains")
    folders = {"root_dir": str(root), "cachedir": str(root / "cache"), "extension_modules": str(root / "extmods")}
    return dict(salt.loader.grains({**salt.config.minion_config(None), **folders}))


@pytest.fixture
def states(tmp_path, machine_grains):
    """Give the states as a minion loads them: `with states(test=True, pillar={…}) as loaded`."""

    @contextlib.contextmanager
    def load(test=False, pillar=None, minion_id="node"):
        import salt.config
        import salt.loader

        opts = salt.config.minion_config(None)
        opts.update(
            id=minion_id,
            test=test,
            file_client="local",
            root_dir=str(tmp_path),
            cachedir=str(tmp_path / "cache"),
            extension_modules=str(tmp_path / "extmods"),
            utils_dirs=[str(ROOT / "_utils")],
            module_dirs=[str(ROOT)],
            file_roots={"base": [str(ROOT / "salt")]},
            pillar=pillar or {},
        )
        opts["grains"] = {**machine_grains, "id": minion_id}
        utils = salt.loader.utils(opts)
        modules = salt.loader.minion_mods(opts, utils=utils)
        yield salt.loader.states(opts, modules, utils, None)

    return load
