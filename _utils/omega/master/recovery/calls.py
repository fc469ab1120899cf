"""The steps of `rpiomega restore cluster` for the state that the nodes share. Each returns a `source.new_report`."""

from __future__ import annotations

from typing import Any

from omega.apps.records import record_store
from omega.backup.restore.calls import RestoreRequest
from omega.backup.settings import BackupDirs
from omega.cluster.consul import client
from omega.cluster.swarm import minion
from omega.master.recovery import consul, swarm
from omega.repository import restic
from omega.system import layout


def restore_consul(request: RestoreRequest) -> dict[str, Any]:
    """On the master, whose new Consul server has the old secrets: restore the Consul snapshot from its backup."""
    name, _ = client.read_identity()
    return consul.restore(restic.node_repository(), client.of_master(), name, request.options(), BackupDirs())


def restore_swarm(request: RestoreRequest) -> dict[str, Any]:
    """Restore the swarm from this node's backup. The node becomes its only manager."""
    engine, store = minion.of_node()
    repository = restic.node_repository()
    return swarm.SwarmRestore(repository, engine, store, request.managers, request.options(), BackupDirs()).run()


def discard_swarm(request: RestoreRequest) -> dict[str, Any]:
    """On the master: delete the swarm's record from Consul, so that the state `swarm` creates a new swarm."""
    engine, store = minion.of_node()
    store.client = client.of_master()
    stacks = record_store.read_all(layout.SECRETS)
    repository = restic.node_repository()
    return swarm.discard(repository, engine, store, request.managers, stacks, request.options(), BackupDirs())
