"""Shares builds of Salt between the nodes of a cluster, through a cache on the workstation.

A build runs as root on every node that unpacks it, so builds are passed only downwards: from the master to all nodes,
and from a manager to managers and workers. A worker that finds no build for its platform builds for itself. The cache
has a folder for each cluster, with a folder for each builder.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import tempfile
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from omega.board.salt.installation import InstallSalt
from omega.board.salt.inventory import SaltKind
from omega.system import files
from rpiomega import paths
from rpiomega.errors import NodeError
from rpiomega.site import Site, locks

# Change this when the same lock files would result in a different build.
REVISION = "1"
PLATFORM = re.compile(r"[a-z0-9][a-z0-9._-]{0,79}")  # see `omega.board.salt.salt_pip.platform`


@dataclass(frozen=True)
class Build:
    """A finished build: the archive's path and its SHA-256."""

    path: Path
    sha256: str


def build_step(site: Site, present: SaltKind, is_master: bool) -> InstallSalt:
    """Return the step that builds Salt with pip. Its `key` names the build: release, platform and lock files.

    :raises NodeError: the site's version of Salt has no lock file, or the node reported an invalid platform
    """
    version = locks.salt_version(site.salt.version)
    if version is None:
        raise NodeError(*locks.missing_salt(site.salt.version), "salt")
    if not PLATFORM.fullmatch(present.platform):  # becomes part of a path on the workstation
        raise NodeError(f"invalid platform {present.platform[:100]!r}", "check /etc/os-release on the node", "salt")
    release = version.partition(".")[0]
    lock = locks.read(f"salt-{release}")
    build_lock = locks.read("build")
    digest = hashlib.sha256(f"{REVISION}\n{lock}{build_lock}".encode()).hexdigest()
    key = f"salt{release}-{present.platform}-{digest[:12]}"
    return InstallSalt("pip", version, is_master, key=key, lock=lock, build_lock=build_lock)


class SaltBuildCache:
    """The builds of one cluster, by builder and key."""

    def __init__(self, folder: Path):
        self.folder = folder

    def get(self, builder: str, key: str) -> Build | None:
        """Return a cached build, or None if it is missing or damaged."""
        archive, about = self._paths(builder, key)
        try:
            build = Build(archive, json.loads(about.read_text(encoding="utf-8"))["sha256"])
            if files.sha256(str(archive)) != build.sha256:
                return None
            return build
        except OSError, ValueError, KeyError:
            return None

    def put(self, builder: str, key: str, sha256: str, fetch: Callable[[Path], None]) -> Build:
        """Store the build that `fetch(path)` writes to a path. Raise NodeError if it arrives damaged."""
        archive, about = self._paths(builder, key)
        archive.parent.mkdir(parents=True, exist_ok=True)
        handle, part = tempfile.mkstemp(dir=archive.parent, suffix=".part")
        os.close(handle)
        try:
            fetch(Path(part))
            if files.sha256(part) != sha256:
                raise NodeError(f"the build {key} arrived damaged", "run the bootstrap again", "salt")
            os.replace(part, archive)
        finally:
            Path(part).unlink(missing_ok=True)
        about.write_text(json.dumps({"sha256": sha256}) + "\n", encoding="utf-8")
        return Build(archive, sha256)

    def _paths(self, builder: str, key: str) -> tuple[Path, Path]:
        return self.folder / builder / f"{key}.tar.gz", self.folder / builder / f"{key}.json"


class Builders:
    """The nodes that may build for others, and the builds that are in progress during one bootstrap run.

    A node waits only for builders that precede it in `names` and have started, so the nodes cannot deadlock.
    """

    def __init__(self, site: Site, cache: SaltBuildCache):
        self.names = list(dict.fromkeys(node.name for node in [site.master, *site.managers]))
        self.cache = cache
        self._running: dict[str, str] = {}  # node -> the key that it needs, "" until that is known
        self._changed = threading.Condition()

    def started(self, name: str) -> None:
        """Record that the bootstrap of a node has started. `finished` must follow."""
        with self._changed:
            self._running[name] = ""

    def finished(self, name: str) -> None:
        """Record that no further build will come from a node."""
        with self._changed:
            self._running.pop(name, None)
            self._changed.notify_all()

    def find(self, name: str, key: str, on_wait: Callable[[str], None]) -> Build | None:
        """Return a build that the node `name` may unpack, or None if the node has to build.

        :param on_wait: called with the name of a builder before waiting for it
        """
        with self._changed:
            self._running[name] = key
            self._changed.notify_all()
        trusted = [name] if name == self.names[0] else self.names
        for builder in trusted:
            if build := self.cache.get(builder, key):
                return build
        for builder in self.names:
            if builder == name:
                break
            self._wait_for(builder, key, on_wait)
            if build := self.cache.get(builder, key):
                return build
        return None

    def _wait_for(self, builder: str, key: str, on_wait: Callable[[str], None]) -> None:
        def may_build() -> bool:
            return self._running.get(builder) in ("", key)

        if may_build():
            on_wait(builder)
        with self._changed:
            self._changed.wait_for(lambda: not may_build())


def folder(cluster: str) -> Path:
    """Return the folder in which the builds of a cluster are cached."""
    return paths.cache() / "salt" / cluster
