"""Reads from their logs why containers on this node have crashed. Docker itself reports only an exit code."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Annotated, Any

from omega.apps.model.naming import APP_LABEL, SERVICE_LABEL, SUPERVISOR_LABEL, is_sealed
from omega.apps.run import docker_api
from omega.system import dockerd, local_api, process, schema

LOG_LINES = 20
LOG_TIMEOUT = 5.0  # seconds
MAX_ERROR = 500  # characters
_EXIT_CODE = re.compile(r"(?:Exited|Restarting) \((\d+)\)")
_KILLED = 128  # from this exit code on, a signal or a power cut has ended the container
# Precedes each line: the stream, three zeros, and a length of four bytes (Engine API, ContainerAttach).
_FRAME_HEADER = re.compile("[\x01\x02]\0{5}..", re.DOTALL)


@dataclass(frozen=True)
class KnownCause:
    """A conflict between an image and a board's kernel.

    :param pattern: matches a line of the container's log
    :param hint: the next step, with the placeholder ``{node}``
    """

    pattern: str
    message: str
    hint: str


KNOWN_CAUSES = {
    # The default kernel of a Pi 5 has 16K pages. Programs that were built for 4K pages end with these messages of
    # jemalloc and of glibc's loader; raspberrypi/bookworm-feedback#107 lists such programs.
    "page_size": KnownCause(
        r"Unsupported system page size|ELF load command \S+ not (page-|properly )aligned",
        "its image does not support the kernel's page size",
        "if {node} is a Pi 5, add the line `kernel=kernel8.img` to its /boot/firmware/config.txt, and reboot it",
    ),
    # runc reports ENOEXEC of execve(2) in the container's log.
    "exec_format": KnownCause(
        r"exec (/\S+|user process caused): exec format error",
        "the kernel cannot run its program: the image is for another architecture, or the file is empty or lacks `#!`",
        "compare `sudo docker image inspect --format '{{{{.Architecture}}}}' IMAGE` with `uname -m` on {node}; "
        "if they match, see `rpiomega help troubleshooting a-service-does-not-start`",
    ),
    # Raspberry Pi OS has none of these modules since Linux 6.18 (raspberrypi/linux#7220).
    "legacy_iptables": KnownCause(
        r"\(legacy\): can't initialize ip6?tables table \S+ Table does not exist",
        "its image uses legacy iptables, which the kernel lacks or has not loaded",
        "make it use iptables-nft, because {node} may have only that: `rpiomega help names wireguard` has an example",
    ),
}
CauseName = Annotated[str, schema.Matches("|".join(KNOWN_CAUSES))]


@dataclass(frozen=True)
class Crashes:
    """The known causes of the last crashes on a node. It quotes no log of the owner's services, which may be private.

    :param supervisors: {app: the last line of its failed supervisor}
    :param causes: {APP_SERVICE or STACK_SERVICE: the key in KNOWN_CAUSES of what has ended it}
    """

    supervisors: dict[str, str] = field(default_factory=dict)
    causes: dict[str, CauseName] = field(default_factory=dict)

    def explain(self, service: str, node: str) -> tuple[str, str]:
        """Return the message and the hint for a service in `causes`. `node`: the name of the node that it runs on."""
        cause = KNOWN_CAUSES[self.causes[service]]
        return cause.message, cause.hint.format(node=node)


def find_cause(log_lines: Iterable[str]) -> CauseName | None:
    """Return the key in KNOWN_CAUSES that a container's log shows, or None."""
    log = "\n".join(log_lines)
    return next((name for name, cause in KNOWN_CAUSES.items() if re.search(cause.pattern, log)), None)


def read() -> Crashes:
    """Examine the container of each service that has ended last. The service may run again by now. Raise AppError."""
    crashes = Crashes()
    seen = set()
    for container in docker_api.containers():  # the newest first
        service = _service_of(container["Labels"])
        ended = _EXIT_CODE.match(container["Status"])
        if not service or not ended or service in seen or is_sealed(service):
            continue
        seen.add(service)
        code = int(ended[1])
        if app := container["Labels"].get(SUPERVISOR_LABEL):
            if 0 < code < _KILLED:
                crashes.supervisors[app] = process.last_line(_log(container), f"exit code {code}")[:MAX_ERROR]
        elif code and (cause := find_cause(_log(container).splitlines())):
            crashes.causes[service] = cause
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
