"""
A node in maintenance: what Consul records of it, what marks it in the swarm, and how it comes back into service.

The record is written before anything is changed, so anybody can finish or undo what a caller that died has begun.
The node gets a label whose value is its NodeID. A placement constraint against that label moves a service's tasks off
this node and restarts no other: the engine replaces a task whose constraints alone have changed only if its node does
not meet them (swarmkit, orchestrator/task.go: IsTaskDirty; measured on 20.10), in the service's own update order. A
constraint for the label makes a service wait for this node, where its data is. Once the label is gone neither
constraint has an effect, even if `docker service rollback` brings the first one back.
"""

from __future__ import annotations

import contextlib
import datetime
import functools
import logging
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from omega.consul import lock as consul_lock
from omega.consul.client import Client, ConsulError, Entry
from omega.consul.lock import Lock
from omega.core.constraints import constraints_of
from omega.core.polling import until_clear
from omega.swarm import owner
from omega.swarm.api import Change, Engine, Node, SwarmError
from omega.swarm.nodes import labels
from omega.swarm.record import PREFIX, Published, Store
from omega.swarm.settings.node import AVAILABILITIES
from omega.swarm.settings.spec import seconds
from omega.swarm.waits import closing, retried

log = logging.getLogger(__name__)

KEYS = PREFIX + "maintenance/"  # <name>: the JSON value of a Maintenance
LOCK = PREFIX + "tasks-lock"  # for moving tasks between nodes
BACK = 30.0  # seconds in which the swarm gives a ready node the tasks that waited for it
DRAINING, DRAINED, ENDING = "draining", "drained", "ending"
# {state: availabilities that this project sets in it}; any other availability was set by the owner.
OURS = {DRAINING: (labels.PAUSE, labels.DRAIN), DRAINED: (labels.DRAIN,), ENDING: ()}


@dataclass(frozen=True)
class Maintenance:
    """What Consul records of a node in maintenance."""

    name: str
    node_id: str
    availability: str  # the node's before the maintenance, which it gets back at the end
    held: str = ""  # the value of its label labels.HELD before the maintenance
    state: str = DRAINING
    reason: str = ""
    since: str = ""  # ISO 8601, UTC
    until: str = ""  # the same; "" for no end
    by: str = ""
    progress: str = ""  # what is being done
    index: int = 0  # its ModifyIndex

    def value(self) -> dict[str, Any]:
        """Return the JSON value to write."""
        return {key: value for key, value in vars(self).items() if key not in ("name", "index")}

    def over(self, now: datetime.datetime) -> bool:
        """Return whether its end has passed."""
        return bool(self.until) and moment(self.until) <= now

    def text(self) -> str:
        """Return "in maintenance since ..." for the reader."""
        end = f", until {self.until}" if self.until else ""
        by = f" by {self.by}" if self.by else ""
        return f"in maintenance since {self.since}{end}{by}" + (f": {self.reason}" if self.reason else "")


def now() -> datetime.datetime:
    """Return this node's time."""
    return datetime.datetime.now(datetime.timezone.utc)


def stamp(time: datetime.datetime) -> str:
    """Return a time as the record contains it: "2026-01-02T18:00:00Z"."""
    return time.astimezone(datetime.timezone.utc).isoformat(timespec="seconds").replace("+00:00", "Z")


def moment(text: str) -> datetime.datetime:
    """Return the time of such a text. Raise ValueError if it is none; without a zone it is UTC."""
    found = datetime.datetime.fromisoformat(text.replace("Z", "+00:00"))
    return found if found.tzinfo else found.replace(tzinfo=datetime.timezone.utc)


def ends(text: str) -> str:
    """
    Return the end of a maintenance as the record has it, "" for none.

    :param text: a time, or a span from now as ``2h`` or ``1d12h30m``
    :raises SwarmError: "refused": it is neither, or in the past
    """
    if not text:
        return ""
    try:
        if text[:1].isdigit() and "-" not in text:
            end = now() + datetime.timedelta(seconds=seconds("until", text))
        else:
            end = moment(text)
    except (SwarmError, ValueError, OverflowError):
        raise SwarmError("refused", f"until {text}: write a time as 2026-01-02T18:00:00Z, or a span as 2h") from None
    if end <= now():
        raise SwarmError("refused", f"until {text} is in the past; give a later time")
    return stamp(end)


