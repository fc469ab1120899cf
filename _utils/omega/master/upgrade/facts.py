"""Gather facts on a node for an upgrade: pending packages, free space, last backup, health, and the swarm's status."""

from __future__ import annotations

import os
from typing import Any

from omega.backup import state as backup_state
from omega.backup.settings import BackupDirs
from omega.cluster.consul import servers
from omega.cluster.consul.client import Client, ConsulError
from omega.cluster.swarm import maintenance
from omega.cluster.swarm.api import Engine, SwarmError, describe
from omega.master.upgrade import system, traefik
from omega.stacks import routing
from omega.system import clock, dockerd, files

SOCKET_SOURCES = ("run/docker.sock", "var/run/docker.sock", "run", "var/run")  # relative to /


def boot_id() -> str:
    """Return the kernel's boot ID and the start time of PID 1, because a container has its host's boot ID."""
    kernel = (files.read("/proc/sys/kernel/random/boot_id") or "").strip()
    stat = (files.read("/proc/1/stat") or "").rpartition(")")[2].split()
    return f"{kernel} {stat[19]}"  # field 22, starttime, in proc_pid_stat(5)


def mounts_socket(mounts: list[dict[str, Any]] | None) -> bool:
    """Return whether the `Mounts` of a service or container include Docker's socket or its directory."""
    sources = [mount.get("Source", "") for mount in mounts or [] if mount.get("Type", "bind") == "bind"]
    return any(os.path.normpath(source).lstrip("/") in SOCKET_SOURCES for source in sources)


def node(engine: Engine, packages: bool, backups: dict[str, Any] | None) -> dict[str, Any]:
    """Return the facts about this node that an upgrade is planned from.

    :param engine: the local Docker Engine
    :param packages: update the package lists, and include the pending system packages
    :param backups: the section `backup` of the site file; None if the site has no backups
    :return: ``packages`` ({name: "old -> new"}), ``reboot_reason``, ``free_mb``, ``backup`` (``success`` in seconds
        since the epoch and ``max_age`` in hours; empty without backups), ``boot_id``, ``node_id`` ("" outside a swarm),
        ``socket_containers`` (the names of the running containers outside services that mount Docker's socket)
    :raises omega.system.apt.AptError: apt cannot list the pending packages
    """
    pending = system.pending() if packages else {}
    disk = os.statvfs("/var")
    last_backup = backup_state.read(BackupDirs().state_file) if backups else {}
    try:
        node_id = engine.local().node_id
        containers = engine.listed("containers")
    except SwarmError:
        node_id = ""
        containers = []
    standalone = [item for item in containers if dockerd.SERVICE_NAME not in (item.get("Labels") or {})]
    return {
        "packages": pending,
        "reboot_reason": system.reboot_reason(pending) if packages else "",
        "free_mb": disk.f_bavail * disk.f_frsize // 1_000_000,
        "backup": {"success": last_backup.get("success"), "max_age": backups["max_age"]} if backups else {},
        "boot_id": boot_id(),
        "node_id": node_id,
        "socket_containers": [item["Names"][0].lstrip("/") for item in standalone if mounts_socket(item.get("Mounts"))],
    }


def backup_running() -> bool:
    """Return whether a backup, a drill or a restore is running on this node."""
    return files.locked(BackupDirs().lock)


def health_problem(engine: Engine, client: Client, name: str, swarm: bool) -> str:
    """Return why this node is unhealthy, or "" if it is healthy.

    :param engine: the local Docker Engine
    :param client: for the local Consul agent
    :param name: this node's name
    :param swarm: whether the node should be a member of the swarm
    """
    if clock.synchronised() is False:
        return "the clock is not synchronised yet (`timedatectl`)"
    if swarm:
        try:
            local = engine.local()
        except SwarmError as error:
            return str(error)
        if local.state != "active" or local.leaderless:
            return describe(local)
    try:
        if not client.leader():
            return "the Consul agent has no leader yet"
        if servers.is_server(client):
            server = servers.find(servers.read(client), name)
            if not server or not server.healthy_voter:
                return f"the Consul server is not a healthy voter yet ({server or 'not a Raft peer'})"
    except ConsulError as error:
        return str(error)
    return ""


def swarm_status(engine: Engine, client: Client) -> dict[str, Any]:
    """Return the nodes and services of the swarm.

    :param engine: a manager's Docker Engine
    :param client: for the local Consul agent
    :return: ``nodes``: a list, in which ``maintenance`` is the reason of a node's maintenance or "". ``services``:
        ``{name: {"running": tasks, "desired": tasks}}``, without jobs. ``desired`` is None for a global service,
        because Docker does not count the tasks that wait for a restart. ``socket_services``: the names of the
        services that mount Docker's socket. ``traefik``: its image, or "" without an ingress.
    :raises omega.cluster.swarm.api.SwarmError: the node is not a manager, or the swarm has no leader
    """
    reasons = {record.node_id: record.reason or "no reason given" for record in maintenance.records(client).values()}
    nodes = [
        {
            "id": entry.id,
            "name": entry.hostname,
            "ready": entry.ready,
            "manager": entry.role == "manager",
            "reachable": entry.reachable,
            "leader": entry.leader,
            "maintenance": reasons.get(entry.id, ""),
            "drained": entry.availability == "drain",
        }
        for entry in engine.nodes()
    ]
    services = {}
    socket_services = []
    traefik_image = ""
    for service in engine.listed("services", status=True):
        if service["Spec"]["Name"] == routing.SERVICE:
            traefik_image = traefik.image_of(service["Spec"])
        if mounts_socket(service["Spec"]["TaskTemplate"].get("ContainerSpec", {}).get("Mounts")):
            socket_services.append(service["Spec"]["Name"])
        status = service.get("ServiceStatus") or {}
        mode = service["Spec"]["Mode"]
        if not any(name.endswith("Job") for name in mode):
            desired = None if "Global" in mode else status.get("DesiredTasks", 0)
            services[service["Spec"]["Name"]] = {"running": status.get("RunningTasks", 0), "desired": desired}
    return {"nodes": nodes, "services": services, "socket_services": socket_services, "traefik": traefik_image}
