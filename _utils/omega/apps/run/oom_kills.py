"""
Reads from the kernel's log what it has killed for lack of memory. Standard library only.

Docker forgets such a kill when it restarts the container. The records have the format of the kernel's
Documentation/ABI/testing/dev-kmsg, and the text of `dump_oom_victim` in mm/oom_kill.c.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass

from omega.apps.model import naming
from omega.apps.run import docker_api
from omega.system import dockerd

KERNEL_LOG = "/dev/kmsg"
MAX_AGE = 24 * 3600  # seconds
MAX_RECORD = 8192  # bytes
# Only the kernel can write a priority below 8. Without the memory cgroup, there is no task_memcg.
_KILL = re.compile(
    r"[0-7],\d+,(?P<microseconds>\d+),[^;]*;oom-kill:constraint=(?P<constraint>\w+),.*?"
    r"(,task_memcg=(?P<cgroup>[^,]*))?,task=(?P<program>.*),pid=\d+"
)
_CONTAINER = re.compile(r"docker[-/]([0-9a-f]{64})")


@dataclass(frozen=True)
class OomKill:
    """
    A process that the kernel has killed.

    :param name: APP_SERVICE, STACK_SERVICE, another container's name, or else the program's
    :param deployment: its app or STACK_SERVICE; "" for anything else
    :param at_limit: it has reached a limit of its own, while the node may have had memory left
    """

    name: str
    deployment: str = ""
    at_limit: bool = False


def read() -> list[OomKill]:
    """Return the kills of the last MAX_AGE since the boot, except in containers that are gone. Raise AppError."""
    matches = filter(None, map(_KILL.match, _records()))
    recent = [match for match in matches if time.monotonic() - int(match["microseconds"]) / 1e6 < MAX_AGE]
    if not recent:
        return []
    containers = {container["Id"]: container for container in docker_api.containers()}
    kills = []
    for match in recent:
        at_limit = match["constraint"] == "CONSTRAINT_MEMCG"
        ids = _CONTAINER.findall(match["cgroup"] or "")  # several if Docker runs in Docker
        if not ids:
            kills.append(OomKill(match["program"], at_limit=at_limit))
        elif container := next(filter(None, map(containers.get, ids)), None):
            name, deployment = _identify(container["Labels"], container["Names"][0].removeprefix("/"))
            kills.append(OomKill(name, deployment, at_limit))
    return [kill for kill in kills if not naming.is_sealed(kill.deployment)]  # a sealed copy is meant to go first


def _identify(labels: dict[str, str], container: str) -> tuple[str, str]:
    """Return the `name` and the `deployment` of a container."""
    if app := labels.get(naming.APP_LABEL):
        return f"{app}_{labels.get(naming.SERVICE_LABEL)}", app
    service = labels.get(dockerd.SERVICE_NAME, "")
    return service or container, service


def _records() -> Iterator[str]:
    """Yield nothing without access to the log, as in a container."""
    with contextlib.suppress(OSError):  # the last read raises BlockingIOError
        log = os.open(KERNEL_LOG, os.O_RDONLY | os.O_NONBLOCK)
        try:
            while record := os.read(log, MAX_RECORD):
                yield record.decode(errors="replace")
        finally:
            os.close(log)
