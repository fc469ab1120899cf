"""
The deployments that are in progress, on the master.

Each command that changes an app locks a file for it: over SSH (rpiomega.apps.lock), or with `hold`.
The file has lines of JSON: the progress of `rpiomega deploy`, and what a release is about to mount. The content counts
only while the file is locked, so a command that was refused or killed leaves nothing to clean up.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from typing import TypeVar

from omega.apps.model.permissions import Footprint
from omega.system import files, lock_file, schema
from omega.system.errors import Refused
from omega.system.polling import until
from omega.system.schema import Name

FOLDER = "/run/rpiomega/deployments"
DEFAULT_TIMEOUT = 300  # seconds that a command without a timeout of its own waits for the lock
ANNOUNCE_TIMEOUT = 30  # seconds

Line = TypeVar("Line")


@dataclass(frozen=True)
class DeploymentProgress:
    """
    An app that is being deployed.

    :param phase: such as "pulling its images"
    :param started: the Unix time at which the deployment began
    """

    node: Name
    services: list[Name]
    phase: str
    started: float


def lock_file_of(name: str) -> str:
    """Return the path of the lock of an app or stack."""
    return f"{FOLDER}/{name}"


def refusal(name: str) -> Refused:
    """Return the error of a command that did not get the lock."""
    return Refused("locked", f"another command is still changing {name}", "wait until it ends, or stop it")


@contextlib.contextmanager
def hold(name: str, timeout: float) -> Iterator[None]:
    """On the master: hold the lock of an app or stack. Raise `refusal` after `timeout` seconds."""
    path = lock_file_of(name)
    with until(lambda: lock_file.take(path), timeout, f"the lock {path}", pause=0.1, failure=refusal(name)):
        yield


def read() -> dict[str, DeploymentProgress]:
    """Return the progress of each app that is being deployed, and has a node."""
    return dict(_read_lines(DeploymentProgress))


def announce(footprint: Footprint) -> list[Footprint]:
    """
    On the master: publish the footprint of a release until its lock ends, and return those of the other deployments.

    Of two commands at once, exactly one sees the other. Read the records afterwards.
    """
    os.makedirs(FOLDER, exist_ok=True)
    with open(f"{FOLDER}/.announce", "a", encoding="ascii") as mutex:
        files.lock(mutex, ANNOUNCE_TIMEOUT)
        with open(lock_file_of(footprint.name), "a", encoding="ascii") as file:
            file.write(json.dumps(asdict(footprint)) + "\n")
        return [other for name, other in _read_lines(Footprint) if name != footprint.name]


def _read_lines(kind: type[Line]) -> list[tuple[str, Line]]:
    """Return (app or stack, line) for the lines of one kind in all locked files, the oldest first."""
    found = []
    for path in filter(files.locked, glob.glob(lock_file_of("*"))):
        for line in (files.read(path) or "").splitlines():
            with contextlib.suppress(ValueError):  # of another kind, or from another release of rpiomega
                found.append((os.path.basename(path), schema.decode(kind, json.loads(line), path)))
    return found
