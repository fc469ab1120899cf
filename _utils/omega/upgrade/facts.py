"""What an upgrade asks a node: pending packages, free space, last backup, and whether it works again afterwards."""

from __future__ import annotations

import os
from typing import Any

from omega.backup import state as backup_state
from omega.backup.settings import BackupDirs
from omega.consul import servers
from omega.consul.client import Client, ConsulError
from omega.core import clock, files
from omega.swarm import maintenance
from omega.swarm.api import Engine, SwarmError, describe
from omega.upgrade import system


def identity() -> str:
    """Return a text that changes with each boot: its ID and the start of process 1 (a container has its host's ID)."""
    boot = (files.read("/proc/sys/kernel/random/boot_id") or "").strip()
    process = (files.read("/proc/1/stat") or "").rpartition(")")[2].split()
    return f"{boot} {process[19]}"


def node(engine: Engine, packages: bool, backups: dict[str, Any] | None) -> dict[str, Any]:
    """Return what is known of this node: packages, reboot, free (MB), backup, identity, node_id (in the swarm).

    :param engine: of this node
    :param packages: whether the system's packages are to be upgraded; the package lists are fetched then
    :param backups: the site's section `backup`, None where it makes none
    :raises omega.core.apt.AptError: apt cannot say what is pending
    """
    pending = system.pending() if packages else {}
    found = os.statvfs("/var")
    saved = backup_state.read(BackupDirs().state_file) if backups else {}
    try:
        swarm = engine.local().node_id
    except SwarmError:
        swarm = ""
    return {
        "packages": pending,
        "reboot": system.reboot(pending) if packages else "",
        "free": found.f_bavail * found.f_frsize // 1_000_000,
        "backup": {"success": saved.get("success"), "max_age": backups["max_age"]} if backups else {},
        "identity": identity(),
        "node_id": swarm,
    }


def busy() -> str:
    """Return what this node is doing that a reboot or a stop of its engine would break, "" for nothing."""
    return "a backup, a drill or a restore runs on it" if files.locked(BackupDirs().lock) else ""


def unhealthy(engine: Engine, client: Client, name: str, swarm: bool) -> str:
    """Return what is wrong with this node after an upgrade or a reboot, "" if it can work again.

    :param engine: of this node
    :param client: of the local Consul agent
    :param name: this node's
    :param swarm: whether it is a member of the swarm
    """
    if clock.synchronised() is False:
        return "its clock is not synchronised yet (`timedatectl`)"
    if swarm:
        try:
            local = engine.local()
        except SwarmError as error:
            return str(error)
        if local.state != "active" or local.leaderless:
            return describe(local)
    try:
        if not client.leader():
            return "its Consul agent knows no leader yet"
        if servers.is_server(client):
            me = servers.find(servers.read(client), name)
            return (
                "" if me and me.healthy_voter else f"its Consul server is no healthy voter yet ({me or 'no Raft peer'})"
            )
    except ConsulError as error:
        return str(error)
    return ""


def cluster(engine: Engine, client: Client) -> dict[str, Any]:
    """Return the swarm as this manager sees it: {"nodes": [...], "services": {name: [running tasks, wanted tasks]}}.

    A node's `resting` is the reason of its maintenance, "" without one. Jobs are left out. The wanted tasks of a global
    service are None, because the engine does not count those that wait for a restart.

    :param engine: of this manager
    :param client: of the local Consul agent
    :raises omega.swarm.api.SwarmError: it is no manager, or there is no leader
    """
    resting = {record.node_id: record.reason or "no reason given" for record in maintenance.records(client).values()}
    nodes = [
        {
            "id": entry.id,
            "name": entry.hostname,
            "ready": entry.ready,
            "manager": entry.role == "manager",
            "reachable": entry.reachable,
            "leader": entry.leader,
            "resting": resting.get(entry.id, ""),
            "drained": entry.availability == "drain",
        }
        for entry in engine.nodes()
    ]
    services = {}
    for service in engine.listed("services", status=True):
        status, mode = service.get("ServiceStatus") or {}, service["Spec"]["Mode"]
        if not any(name.endswith("Job") for name in mode):
            wanted = None if "Global" in mode else status.get("DesiredTasks", 0)
            services[service["Spec"]["Name"]] = [status.get("RunningTasks", 0), wanted]
    return {"nodes": nodes, "services": services}
