"""Keeps a long action from being started twice on this workstation."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from omega.system import files
from rpiomega.errors import Refused
from rpiomega.remote.session import Session


@contextlib.contextmanager
def run_lock(session: Session, *command: str) -> Iterator[None]:
    """Hold the lock of ``rpiomega COMMAND`` for this cluster. Raise Refused (``locked``) if another run holds it."""
    error = Refused("locked", f"`rpiomega {' '.join(command)}` is already running", "wait until it ends, or stop it")
    with (session.log_folder / f"{'.'.join(command)}.lock").open("a") as file:
        files.lock(file, 1, lambda _: error)
        yield