def recorded(entries: Iterable[Entry]) -> dict[str, Maintenance]:
    """Return {name: Maintenance} of Consul's entries; invalid entries are left out."""
    found = {}
    for entry in entries:
        name = entry.key[len(KEYS) :] if entry.key.startswith(KEYS) else ""
        if not name:
            continue
        try:
            data = entry.json()
            known = {key: str(data.get(key) or "") for key in Maintenance("", "", "").value()}
            one = Maintenance(name=name, index=entry.modify_index, **known)
            if one.state not in OURS or not one.node_id or one.availability not in AVAILABILITIES:
                raise ValueError("a value is missing")
            if one.until:
                moment(one.until)
        except (ConsulError, AttributeError, ValueError) as error:
            log.warning("Consul key %s is not one of a maintenance (%s): delete it", entry.key, error)
            continue
        found[name] = one
    return found


def records(client: Client) -> dict[str, Maintenance]:
    """Return {name: Maintenance} of all nodes in maintenance."""
    return recorded(client.list(KEYS))


def write(lock: Lock, record: Maintenance, **changed: str) -> Maintenance:
    """Write the record with these values under the lock; return it as it is now."""
    record = replace(record, **changed)  # type: ignore[arg-type]  # no caller changes `index`
    return replace(record, index=lock.write(KEYS + record.name, record.value(), record.index))


@contextlib.contextmanager
def moving(store: Store, wait: float = consul_lock.WAIT) -> Iterator[Lock]:
    """Hold the lock for moving tasks between nodes; ConsulError("timeout") names the node that has it."""
    with consul_lock.hold(store.client, LOCK, store.node, wait=wait) as lock:
        yield lock


def named(published: Mapping[str, Published], node: Node) -> str:
    """Return the name under which a node's maintenance is recorded: the site's, else its hostname."""
    return owner.current(published, node) or node.hostname or node.id


def find(engine: Engine, published: Mapping[str, Published], name: str) -> Node | None:
    """Return the swarm's Node that the site's node `name` is: by the NodeID it published, else by its hostname."""
    nodes = engine.nodes()
    own = [node for node in nodes if owner.current(published, node) == name]
    own = own or [node for node in nodes if owner.same_host(name, node.hostname) and node.state != "down"]
    own = own or [node for node in nodes if owner.same_host(name, node.hostname) or node.id == name]
    return own[0] if own else None


# -- the marks --------------------------------------------------------------------------------------------------


def away(node_id: str) -> str:
    """Return the constraint that moves tasks off a node in maintenance."""
    return f"node.labels.{labels.MAINTENANCE}!={node_id}"


def here(node_id: str) -> str:
    """Return the constraint that makes a service wait for a node in maintenance."""
    return f"node.labels.{labels.MAINTENANCE}=={node_id}"


def ours(constraint: str) -> bool:
    """Return whether a constraint is one of any node's maintenance."""
    return constraint.startswith(f"node.labels.{labels.MAINTENANCE}")


def awaited(constraints: Iterable[str], resting: Iterable[str]) -> str:
    """
    Return the NodeID of the node in maintenance for which a service with these constraints waits, "" if for none.

    :param resting: as `resting` returns it; a constraint for another node, left by a rollback, has no effect
    """
    ends = {here(node_id): node_id for node_id in resting}
    return next((ends[one] for one in constraints if one in ends), "")


def of_any(constraint: str, resting: Iterable[str]) -> bool:
    """Return whether a constraint is one of the maintenance of these nodes; `resting`: as of `awaited`."""
    return any(constraint in (here(node_id), away(node_id)) for node_id in resting)


def resting(nodes: Iterable[Node]) -> set[str]:
    """Return the NodeIDs of those that are marked as in maintenance."""
    return {node.id for node in nodes if node.labels.get(labels.MAINTENANCE) == node.id}


def constrained(constraint: str) -> Change:
    """
    Return the change that adds a placement constraint to a service's spec. A spec without `Placement` is not changed:
    a tool that later sends it again would crash the managers' engines (see omega.swarm.api.Engine.update_service).
    """

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        found = constraints_of(spec)
        unplaced = "Placement" not in spec["TaskTemplate"]
        return spec if unplaced or constraint in found else placed(spec, [*found, constraint])

    return change


