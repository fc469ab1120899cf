"""What a sealed copy may use of its node without harm to the live apps: memory, space, and files. Sizes are bytes."""

from __future__ import annotations

import os
from collections.abc import Mapping

from omega.apps.model import memory
from omega.apps.model import mounts as app_mounts
from omega.apps.model.naming import SERVICE_LABEL
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, runtime
from omega.system import files, layout, mounts, process, units
from omega.system.errors import Failure, Refused
from omega.system.service_data import is_system_path, within

MEMORY_RESERVE = 128 * 2**20  # stays available to the live apps
MIN_MEMORY = 64 * 2**20  # of a container
SPACE_RESERVE = 256 * 2**20  # with less free space, a running copy is removed
SEARCH_TIMEOUT = 120  # seconds to search a directory for sockets


def memory_limits(version: AppVersion, used: Mapping[str, int], available: int) -> dict[str, int]:
    """
    Share out the `available` memory, apart from a reserve. Return {service: the limit of each of its containers}.

    :param used: the result of `used_memory`; the other services are estimated
    :raises Refused: ``no_memory``
    """
    services = version.services
    needs = {name: max(used.get(name) or memory.needed_by_container(services[name]), MIN_MEMORY) for name in services}
    total = sum(need * memory.count_containers(services[name]) for name, need in needs.items())
    budget = max(available - MEMORY_RESERVE, 0)
    if total > budget:
        cause = f"a copy needs about {units.size(total)} of memory, and the node can spare {units.size(budget)}"
        raise Refused("no_memory", cause, "stop another app for a while, or move one to another node")
    return {name: need * budget // max(total, 1) for name, need in needs.items()}


def used_memory(app: str) -> dict[str, int]:
    """Return {running service: the memory of its container, without the page cache}; 0 without the memory cgroup."""
    used = {}
    for container in runtime.App(app).containers():
        if container["State"] == "running":
            answer = docker_api.engine("GET", f"/containers/{container['Id']}/stats?stream=false&one-shot=true") or {}
            counters = answer.get("memory_stats", {}).get("stats") or {}
            used[container["Labels"][SERVICE_LABEL]] = sum(counters.get(key, 0) for key in ("anon", "shmem", "rss"))
    return used


def available_memory() -> int:
    """Return MemAvailable of proc_meminfo(5)."""
    return int((files.read("/proc/meminfo") or "").partition("MemAvailable:")[2].split()[0]) * 1024


def spare_space() -> int:
    """Return how much data a new copy may have. It leaves as much again, for itself and the live apps to grow."""
    return max(files.free_bytes(layout.APP_DATA) - SPACE_RESERVE, 0) // 2


def can_borrow(path: str) -> bool:
    """
    Return whether a read-only mount of a path keeps a copy sealed.

    Such a mount protects no socket, pipe or device, and before Docker 25 no file system that is mounted below it.
    """
    if not app_mounts.Mount(path, writable=False).is_system:
        installed = runtime.installed_mounts()
        try:
            app_mounts.resolve_trusted(path, installed)
        except Failure:
            return False
    real = os.path.realpath(path)
    if not os.path.isdir(real):
        return os.path.isfile(real)
    if is_system_path(real) and any(within(real, tree) for tree in ("/run", "/tmp", "/dev")):
        return False  # a socket may appear there at any time
    if mounts.below(real):
        return False
    search = process.run(["find", real, "-type", "s,p,b,c", "-print", "-quit"], SEARCH_TIMEOUT)
    return not search.returncode and not search.stdout
