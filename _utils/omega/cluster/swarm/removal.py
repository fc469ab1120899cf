"""Inspect and remove a node's entries in the swarm. Only `evict` removes an entry that is up."""

from __future__ import annotations

import functools
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Optional

from omega.cluster.swarm import maintenance, owner
from omega.cluster.swarm.api import MANAGER, WORKER, Change, Engine, SwarmEntry, SwarmError, demotion_problem
from omega.cluster.swarm.record import NODES, UNLISTED, SwarmMembership, SwarmStore
from omega.cluster.swarm.waits import retried, wait
from omega.system import service_data

DEMOTION_TIMEOUT = 30.0  # seconds to wait until a demoted manager has left Raft
EVICTION_ROUNDS = 4


@dataclass(frozen=True)
class RemainingEntry:
    """An entry in the swarm's node list that has a node's name.

    :param recorded: the node itself has published this NodeID
    :param refused: why it cannot be demoted, or ""
    """

    id: str
    state: str
    role: str
    availability: str
    recorded: bool
    refused: str


@dataclass(frozen=True)
class SwarmRemains:
    """What the swarm and Consul still hold of a node; by default, nothing.

    :param published: its NodeID; "" if it has left, None if Consul has no key for it
    :param data: {service: description} of the data that exists only on this node
    """

    published: Optional[str] = None
    entries: list[RemainingEntry] = field(default_factory=list)
    data: dict[str, str] = field(default_factory=dict)
    cluster_id: str = ""


def inspect(engine: Engine, store: SwarmStore, name: str) -> SwarmRemains:
    """Return what is left of the node `name`, as the `engine` of a manager sees it."""
    published = store.snapshot().published
    membership = published.get(name)
    nodes = engine.nodes()
    entries = [node for node in nodes if (_owner_name(published, node) or node.hostname) == name]
    remaining = [
        RemainingEntry(
            id=node.id,
            state=node.state,
            role=node.role,
            availability=node.availability,
            recorded=_owner_name(published, node) == name,
            refused=demotion_problem(nodes, node.id) if node.role == MANAGER else "",
        )
        for node in entries
    ]
    node_id = None if membership is None else membership.node_id
    return SwarmRemains(node_id, remaining, _data(engine, entries), engine.local().cluster_id)


def _data(engine: Engine, entries: list[SwarmEntry]) -> dict[str, str]:
    """Return {service: description of its data} for services that are pinned to these entries or run only there."""
    found = {}
    tasks = engine.listed("tasks", {"desired-state": "running"})
    for service in engine.services():
        spec = service["Spec"]
        data = service_data.of_service(service["Spec"])
        at = {task.get("NodeID") for task in tasks if task["ServiceID"] == service["ID"]}
        pinned = any(label in node.labels for node in entries for label in service_data.pinned_labels(spec))
        if data and not service_data.is_global(spec) and (pinned or at and at <= {node.id for node in entries}):
            found[spec["Name"]] = ", ".join(map(str, data))
    return found


def drop(engine: Engine, store: SwarmStore, name: str, dead: bool = False, timeout: float = 60) -> list[str]:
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
    _delete_keys(engine, store, name)
    return [node.id for node in entries]


def untrusted_entries(
    nodes: list[SwarmEntry], published: Mapping[str, SwarmMembership], site: Collection[str]
) -> list[SwarmEntry]:
    """
    Return the entries that belong to none of the nodes `site`.

    A compromised node can join again under any hostname, and can publish any NodeID as its own. Its entries are
    therefore found by exclusion. A remaining node's former entry is kept while it is down, for its data labels.
    """
    remaining = [published[name] for name in site if name in published]
    current = {membership.node_id for membership in remaining}
    former = {node_id for membership in remaining for node_id in membership.previous}
    return [node for node in nodes if node.id not in current and not (node.id in former and node.state == "down")]


def _untrusted(engine: Engine, store: SwarmStore, site: Mapping[str, str]) -> tuple[list[SwarmEntry], list[SwarmEntry]]:
    """
    Return the `untrusted_entries` as two lists: those to remove, and those that may belong to a node of `site`.

    A node has no known entry if its key in Consul is missing or outdated. An entry at that node's address is probably
    its own: the address is the source of the engine's connection (swarmkit: dispatcher.go, nodeIPFromContext). But
    another device can take an address, so such an entry is not trusted either.
    """
    published = store.snapshot().published
    nodes = retried(engine.nodes, engine)
    entries = untrusted_entries(nodes, published, site)
    if engine.local().node_id in [node.id for node in entries]:
        cause = f"Consul lacks the NodeID of {store.node}, so the site's nodes cannot be told from others"
        raise SwarmError("refused", cause, "run `rpiomega apply`, then the same command again")
    node_ids = {node.id for node in nodes}
    addresses = {site[name] for name in site if published.get(name, SwarmMembership()).node_id not in node_ids}
    ambiguous = [node for node in entries if node.address in addresses]
    return [node for node in entries if node not in ambiguous], ambiguous


def _ambiguous_entry(node: SwarmEntry, site: Mapping[str, str]) -> SwarmError:
    name = next(name for name, address in site.items() if address == node.address)
    cause = f"the swarm entry {node.id} has the address of {name}, but {name} has not published this NodeID in Consul"
    hint = (
        f"run `rpiomega apply {name}`, then the same command again; if the entry does not belong to {name}, "
        f"run `docker node rm --force {node.id}` on a manager instead of the apply"
    )
    return SwarmError("refused", cause, hint)


