"""Reads what the owner runs on a board that is not in the cluster yet."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Annotated

from omega.agent.board import Board
from omega.cluster import unmanaged
from omega.cluster.unmanaged import UnmanagedContainer
from omega.system import consul_agent, process
from omega.system.schema import Matches

# A shell script, because `rpiomega init` runs it too, and sends no agent. Once Salt is installed, a listening socket
# may be the cluster's.
SCRIPT = f"""
PATH=$PATH:/usr/sbin:/sbin
[ -e {consul_agent.CONFIG} ] && exit
[ -d /etc/salt ] || ss -Hltnp
if [ -S /run/docker.sock ]; then
    {unmanaged.LIST_SCRIPT}
    timeout 20 docker info --format 'live-restore={{{{.LiveRestoreEnabled}}}}'
    timeout 20 docker network ls --format 'network={{{{.Name}}}}'
    ip -4 route
fi 2>/dev/null
true
"""
_SOCKET = re.compile(r'^LISTEN +\d+ +\d+ +\S+:(\d+) +\S+(?: +users:\(\("([^"]+)")?', re.MULTILINE)
_BRIDGE_ROUTE = re.compile(r"^([\d.]+/\d+) dev br-[0-9a-f]{12} ", re.MULTILINE)


@dataclass(frozen=True)
class Listener:
    """A listening TCP socket. `program` is "" if the user may not know it."""

    port: int
    program: str


@dataclass(frozen=True)
class Workload:
    """What runs on a board. `networks`, `subnets`: of Docker's networks; `has_live_restore`: its setting."""

    containers: list[UnmanagedContainer] = field(default_factory=list)
    listeners: list[Listener] = field(default_factory=list)
    networks: list[str] = field(default_factory=list)
    subnets: list[Annotated[str, Matches(r"[\d./]{1,18}")]] = field(default_factory=list)
    has_live_restore: bool = False


def parse(output: str) -> Workload:
    """Return the result of SCRIPT. Raise ValueError."""
    return Workload(
        containers=unmanaged.parse(output),
        listeners=[Listener(int(port), program) for port, program in _SOCKET.findall(output)],
        networks=re.findall(r"^network=(.+)", output, re.MULTILINE),
        subnets=_BRIDGE_ROUTE.findall(output),
        has_live_restore="live-restore=true" in output.splitlines(),
    )


def read_workload(board: Board) -> Workload:
    """Return what the owner runs on the board; nothing for a member of a cluster."""
    if not board.live or board.exists(consul_agent.CONFIG):
        return Workload()
    return parse(process.logged(["sh", "-c", SCRIPT], timeout=90).stdout)


def start_containers(board: Board, containers: list[UnmanagedContainer]) -> list[str]:
    """Run `unmanaged.start_again`, after a reboot."""
    return unmanaged.start_again(containers)
