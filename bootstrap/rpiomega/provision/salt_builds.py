"""The workstation's cache of Salt builds, so that each platform is built only once."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from rpiomega import paths
from rpiomega.errors import NodeError

MAX_BUILDS = 8  # one build per combination of Salt release, architecture and OS release
ABANDONED = 86400  # seconds after which a partial file belongs to an interrupted run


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
            if _sha256(archive) != build.sha256:
                return None
            with contextlib.suppress(PermissionError):  # another user's folder
                os.utime(archive)  # `_evict` evicts by modification time
            return build
        except (OSError, ValueError, KeyError):
            return None

    def put(self, name: str, sha256: str, fetch: Callable[[Path], None]) -> Build:
        """Store the build that `fetch(path)` writes to a path; delete old ones (see MAX_BUILDS).

        Raise NodeError if it arrives damaged.
        """
        archive, about = self._paths(name)
        self.folder.mkdir(parents=True, exist_ok=True)
        handle, part = tempfile.mkstemp(dir=self.folder, suffix=".part")
        os.close(handle)
        try:
            fetch(Path(part))
            if _sha256(Path(part)) != sha256:
                raise NodeError(f"the build {name} arrived damaged", "run the bootstrap again", "salt")
            os.replace(part, archive)
        finally:
            Path(part).unlink(missing_ok=True)
        about.write_text(json.dumps({"sha256": sha256}) + "\n", encoding="utf-8")
        self._evict()
        return Build(archive, sha256)

    def _evict(self) -> None:
        """Delete the least recently used builds beyond MAX_BUILDS, and partial files of interrupted runs."""
        with contextlib.suppress(FileNotFoundError):  # a concurrent run may delete them first
            used = sorted(self.folder.glob("*.tar.gz"), key=lambda path: path.stat().st_mtime)
            for archive in used[:-MAX_BUILDS]:
                for path in self._paths(archive.name.removesuffix(".tar.gz")):
                    path.unlink(missing_ok=True)
            for part in self.folder.glob("*.part"):
                if time.time() - part.stat().st_mtime > ABANDONED:
                    part.unlink()

    def _paths(self, name: str) -> tuple[Path, Path]:
        return self.folder / f"{name}.tar.gz", self.folder / f"{name}.json"


def default_folder() -> Path:
    """Return the folder in which builds are cached."""
    return paths.cache() / "salt"


def _sha256(path: Path) -> str:
    with path.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()
