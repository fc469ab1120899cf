"""Reads from their logs why containers on this node have crashed. Docker itself reports only an exit code."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

from omega.apps import runtime
from omega.apps.naming import APP_LABEL, SERVICE_LABEL, SUPERVISOR_LABEL, is_sealed
from omega.core import dockerd, local_api, process

LOG_LINES = 20
LOG_TIMEOUT = 5.0  # seconds
MAX_ERROR = 500  # characters
# The default kernel of a Pi 5 has 16K pages. Programs that were built for 4K pages end with these messages of jemalloc
# and of glibc's loader; raspberrypi/bookworm-feedback#107 lists such programs.
PAGE_SIZE_ERROR = re.compile(r"Unsupported system page size|ELF load command \S+ not (page-|properly )aligned")
PAGE_SIZE_CAUSE = "its image does not support the kernel's page size"
_EXIT_CODE = re.compile(r"(?:Exited|Restarting) \((\d+)\)")
_KILLED = 128  # from this exit code on, a signal or a power cut has ended the container
# Precedes each line: the stream, three zeros, and a length of four bytes (Engine API, ContainerAttach).
_FRAME_HEADER = re.compile("[\x01\x02]\0{5}..", re.DOTALL)


@dataclass(frozen=True)
class Crashes:
    """The known causes of the last crashes on a node. It quotes no log of the owner's services, which may be private.

    :param supervisors: {app: the last line of its failed supervisor}
    :param page_size: the services, as APP_SERVICE or STACK_SERVICE, that have ended with PAGE_SIZE_ERROR
    """

    supervisors: dict[str, str] = field(default_factory=dict)
    page_size: list[str] = field(default_factory=list)


def page_size_hint(node: str) -> str:
    """Return how to give a Raspberry Pi 5 the kernel with 4K pages."""
    return f"if {node} is a Pi 5, add the line `kernel=kernel8.img` to its /boot/firmware/config.txt, and reboot it"


def read() -> Crashes:
    """Examine the container of each service that has ended last. The service may run again by now. Raise AppError."""
    crashes = Crashes()
    seen = set()
    for container in runtime.containers():  # the newest first
        service = _service_of(container["Labels"])
        ended = _EXIT_CODE.match(container["Status"])
        if not service or not ended or service in seen or is_sealed(service):
            continue
        seen.add(service)
        code = int(ended[1])
        if app := container["Labels"].get(SUPERVISOR_LABEL):
            if 0 < code < _KILLED:
                crashes.supervisors[app] = process.last_line(_log(container), f"exit code {code}")[:MAX_ERROR]
        elif code and PAGE_SIZE_ERROR.search(_log(container)):
            crashes.page_size.append(service)
    return crashes


def _service_of(labels: dict[str, str]) -> str:
    if APP_LABEL in labels:
        return f"{labels[APP_LABEL]}_{labels.get(SERVICE_LABEL)}"
    return labels.get(dockerd.SERVICE_NAME, "")


def _log(container: dict[str, Any]) -> str:
    """Return the end of a container's log; "" if it is unavailable, as after Swarm has removed the container."""
    path = f"/containers/{container['Id']}/logs?stdout=true&stderr=true&tail={LOG_LINES}"
    try:
        response = local_api.request(dockerd.SOCKET, "GET", path, LOG_TIMEOUT)
    except ConnectionError:
        return ""
    return _FRAME_HEADER.sub("", response.text) if response.status == 200 else ""
