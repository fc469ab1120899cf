"""The cache folder of the labs: its path, its lock, and atomic writes to it."""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from omega.system import files
from omega.system.polling import TimedOut
from rpiomega.setup import salt_builds
from rpiomega_lab.engine import LabError

SHARED_BUILDS = ".labs"  # not a valid cluster name


def cache_folder() -> Path:
    """Return the folder of the lab's downloads; RPIOMEGA_CACHE overrides its location."""
    base = os.environ.get("RPIOMEGA_CACHE")
    path = (Path(base) if base else Path.home() / ".cache" / "rpiomega") / "lab"
    path.mkdir(parents=True, exist_ok=True)
    return path


@contextlib.contextmanager
def atomic_file(path: Path) -> Iterator[Path]:
    """Yield a temporary path that becomes `path` if the block succeeds, and is removed otherwise."""
    path.parent.mkdir(parents=True, exist_ok=True)
    handle, name = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    os.close(handle)
    temporary = Path(name)
    try:
        yield temporary
        temporary.chmod(temporary.stat().st_mode | 0o444)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


@contextlib.contextmanager
def cache_lock(
    report: Callable[[str], None], timeout: float = 1800, name: str = "lock", holder: str = "`lab up` or `lab down`"
) -> Iterator[None]:
    """Hold the lock file `name` of the cache folder during the block, so that one process builds images at a time.

    :param holder: describes the other process in messages
    :raises LabError: if another process holds the lock for `timeout` seconds
    """
    with (cache_folder() / name).open("w") as file:
        try:
            files.lock(file, 0)
        except TimedOut:
            report(f"waiting for another {holder} on this machine")
            files.lock(file, timeout, LabError(f"another {holder} has held {file.name} for {timeout:.0f} s"))
        yield


def share_salt_builds(name: str) -> None:
    """Let the cluster of a lab use the builds of all labs on this machine. Real clusters each have their own."""
    link = salt_builds.folder(name)
    shared = salt_builds.folder(SHARED_BUILDS)
    shared.mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(FileExistsError):
        link.symlink_to(SHARED_BUILDS)


def unshare_salt_builds(name: str) -> None:
    """Undo `share_salt_builds`, so that a later cluster of that name does not get the labs' builds."""
    if salt_builds.folder(name).is_symlink():
        salt_builds.folder(name).unlink()


def remove_cache() -> None:
    """Remove the lab's downloads."""
    shutil.rmtree(cache_folder(), ignore_errors=True)
