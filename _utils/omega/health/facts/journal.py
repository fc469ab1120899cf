"""Selects the errors of the kernel and of rpiomega's units from the journal. The output of apps is never selected."""

from __future__ import annotations

import contextlib
import fnmatch
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from omega.agent.board import Board
from omega.system import process

SEARCHED_ENTRIES = 3000  # of each query; the newest
# The units whose own output is searched. Those that start, update or back up apps are missing: they relay the apps'
# logs and file names.
UNITS = (
    *("salt-minion", "salt-master", "docker", "containerd"),
    *("rpiomega-network-*", "rpiomega-firewall", "rpiomega-consul-*", "rpiomega-keepalived", "rpiomega-ingress-ports"),
    *("rpiomega-names", "rpiomega-docker-proxy", "rpiomega-supervisor-image", "rpiomega-replication", "rpiomega-fence"),
    *("rpiomega-prometheus*", "rpiomega-node-exporter", "rpiomega-rest-server", "rpiomega-dashboard"),
)
# The warnings of these are selected, which for all but the network's are systemd's messages about them.
WATCHED_UNITS = ("rpiomega-*", "NetworkManager", "systemd-networkd", "dhcpcd", "systemd-timesyncd")
KERNEL = "kernel"
OTHER = "another unit"
SOURCES = (*UNITS, *WATCHED_UNITS, KERNEL, OTHER)
WARNING = 4  # syslog(3)
_ERROR = re.compile(r"level=(error|fatal)|\[(ERROR|CRITICAL) *\]|^[\w.]*(Error|Exception): |^(?i:error|fatal|panic)\b")
# Power, storage, memory, and the network's link. Other messages of the kernel may have the addresses of clients.
_KERNEL = re.compile(
    r"(?i)voltage|over-current|mmc\d.*(error|timeout|fail)|I/O error|(ext4-fs|btrfs).*(error|warning|read-only)"
    r"|fat-fs|reset \S+ USB device|nvme.*(timeout|reset)|out of memory|blocked for more than|(eth|end)\d: link is down"
)


@dataclass(frozen=True)
class JournalError:
    """A message, which may have secrets. `at`: seconds since 1970; `source`: one of SOURCES."""

    at: float
    source: str
    message: str


def kernel_errors(board: Board) -> list[JournalError]:
    """Return the kernel's messages about power, storage and memory, also from earlier boots; the oldest first."""
    return [_error(entry) for entry in _entries(board, "_TRANSPORT=kernel") if _KERNEL.search(entry["MESSAGE"])]


def unit_errors(board: Board) -> list[JournalError]:
    """Return the errors of UNITS and the warnings of WATCHED_UNITS; the oldest first."""
    errors = set()
    # systemd gives all output of a daemon the same priority.
    for entry in _entries(board, *(f"--unit={unit}" for unit in UNITS)):
        if int(entry.get("PRIORITY", WARNING + 1)) <= WARNING or _ERROR.search(entry["MESSAGE"]):
            errors.add(_error(entry))
    for entry in _entries(board, f"--priority={WARNING}", *(f"--unit={unit}" for unit in WATCHED_UNITS)):
        errors.add(_error(entry))
    return sorted(errors, key=lambda error: error.at)


def _entries(board: Board, *matches: str) -> Iterator[dict[str, Any]]:
    if not board.has("journalctl"):
        return
    fields = "--output-fields=MESSAGE,PRIORITY,_TRANSPORT,UNIT,_SYSTEMD_UNIT,CONTAINER_ID"
    command = ["journalctl", "--quiet", "--output=json", fields, f"--lines={SEARCHED_ENTRIES}", *matches]
    for line in process.logged(command).stdout.splitlines():
        with contextlib.suppress(ValueError):  # a warning of journalctl
            entry = json.loads(line)
            # With Docker's log driver `journald`, the apps' logs belong to docker.service.
            if isinstance(entry.get("MESSAGE"), str) and "CONTAINER_ID" not in entry:
                yield entry


def _error(entry: dict[str, Any]) -> JournalError:
    # Further lines may quote a file, as those of Salt's errors do.
    message = entry["MESSAGE"].partition("\n")[0]
    message = re.sub(r'^time="[^"]*" ', "", message)
    return JournalError(int(entry["__REALTIME_TIMESTAMP"]) / 1e6, _source(entry), message)


def _source(entry: dict[str, Any]) -> str:
    if entry.get("_TRANSPORT") == KERNEL:
        return KERNEL
    unit = str(entry.get("UNIT") or entry.get("_SYSTEMD_UNIT"))  # the first is in systemd's messages about a unit
    return next((name for name in SOURCES if fnmatch.fnmatchcase(unit, f"{name}.*")), OTHER)
