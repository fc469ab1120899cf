"""Inspect and remove a node's entries in the swarm. Entries that are up or needed for the quorum are kept."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from omega.consul.policies import STOP, STOPPED
from omega.core import service_data
from omega.swarm import maintenance, owner
from omega.swarm.api import MANAGER, WORKER, Change, Engine, Node, SwarmError, demotion_problem
from omega.swarm.record import NODES, UNLISTED, Membership, Store
from omega.swarm.waits import wait

DEMOTION_TIMEOUT = 30.0  # seconds to wait until a demoted manager has left Raft


def inspect(engine: Engine, store: Store, name: str) -> dict[str, Any]:
    """
    Return what the swarm and Consul still hold of the node `name`.

    :param engine: the engine of a manager
    :return: dict: cluster_id; published (its NodeID, "" if it has left, None if Consul has no key); data ({service:
        description} of data that exists only on this node); entries (list of dicts: id, state, role, availability,
        recorded: the node itself published this NodeID, refused: why it cannot be demoted, or "")
    """
    published = store.snapshot().published
    entry = published.get(name)
    own = entry or Membership()
    nodes = engine.nodes()
    entries = [node for node in nodes if (_owner_name(published, node) or node.hostname) == name]
    return {
        "data": _data(engine, entries),
        "cluster_id": engine.local().cluster_id,
        "published": None if entry is None else own.node_id,
        "entries": [
            {
                "id": node.id,
                "state": node.state,
                "role": node.role,
                "availability": node.availability,
                "recorded": _owner_name(published, node) == name,
                "refused": demotion_problem(nodes, node.id) if node.role == MANAGER else "",
            }
            for node in entries
        ],
    }


def _data(engine: Engine, entries: list[Node]) -> dict[str, str]:
    """Return {service: description of its data} for services that are pinned to these entries or run only there."""
    found, tasks = {}, engine.listed("tasks", {"desired-state": "running"})
    for service in engine.services():
        spec, data = service["Spec"], service_data.of_service(service["Spec"])
        at = {task.get("NodeID") for task in tasks if task["ServiceID"] == service["ID"]}
        pinned = any(label in node.labels for node in entries for label in service_data.pinned_labels(spec))
        if data and not service_data.is_global(spec) and (pinned or at and at <= {node.id for node in entries}):
            found[spec["Name"]] = ", ".join(map(str, data))
    return found


def drop(engine: Engine, store: Store, name: str, dead: bool = False, timeout: float = 60) -> list[str]:
    """
    Remove the entries that the node `name` has published, and its keys in Consul; return the removed NodeIDs.

    :param dead: the node is permanently lost, so also remove the entry with its current NodeID
    :param timeout: seconds to wait until each entry is down
    :raises SwarmError: "refused" if the node has not left, an entry is still up, or the quorum would be lost
    """
    published = store.snapshot().published
    entry = published.get(name)
    if entry is None:
        return []
    entries = [node for node in engine.nodes() if _owner_name(published, node) == name]
    if not dead and any(node.id == entry.node_id for node in entries):
        cause = f"Consul has no record that {name} left the swarm"
        raise SwarmError("refused", f"{cause}: apply swarm.absent there, or pass dead=True if the board is lost")
    for node in entries:
        _until_down(engine, node, timeout)
        remove(engine, node)
    _end_maintenance(engine, store, name)
    store.client.delete(NODES + name)
    store.client.delete(UNLISTED + name)
    for key in (STOP + name, f"{STOP}{name}/request", STOPPED + name):
        store.client.delete(key)
    store.forget_demoted(name)
    return [node.id for node in entries]


def _end_maintenance(engine: Engine, store: Store, name: str) -> None:
    """Delete a removed node's maintenance record and the related service constraints."""
    if name in maintenance.records(store.client):
        with maintenance.tasks_lock(store) as lock:
            maintenance.finish(engine, store, lock, name)


def _owner_name(published: Mapping[str, Membership], node: Node) -> str:
    return owner.current(published, node) or owner.former(published, node)


def _until_down(engine: Engine, node: Node, timeout: float) -> None:
    def state() -> str:
        return next((other.state for other in engine.nodes() if other.id == node.id and other.state != "down"), "")

    last = wait(state, timeout, engine)
    if last:
        cause = f"node {node.id} of {owner.shown(node)} is still {last} after {timeout:g} s"
        hint = "the swarm removes only nodes that are down: switch the board off, or apply swarm.absent there"
        raise SwarmError("refused", f"{cause}; {hint}")


def remove(engine: Engine, node: Node) -> bool:
    """
    Remove an entry from the node list, demoting a manager first; return False if it was already gone.

    Nothing is forced, so the engine rejects the removal of a node that is up or still a Raft member.
    """
    try:
        if node.role == MANAGER or node.member:
            refused = demotion_problem(engine.nodes(), node.id)
            if refused:
                raise SwarmError("refused", f"cannot remove the entry {node.id} of {owner.shown(node)}: {refused}")
            # A worker that is still a member of Raft (Node.half_demoted) has to be promoted and demoted once more.
            if node.role != MANAGER:
                engine.update_node(node.id, _with_role(MANAGER))
            engine.update_node(node.id, _with_role(WORKER))
        _until_no_raft_member(engine, node.id)
        engine.remove_node(node.id)
    except SwarmError as error:
        if error.kind != "not_found":
            raise
        return False
    return True


def _with_role(role: str) -> Change:
    return lambda spec: {**spec, "Role": role}


def _until_no_raft_member(engine: Engine, node_id: str) -> None:
    # The engine shows a ManagerStatus as long as the node is a member (swarmkit: manager/role_manager.go).
    if wait(lambda: engine.inspect_node(node_id).get("ManagerStatus") and "in Raft", DEMOTION_TIMEOUT, engine):
        raise SwarmError(
            "refused", f"node {node_id} is still a Raft member {DEMOTION_TIMEOUT:g} s after its demotion; run again"
        )
