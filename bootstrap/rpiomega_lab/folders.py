"""The folder of the labs' downloads, the lock of its users, and files that are written completely or not at all."""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from omega.core import files
from omega.core.polling import TimedOut
from rpiomega_lab.engine import LabError


def cache_folder() -> Path:
    """Return the folder of the lab's downloads; RPIOMEGA_CACHE moves it."""
    top = os.environ.get("RPIOMEGA_CACHE")
    path = (Path(top) if top else Path.home() / ".cache" / "rpiomega") / "lab"
    path.mkdir(parents=True, exist_ok=True)
    return path


@contextlib.contextmanager
def whole_file(path: Path) -> Iterator[Path]:
    """Yield a temporary path that becomes `path` if the body succeeds, and is removed if not."""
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
def alone(
    report: Callable[[str], None], timeout: float = 1800, name: str = "lock", who: str = "`lab up` or `lab down`"
) -> Iterator[None]:
    """Hold the lock file `name` of the cache folder while the body runs: only one process makes images at a time.

    `who` is what may hold the lock, for messages. Raises LabError if another process holds it for `timeout` seconds.
    """
    with (cache_folder() / name).open("w") as file:
        try:
            files.lock(file, 0)
        except TimedOut:
            report(f"waiting for another {who} on this machine")
            files.lock(file, timeout, LabError(f"another {who} has held {file.name} for {timeout:.0f} s"))
        yield


def remove_cache() -> None:
    """Remove the lab's downloads."""
    shutil.rmtree(cache_folder(), ignore_errors=True)
