"""
Measures the CPU, memory and I/O of each container and systemd unit, by its cgroup.

Every cgroup has cpu.stat (the kernel's admin-guide/cgroup-v2). Memory and I/O come from its processes, because a Pi
boots without the memory controller, and systemd does not enable the I/O controller.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from omega.agent.board import Board
from omega.board import usage
from omega.health.facts import owners
from omega.health.facts.owners import CONTAINER, SYSTEM, Owner
from omega.health.top.model import Consumer
from omega.system import job, mount_health
from omega.system.errors import Failure

INTERVAL = 2.0  # seconds between the two readings
MEMORY_TIMEOUT = 3.0  # seconds for one cgroup: the kernel blocks while a process waits for a page from a hung disk
MEMORY_TOTAL_TIMEOUT = 15.0
_GROUPS = (
    *("init.scope", "user.slice", "docker/*"),
    *("system.slice/*.service", "system.slice/*.scope", "system.slice/*.mount", "system.slice/*.slice/*.service"),
)
_CONTAINER_ID = re.compile(r"docker[-/]([0-9a-f]{64})")


@dataclass(frozen=True)
class Counters:
    """
    A reading of counters that only grow.

    :param cpu: {cgroup: seconds}; "" is the whole node
    :param io: {cgroup: {process ID: bytes}}
    :param ticks: the first line of /proc/stat
    """

    time: float
    cpu: dict[str, float]
    io: dict[str, dict[str, int]]
    ticks: list[int]


@dataclass(frozen=True)
class Activity:
    """The use of the whole node and of each cgroup, in the units of `NodeResources`."""

    cpu: float | None
    io_wait: float | None
    consumers: list[Consumer]


def measure(board: Board, containers: Mapping[str, Owner]) -> Activity:
    """Watch the node for INTERVAL seconds. `containers`: the owner of each container by its ID."""
    first = _read_counters(board)
    job.sleep(INTERVAL)
    last = _read_counters(board)
    seconds = last.time - first.time
    cores = os.cpu_count() or 1
    cpu = {group: 100 * max(used - first.cpu.get(group, 0), 0) / seconds / cores for group, used in last.cpu.items()}

    consumers = []
    deadline = time.monotonic() + MEMORY_TOTAL_TIMEOUT
    for group, processes in last.io.items():
        if not processes and not cpu.get(group):
            continue
        earlier = first.io.get(group, {})
        transferred = sum(max(count - earlier.get(pid, 0), 0) for pid, count in processes.items())
        timeout = min(MEMORY_TIMEOUT, deadline - time.monotonic())
        memory = mount_health.call_with_timeout(group, functools.partial(usage.group_memory, board, group), timeout)
        consumers.append(Consumer(_owner(group, containers), cpu.get(group), memory, transferred / seconds))
    return Activity(cpu.get(""), _io_wait(first.ticks, last.ticks), consumers)


def kernel(board: Board, current: Activity, totals: usage.Usage) -> Consumer:
    """Return what no cgroup's processes use: the kernel's threads and memory, compressed swap, and files in tmpfs."""
    cpu = _remainder(current.cpu, [consumer.cpu for consumer in current.consumers])
    if board.container() or totals.memory_total is None or totals.memory_available is None:
        return Consumer(Owner(SYSTEM, "kernel"), cpu)  # the totals of a container are those of its host
    used = totals.memory_total - totals.memory_available
    memory = _remainder(used, [consumer.memory for consumer in current.consumers])
    return Consumer(Owner(SYSTEM, "kernel"), cpu, None if memory is None else int(memory))


def _remainder(total: float | None, parts: Sequence[float | None]) -> float | None:
    if total is None or None in parts:
        return None
    return max(total - sum(part or 0 for part in parts), 0)


def _owner(group: str, containers: Mapping[str, Owner]) -> Owner:
    if container := _CONTAINER_ID.search(group):
        return containers.get(container[1], Owner(CONTAINER, container[1][:12]))
    return owners.of_unit(os.path.basename(group))


def _read_counters(board: Board) -> Counters:
    paths = [path for pattern in _GROUPS for path in board.glob(f"{usage.CGROUPS}/{pattern}/cgroup.procs")]
    groups = [os.path.relpath(os.path.dirname(path), usage.CGROUPS) for path in paths]
    now = time.monotonic()
    cpu = {}
    for group in ("", *groups):
        if used := re.search(r"^usage_usec (\d+)", _read(board, f"{usage.CGROUPS}/{group}/cpu.stat"), re.MULTILINE):
            cpu[group] = int(used[1]) / 1e6
    ticks = [int(word) for word in _read(board, "/proc/stat").partition("\n")[0].split()[1:9]]
    io = {group: {pid: _transferred(board, pid) for pid in usage.processes(board, group)} for group in groups}
    return Counters(now, cpu, io, ticks)


def _transferred(board: Board, pid: str) -> int:
    return sum(map(int, re.findall(r"^(?:read|write)_bytes: (\d+)", _read(board, f"/proc/{pid}/io"), re.MULTILINE)))


def _io_wait(first: list[int], last: list[int]) -> float | None:
    """The fifth number is the time in which a core was idle while a process waited for a disk (proc_stat(5))."""
    elapsed = sum(last) - sum(first)
    return 100 * max(last[4] - first[4], 0) / elapsed if elapsed > 0 else None


def _read(board: Board, path: str) -> str:
    with contextlib.suppress(Failure):  # the process or the cgroup has just ended
        return board.read(path) or ""
    return ""
