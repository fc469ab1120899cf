"""The workstation's cache of Salt builds, so that each platform is built only once."""

from __future__ import annotations

import json
import os
import tempfile
import threading
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from omega.core import files
from rpiomega import paths
from rpiomega.errors import NodeError


@dataclass(frozen=True)
class Build:
    """A finished build: the archive's path and its SHA-256."""

    path: Path
    sha256: str


class Cache:
    """A directory of builds by name. `lock(name)` lets one node build while the others wait."""

    def __init__(self, folder: Path):
        self.folder = folder
        self._locks: dict[str, threading.Lock] = defaultdict(threading.Lock)

    def lock(self, name: str) -> threading.Lock:
        """Return the lock of a build."""
        return self._locks[name]

    def get(self, name: str) -> Build | None:
        """Return a cached build, or None if it is missing or damaged."""
        archive, about = self._paths(name)
        try:
            build = Build(archive, json.loads(about.read_text(encoding="utf-8"))["sha256"])
            if files.sha256(str(archive)) != build.sha256:
                return None
            return build
        except (OSError, ValueError, KeyError):
            return None

    def put(self, name: str, sha256: str, fetch: Callable[[Path], None]) -> Build:
        """Store the build that `fetch(path)` writes to a path. Raise NodeError if it arrives damaged."""
        archive, about = self._paths(name)
        self.folder.mkdir(parents=True, exist_ok=True)
        handle, part = tempfile.mkstemp(dir=self.folder, suffix=".part")
        os.close(handle)
        try:
            fetch(Path(part))
            if files.sha256(part) != sha256:
                raise NodeError(f"the build {name} arrived damaged", "run the bootstrap again", "salt")
            os.replace(part, archive)
        finally:
            Path(part).unlink(missing_ok=True)
        about.write_text(json.dumps({"sha256": sha256}) + "\n", encoding="utf-8")
        return Build(archive, sha256)

    def _paths(self, name: str) -> tuple[Path, Path]:
        return self.folder / f"{name}.tar.gz", self.folder / f"{name}.json"


def default_folder() -> Path:
    """Return the folder in which builds are cached."""
    return paths.cache() / "salt"