def exposure(engine: Engine, store: SwarmStore, site: Mapping[str, str], manager: bool) -> dict[str, Any]:
    """
    Return what the `untrusted_entries` have received: the result of `swarm.exposure`.

    A worker receives the secrets and configs of its tasks. The swarm forgets all but the last tasks of a service, and
    all tasks of a removed service, so it cannot prove that a worker has never seen a secret.

    :param site: as for `evict`
    :param manager: the node is known to have been a manager
    """
    entries, _ = _untrusted(engine, store, site)
    manager = manager or any(node.role == MANAGER or node.member for node in entries)
    node_ids = {node.id for node in entries}
    tasks = [task for task in engine.listed("tasks") if task.get("NodeID") in node_ids]
    service_ids = {task["ServiceID"] for task in tasks}
    existing = set()
    seen = set()
    for kind in ("Secret", "Config"):
        existing |= {f"{kind.lower()} {item['Spec']['Name']}" for item in engine.listed(f"{kind.lower()}s")}
        for task in tasks:
            references = task["Spec"].get("ContainerSpec", {}).get(f"{kind}s") or ()
            seen |= {f"{kind.lower()} {reference[f'{kind}Name']}" for reference in references}
    if manager:
        seen |= existing
    return {
        "manager": manager,
        "services": sorted(item["Spec"]["Name"] for item in engine.services() if manager or item["ID"] in service_ids),
        "seen": sorted(seen),
        "others": sorted(existing - seen),
        "data": _data(engine, entries),
        "labels": sorted({label for node in entries for label in node.labels if service_data.is_node_label(label)}),
    }


def restore_labels(engine: Engine, store: SwarmStore, name: str, labels: Collection[str]) -> None:
    """
    Give the successor of an evicted node its data labels, except those that another node has by now.

    The labels are MISSING until a manager has confirmed the data (omega.cluster.swarm.data_labels).

    :raises SwarmError: "not_found" if the node has not joined
    """
    published = store.snapshot().published
    nodes = engine.nodes()
    entry = next((node for node in nodes if owner.current(published, node) == name), None)
    if entry is None:
        raise SwarmError("not_found", f"{name} has not joined the swarm", f"rpiomega apply {name}")
    placed = {label for node in nodes for label in node.labels}
    missing = {label: service_data.MISSING for label in labels if label not in placed}
    engine.update_node(entry.id, lambda spec: {**spec, "Labels": {**missing, **spec["Labels"]}})


def evict(engine: Engine, store: SwarmStore, name: str, site: Mapping[str, str]) -> list[str]:
    """
    Revoke both join tokens, and remove the `untrusted_entries` by force; return a description of each removed entry.

    The new worker token is not published, because a Consul server could still read it.

    :param name: the compromised node, whose keys in Consul are deleted unless it is one of `site`
    :param site: {name: address} of the trusted nodes
    :raises SwarmError: "refused" if the remaining managers have no quorum, if new entries keep appearing, or if an
        entry may belong to a trusted node that has not published it
    """
    removed: list[str] = []
    for _ in range(EVICTION_ROUNDS):
        # In each round: a manager has read the new tokens until its demotion.
        for role in (WORKER, MANAGER):
            retried(functools.partial(engine.rotate_token, role), engine)
        entries, ambiguous = _untrusted(engine, store, site)
        if not entries:
            if ambiguous:  # refused last, so that a forged address protects no other entry and no token
                raise _ambiguous_entry(ambiguous[0], site)
            if name not in site:
                _delete_keys(engine, store, name)
            return removed
        for node in entries:
            retried(functools.partial(remove, engine, node, force=True), engine)
            removed.append(f"{node.id} at {node.address or 'no address'}, which called itself {node.hostname!r}")
    cause = "unknown nodes keep joining the swarm, although its join tokens were rotated"
    raise SwarmError("refused", cause, "disconnect the compromised board, then run the same command again")


def _delete_keys(engine: Engine, store: SwarmStore, name: str) -> None:
    _end_maintenance(engine, store, name)
    store.client.delete(NODES + name)
    store.client.delete(UNLISTED + name)


def _end_maintenance(engine: Engine, store: SwarmStore, name: str) -> None:
    """Delete a removed node's maintenance record and the related service constraints."""
    if name in maintenance.records(store.client):
        with maintenance.tasks_lock(store) as lock:
            maintenance.finish(engine, store, lock, name)


def _owner_name(published: Mapping[str, SwarmMembership], node: SwarmEntry) -> str:
    return owner.current(published, node) or owner.former(published, node)


def _until_down(engine: Engine, node: SwarmEntry, timeout: float) -> None:
    def state() -> str:
        return next((other.state for other in engine.nodes() if other.id == node.id and other.state != "down"), "")

    last = wait(state, timeout, engine)
    if last:
        cause = f"node {node.id} of {owner.shown(node)} is still {last} after {timeout:g} s"
        hint = "the swarm removes only nodes that are down: switch the board off, or apply swarm.absent there"
        raise SwarmError("refused", f"{cause}; {hint}")


def remove(engine: Engine, node: SwarmEntry, force: bool = False) -> bool:
    """
    Remove an entry from the node list, demoting a manager first; return False if it was already gone.

    :param force: also remove the entry of a node that is up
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
        engine.remove_node(node.id, force)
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
