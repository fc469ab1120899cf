"""Restores a Consul snapshot into a new cluster with the old secrets, after all servers were lost.

The snapshot's catalog contains the lost agents. Consul rejects an agent whose name belongs to a live node with a
different ID (agent/consul/state/catalog.go, ensureNoNodeWithSimilarNameTxn), so all nodes are deregistered and the
running agents register again. This also invalidates the old sessions and their locks.
"""

from __future__ import annotations

import os
import tempfile
from typing import Any

from omega.backup import history
from omega.backup.restore import fetch
from omega.backup.restore.common import RestoreOptions
from omega.backup.settings import BackupDirs
from omega.cluster.consul import snapshot
from omega.cluster.consul.client import Client
from omega.master.recovery import source
from omega.repository import catalog
from omega.repository.errors import RestoreError
from omega.repository.restic import Repository
from omega.system.polling import until

REGISTER_TIMEOUT = 120.0  # seconds; the leader reconciles members with the catalog once a minute (reconcileInterval)


def restore(
    repository: Repository, client: Client, node: str, options: RestoreOptions, dirs: BackupDirs
) -> dict[str, Any]:
    """Restore the Consul snapshot from this node's backup.

    :param client: Consul client with the management token
    :param node: this node's name; it must be a Consul server
    :param options: without `force`, a Consul that already has keys is left unchanged
    :return: a report, see `source.new_report`
    :raises RestoreError: the snapshot is missing or damaged
    :raises ResticError: the repository cannot be read
    :raises ConsulError: a Consul request failed
    """
    client.wait_ready()
    keys = client.request("get", "/v1/kv/", [("keys", "")], action="listing the keys", accept=(200, 404))[1] or []
    if keys and not options.force:
        report = source.new_report("Consul", options)
        report["actions"].append("skip Consul: it already has data")
        if not options.dry_run and _has_stale_entry(client, node):
            report["actions"] += _reset_catalog(client, node)
        return report
    backup = source.select_snapshot(repository, "consul", options, dirs)
    report = source.new_report("Consul", options, backup)
    report["actions"].append("restore the Consul snapshot, replacing all keys, ACLs and the catalog")
    if options.dry_run:
        return report
    dirs.create()
    with tempfile.TemporaryDirectory(prefix="consul-", dir=dirs.run) as scratch:
        path = _download_snapshot(history.source(backup), backup, scratch)
        report.update(files=1, bytes=os.path.getsize(path))
        snapshot.restore(client.clone(timeout=120), path)
    client.wait_ready()
    report["actions"] += _reset_catalog(client, node)
    return report


def _has_stale_entry(client: Client, node: str) -> bool:
    """Return whether the catalog still lists this node's lost agent, as it does after an interrupted restore."""
    node_id = client.request("get", "/v1/agent/self")[1]["Config"]["NodeID"]
    entry = client.request("get", f"/v1/catalog/node/{node}", [("consistent", "1")])[1]
    return bool(entry) and entry["Node"]["ID"] != node_id


def _reset_catalog(client: Client, node: str) -> list[str]:
    """Deregister all nodes and wait for this node to register again. Return one action line per node."""
    actions = [
        f"deregister {name} from the catalog until its new agent joins" for name in _deregister_all(client, node)
    ]
    # Sessions, and therefore locks, require the serfHealth check that the leader creates.
    until(lambda: node in _healthy_nodes(client), REGISTER_TIMEOUT, f"{node} in Consul's catalog")
    return actions


def _healthy_nodes(client: Client) -> set[str]:
    checks = client.request("get", "/v1/health/state/passing", [("consistent", "1")])[1] or []
    return {check["Node"] for check in checks if check["CheckID"] == "serfHealth" and not check["ServiceID"]}


def catalog_nodes(client: Client) -> list[str]:
    """Return the names of the nodes in Consul's catalog."""
    return sorted(entry["Node"] for entry in client.request("get", "/v1/catalog/nodes", [("consistent", "1")])[1] or [])


def _deregister_all(client: Client, node: str) -> list[str]:
    names = sorted(catalog_nodes(client), key=lambda name: name == node)  # this node last: see `_has_stale_entry`
    for name in names:
        client.request("put", "/v1/catalog/deregister", data={"Node": name}, action=f"deregistering {name}")
    return names


def _download_snapshot(repository: Repository, backup: dict[str, Any], scratch: str) -> str:
    restored = fetch.restore_into(repository, backup, catalog.data_paths(backup)[0], scratch)
    names = sorted(os.listdir(restored))
    if not names:
        raise RestoreError(
            "damaged", "the backup contains no Consul snapshot", "choose another backup with --at", "consul"
        )
    return os.path.join(restored, names[-1])
