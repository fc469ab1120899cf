"""
The deployments that are in progress, on the master.

Each command that changes an app locks a file for it: over SSH (rpiomega.actions.deploy.lock), or with `hold`.
`rpiomega deploy` writes its progress there. The content counts only while the file is locked, so a command that was
refused or killed leaves nothing to clean up.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
from collections.abc import Iterator
from dataclasses import dataclass

from omega.core import files, schema
from omega.core.errors import Refused
from omega.core.schema import Name

FOLDER = "/run/rpiomega/deployments"
DEFAULT_TIMEOUT = 300  # seconds that a command without a timeout of its own waits for the lock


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
    os.makedirs(FOLDER, exist_ok=True)
    with open(lock_file_of(name), "a", encoding="ascii") as file:
        files.lock(file, timeout, refusal(name))
        file.truncate(0)  # the progress of an earlier deployment
        yield


def read() -> dict[str, DeploymentProgress]:
    """Return the progress of each app that is being deployed, and has a node."""
    deployments = {}
    for path in glob.glob(lock_file_of("*")):
        lines = (files.read(path) or "").splitlines()
        if lines and files.locked(path):
            with contextlib.suppress(ValueError):  # written by another release of rpiomega
                deployments[os.path.basename(path)] = schema.decode(DeploymentProgress, json.loads(lines[-1]), path)
    return deployments
