"""Find and remove a node's entries in the swarm, but none that answers, and none that the quorum needs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from omega.consul.policies import STOP, STOPPED
from omega.core import service_data
from omega.swarm import maintenance, owner
from omega.swarm.api import MANAGER, WORKER, Change, Engine, Node, SwarmError, demotion_problem
from omega.swarm.record import NODES, UNLISTED, Published, Store
from omega.swarm.waits import wait

DEMOTED = 30.0  # seconds until a demoted manager is out of the Raft membership


def look(engine: Engine, store: Store, name: str) -> dict[str, Any]:
    """
    Return what the swarm and Consul know of node `name`: {"cluster_id", "published" (None or its NodeID, "" if it has
    left), "entries": [{id, state, role, availability, recorded, refused}]}. recorded: the node itself published that
    NodeID; refused: why it cannot be demoted, "" if it can. "data": {service: its data} that is on this node only.

    :param engine: Engine of a manager
    """
    published = store.snapshot().published
    entry = published.get(name)
    own = entry or Published()
    nodes = engine.nodes()
    entries = [node for node in nodes if (_whose(published, node) or node.hostname) == name]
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
                "recorded": _whose(published, node) == name,
                "refused": demotion_problem(nodes, node.id) if node.role == MANAGER else "",
            }
            for node in entries
        ],
    }


def _data(engine: Engine, entries: list[Node]) -> dict[str, str]:
    """Return {name: its data} of the services that are pinned to these entries, or run only there."""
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
    Remove the entries of node `name` that it published itself, and its key in Consul; returns their NodeIDs.

    :param dead: True: the node is lost; remove the entry of the NodeID it published last, too
    :param timeout: seconds until the swarm sees them as down
    :raises SwarmError: "refused" if one answers, if it has not left, or if the quorum would be lost
    """
    published = store.snapshot().published
    entry = published.get(name)
    if entry is None:
        return []
    wanted = [node for node in engine.nodes() if _whose(published, node) == name]
    if not dead and any(node.id == entry.node_id for node in wanted):
        cause = f"Consul has no record that {name} left the swarm"
        raise SwarmError("refused", f"{cause}: apply swarm.absent there, or pass dead=True if the board is lost")
    for node in wanted:
        _until_down(engine, node, timeout)
        remove(engine, node)
    _end_maintenance(engine, store, name)
    store.client.delete(NODES + name)
    store.client.delete(UNLISTED + name)
    for key in (STOP + name, f"{STOP}{name}/request", STOPPED + name):
        store.client.delete(key)
    store.forget_demoted(name)
    return [node.id for node in wanted]


def _end_maintenance(engine: Engine, store: Store, name: str) -> None:
    """Delete the record of a removed node's maintenance, and the constraints that services got for it."""
    if name in maintenance.records(store.client):
        with maintenance.moving(store) as lock:
            maintenance.finish(engine, store, lock, name)


def _whose(published: Mapping[str, Published], node: Node) -> str:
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
    Remove one entry (Node), after a demotion if it is a manager's; return whether it was still there. Nothing is
    forced: the engine refuses to remove a node that answers, or a member of Raft.
    """
    try:
        if node.role == MANAGER or node.member:
            refused = demotion_problem(engine.nodes(), node.id)
            if refused:
                raise SwarmError("refused", f"the entry {node.id} of {owner.shown(node)} stays: {refused}")
            # A worker that is still a member of Raft (Node.half_demoted) has to be promoted and demoted once more.
            for role in [MANAGER] * (node.role != MANAGER) + [WORKER]:
                engine.update_node(node.id, _with_role(role))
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
    last = wait(lambda: engine.inspect_node(node_id).get("ManagerStatus") and "in Raft", DEMOTED, engine)
    if last:
        raise SwarmError("refused", f"node {node_id} is demoted, and after {DEMOTED:g} s still: {last}; run again")
