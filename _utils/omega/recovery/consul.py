"""Restores Consul's data after all its servers were lost: a snapshot, into a new cluster with the old secrets.

The snapshot has the catalog of the lost agents, too. Consul refuses an agent whose name is that of a node with another
ID that it takes for alive (agent/consul/state/catalog.go, ensureNoNodeWithSimilarNameTxn), so all nodes are taken out
of the catalog; running agents register again. This also ends the old sessions and their locks.
"""

from __future__ import annotations

import os
import tempfile
from typing import Any

from omega.backup import fetch, manifest
from omega.backup.pick import RestoreError
from omega.backup.restic import Repository
from omega.backup.restore import Wanted
from omega.backup.settings import Places
from omega.consul import snapshot
from omega.consul.client import Client
from omega.core.polling import until
from omega.recovery import source

REGISTERED = 120.0  # seconds; the leader looks each minute which members its catalog lacks (reconcileInterval)


def restore(repository: Repository, client: Client, node: str, wanted: Wanted, places: Places) -> dict[str, Any]:
    """Replace all that Consul has by the snapshot of the run that this node is restored from.

    :param client: with the management token
    :param node: this node, a Consul server
    :param wanted: `force`: also where Consul has keys; without it they stay, and that is no error
    :return: as of `source.report`
    :raises RestoreError: there is no snapshot, or it is damaged
    :raises ResticError: the repository cannot be read
    :raises ConsulError: Consul does not answer, or refuses
    """
    client.wait_ready()
    keys = client.request("get", "/v1/kv/", [("keys", "")], action="listing the keys", accept=(200, 404))[1] or []
    if keys and not wanted.force:
        done = source.report("Consul", wanted)
        done["actions"].append("leave Consul: it has data already")
        if not wanted.dry_run and _cut_off(client, node):
            done["actions"] += _renewed(client, node)
        return done
    row = source.chosen(repository, "consul", wanted, places)
    done = source.report("Consul", wanted, row)
    done["actions"].append("replace all that Consul has: keys, access control, catalog")
    if wanted.dry_run:
        return done
    places.make()
    with tempfile.TemporaryDirectory(prefix="consul-", dir=places.run) as scratch:
        path = _file(repository, row, scratch)
        done.update(files=1, bytes=os.path.getsize(path))
        snapshot.restore(client.clone(timeout=120), path)
    client.wait_ready()
    done["actions"] += _renewed(client, node)
    return done


def _cut_off(client: Client, node: str) -> bool:
    """Return whether the catalog has this node's lost agent: a restore ended before it had emptied the catalog."""
    own = client.request("get", "/v1/agent/self")[1]["Config"]["NodeID"]
    entry = client.request("get", f"/v1/catalog/node/{node}", [("consistent", "1")])[1]
    return bool(entry) and entry["Node"]["ID"] != own


def _renewed(client: Client, node: str) -> list[str]:
    """Take all nodes out of the catalog, and wait until this one is there again; return a line for each."""
    lines = [f"take {name} out of the catalog, until its new agent is there" for name in _emptied(client, node)]
    # Sessions, and with them locks, need the check that the leader makes.
    until(lambda: node in _healthy(client), REGISTERED, f"{node} in Consul's catalog")
    return lines


def _healthy(client: Client) -> set[str]:
    checks = client.request("get", "/v1/health/state/passing", [("consistent", "1")])[1] or []
    return {check["Node"] for check in checks if check["CheckID"] == "serfHealth" and not check["ServiceID"]}


def client_nodes(client: Client) -> list[str]:
    """Return the names of the nodes in Consul's catalog."""
    return sorted(one["Node"] for one in client.request("get", "/v1/catalog/nodes", [("consistent", "1")])[1] or [])


def _emptied(client: Client, node: str) -> list[str]:
    names = sorted(client_nodes(client), key=lambda name: name == node)  # `_cut_off` looks for the last one
    for name in names:
        what = f"taking {name} out of the catalog"
        client.request("put", "/v1/catalog/deregister", data={"Node": name}, action=what)
    return names


def _file(repository: Repository, row: dict[str, Any], scratch: str) -> str:
    folder = next((path for path in row.get("paths") or () if not path.endswith(f"/{manifest.NAME}")), "")
    made = fetch.into(repository, row, folder, scratch)
    names = sorted(os.listdir(made))
    if not names:
        raise RestoreError("damaged", "the backup has no snapshot of Consul", "give another --at", "consul")
    return os.path.join(made, names[-1])