def unconstrained(*unwanted: str) -> Change:
    """Return the change that takes these constraints out of a service's spec."""

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        found = constraints_of(spec)
        left = [constraint for constraint in found if constraint not in unwanted]
        return spec if left == found else placed(spec, left)

    return change


def placed(spec: dict[str, Any], wanted: list[str]) -> dict[str, Any]:
    """Return a service's spec with these placement constraints instead of its own."""
    placement = dict(spec["TaskTemplate"].get("Placement") or {})
    placement.pop("Constraints", None)
    placement.update({"Constraints": wanted} if wanted else {})
    return {**spec, "TaskTemplate": {**spec["TaskTemplate"], "Placement": placement}}


def withdrawn(availability: str, record: Maintenance) -> Change:
    """
    Return the change that marks a node as in maintenance and sets its availability. The label labels.HELD has the
    availability of before: with it the managers release the node if the record is lost with Consul's data.
    """

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        marks = {labels.MAINTENANCE: record.node_id, labels.HELD: f"{availability}:{record.availability}"}
        return {**spec, "Availability": availability, "Labels": {**(spec.get("Labels") or {}), **marks}}

    return change


def returned(record: Maintenance) -> Change:
    """Return the change that gives a node the availability and the labels that it has after the maintenance."""

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        marks = (labels.MAINTENANCE, labels.HELD)
        own = {key: value for key, value in (spec.get("Labels") or {}).items() if key not in marks}
        own.update({labels.HELD: record.held} if record.held else {})
        return {**spec, "Availability": record.availability, "Labels": own}

    return change


# -- the end ----------------------------------------------------------------------------------------------------


def end(engine: Engine, store: Store, lock: Lock, record: Maintenance) -> list[str]:
    """
    Bring a node back into service: the availability it had, its services' own constraints, no mark, no record.

    :param lock: the one of `moving`
    :return: names of the services that wait for this node, because it is not ready: the record stays for them, and the
        same call later ends it
    """
    node = find(engine, store.snapshot().published, record.name)
    if record.state != ENDING:
        # What its owner has set meanwhile stays.
        kept = node.availability if node and node.availability not in OURS[record.state] else record.availability
        record = write(lock, record, state=ENDING, availability=kept, progress="")
    if node is None:
        _release(engine, lock, record.node_id)
        store.client.delete(KEYS + record.name)
        return []
    # Before the node is active: the managers then stop tasks whose constraints it does not meet (swarmkit,
    # manager/orchestrator/constraintenforcer).
    _stay(engine, lock, record.node_id)
    waiting = _waiting(engine, record.node_id)
    if waiting and record.availability != labels.DRAIN:
        # Also a node that was paused had these tasks, and gets them only while it is active.
        lock.check()
        engine.update_node(node.id, withdrawn(labels.ACTIVE, record))
        left = until_clear(closing(lambda: _unassigned(engine, node, waiting), engine), BACK)
        if left and not any(one.id == node.id and one.ready for one in engine.nodes()):
            return sorted(waiting.values())
    _release(engine, lock, record.node_id)
    lock.check()
    engine.update_node(node.id, returned(record))
    store.client.delete(KEYS + record.name)
    return []


def finish(engine: Engine, store: Store, lock: Lock, name: str) -> list[str]:
    """Do `end` for the node of that name, again while the engine restarts or the managers do not agree in time."""

    def once() -> list[str]:
        record = records(store.client).get(name)
        return end(engine, store, lock, record) if record else []

    return retried(once, engine)


def _stay(engine: Engine, lock: Lock, node_id: str) -> None:
    """
    Let services that were to move off a node stay there. While a service has its old task here and a new one elsewhere,
    both meet its own constraints, and the engine keeps either. So a service that runs on this node alone first gets the
    constraint `here`: then the engine keeps the old task.
    """
    for service in engine.services():
        if away(node_id) not in constraints_of(service["Spec"]):
            continue
        tasks = engine.listed("tasks", {"service": service["ID"], "desired-state": "running"})
        running = {task.get("NodeID") for task in tasks if task["Status"]["State"] == "running"}
        lock.check()
        with unless_removed():
            engine.update_service(
                service["ID"], unconstrained(away(node_id)) if running != {node_id} else _back(node_id)
            )
            if running == {node_id}:
                until_clear(closing(functools.partial(_elsewhere, engine, service["ID"], node_id), engine), BACK)


def _back(node_id: str) -> Change:
    """Return the change that replaces the constraint `away` of a service's spec by `here`."""
    return lambda spec: constrained(here(node_id))(unconstrained(away(node_id))(spec))


def _elsewhere(engine: Engine, service_id: str, node_id: str) -> str:
    """IDs of a service's tasks that are to run, or to get ready, on other nodes or on none yet."""
    live = ("ready", "running")
    tasks = engine.listed("tasks", {"service": service_id})
    return ", ".join(one["ID"] for one in tasks if one["DesiredState"] in live and one.get("NodeID") != node_id)


def _release(engine: Engine, lock: Lock, node_id: str) -> None:
    """Take the constraints of a node's maintenance out of all services; no task is restarted by that."""
    unwanted = away(node_id), here(node_id)
    for service in engine.services():
        if set(unwanted) & set(constraints_of(service["Spec"])):
            lock.check()
            with unless_removed():
                engine.update_service(service["ID"], unconstrained(*unwanted))


@contextlib.contextmanager
def unless_removed() -> Iterator[None]:
    """Context manager: ignore that the owner has removed the service meanwhile."""
    try:
        yield
    except SwarmError as error:
        if error.kind != "not_found":
            raise


def _waiting(engine: Engine, node_id: str) -> dict[str, str]:
    """{ID: name} of the services that wait for a node."""
    services = engine.services()
    return {one["ID"]: one["Spec"]["Name"] for one in services if here(node_id) in constraints_of(one["Spec"])}


def _unassigned(engine: Engine, node: Node, services: dict[str, str]) -> str:
    """Names of the services that the swarm has given no task on this node yet."""
    tasks = engine.listed("tasks", {"node": node.id, "desired-state": "running"})
    placed = {task["ServiceID"] for task in tasks}
    return ", ".join(name for service, name in services.items() if service not in placed)


def due(record: Maintenance, node: Node | None, time: datetime.datetime) -> bool:
    """Return whether a maintenance is to be ended now. node: the swarm's Node of that name, None if there is none."""
    if record.state == ENDING:  # its services wait for a node that was not ready
        return node is None or node.ready
    return record.over(time)


def end_due(engine: Engine, store: Store) -> list[str]:
    """End each maintenance that is due; return the names of the nodes. Nothing is done while others move tasks."""
    known = records(store.client)
    if not known or not engine.local().control:
        return []
    published, done = store.snapshot().published, []
    for name, record in known.items():
        if due(record, find(engine, published, name), now()) and end_if_free(engine, store, name):
            done.append(name)
    return done


def end_if_free(engine: Engine, store: Store, name: str) -> bool:
    """End the maintenance of a node unless somebody else is moving tasks; return whether it is over."""
    try:
        with moving(store, wait=1) as lock:
            return name in records(store.client) and not finish(engine, store, lock, name)
    except ConsulError as error:
        if error.kind != "timeout":
            raise
        log.info("%s stays in maintenance for now: %s", name, error)
        return False


def undrain(engine: Engine, store: Store, name: str, test: bool = False) -> dict[str, Any]:
    """
    End the maintenance of a node; return {"node", "result", "comment", "availability", "waits"}.

    :param test: only say what would be done
    """
    published = store.snapshot().published
    node = find(engine, published, name)
    name = named(published, node) if node else name
    record = records(store.client).get(name)
    if record is None:
        if node is None:
            raise SwarmError("not_found", f"the swarm has no node {name}; `rpiomega status` shows the nodes")
        comment = f"{name} is not in maintenance; its availability is {node.availability}"
        return {"node": name, "result": True, "comment": comment, "availability": node.availability, "waits": []}
    if test:
        comment = f"{name} would get its availability {record.availability} back"
        return {"node": name, "result": None, "comment": comment, "availability": record.availability, "waits": []}
    with moving(store) as lock:
        waits = finish(engine, store, lock, name)
    node = find(engine, store.snapshot().published, name)
    now_is = node.availability if node else ""
    comment = f"{name} is back, its availability is {now_is}" if node else f"{name} is not in the swarm any more"
    if node and not node.ready:
        comes = "it takes services again once it is on" if now_is == "active" else f"its availability is {now_is}"
        comment = f"{name} does not answer: {comes}"
        comment += f", and {', '.join(waits)} wait for it" * bool(waits)
    return {"node": name, "result": True, "comment": comment, "availability": now_is, "waits": waits}
