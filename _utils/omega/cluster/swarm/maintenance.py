"""
Node maintenance: its record in Consul, its labels and constraints in the swarm, and the return to service.

The record is written before any change, so that another run can finish or undo an interrupted one. The node gets a
label whose value is its NodeID, and services get one of two placement constraints on that label:

- The evict constraint (`!=`) moves a service's tasks off the node, in the service's update order, and restarts no other
  task: when only the constraints change, the engine replaces just the tasks whose node violates them (swarmkit
  orchestrator/task.go, IsTaskDirty; measured on 20.10).
- The wait constraint (`==`) makes a service wait for the node that has its data.

Once the label is removed neither constraint has any effect, even if `docker service rollback` restores the first.
"""

from __future__ import annotations

import contextlib
import datetime
import functools
import logging
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from omega.cluster.consul import lock as consul_lock
from omega.cluster.consul.client import Client, ConsulError, KeyValueEntry
from omega.cluster.consul.lock import Lock
from omega.cluster.swarm import owner
from omega.cluster.swarm.api import Change, Engine, SwarmEntry, SwarmError
from omega.cluster.swarm.nodes import labels
from omega.cluster.swarm.record import PREFIX, SwarmMembership, SwarmStore
from omega.cluster.swarm.settings import seconds
from omega.cluster.swarm.waits import reconnecting, retried
from omega.system import formats
from omega.system.constraints import constraints_of
from omega.system.polling import until_clear

log = logging.getLogger(__name__)

KEYS = PREFIX + "maintenance/"  # <name>: the JSON value of a Maintenance
LOCK = PREFIX + "tasks-lock"  # held while tasks are moved between nodes
RESCHEDULE_TIMEOUT = 30.0  # seconds for the swarm to schedule waiting tasks on a node that is ready
START_TIMEOUT = 120.0  # seconds for those tasks to start and become healthy
STARTING_STATES = ("assigned", "accepted", "preparing", "ready", "starting")
DRAINING, DRAINED, ENDING = "draining", "drained", "ending"
# {state: availabilities that rpiomega sets in that state}. Any other availability was set by the owner.
MANAGED_AVAILABILITIES = {DRAINING: (labels.PAUSE, labels.DRAIN), DRAINED: (labels.DRAIN,), ENDING: ()}


@dataclass(frozen=True)
class Maintenance:
    """The Consul record of a node in maintenance."""

    name: str
    node_id: str
    availability: str  # before the maintenance; restored at its end
    held: str = ""  # value of the label labels.HELD before the maintenance
    state: str = DRAINING
    reason: str = ""
    since: str = ""  # ISO 8601, UTC
    until: str = ""  # ISO 8601, UTC; "" if open-ended
    by: str = ""
    progress: str = ""  # the current step, for display
    index: int = 0  # ModifyIndex of the key

    def value(self) -> dict[str, Any]:
        """Return the JSON value to write."""
        return {key: value for key, value in vars(self).items() if key not in ("name", "index")}

    def has_expired(self, now: datetime.datetime) -> bool:
        """Return whether the scheduled end has passed."""
        return bool(self.until) and parse_time(self.until) <= now

    def text(self) -> str:
        """Return the description "in maintenance since ..." for messages."""
        end = f", until {self.until}" if self.until else ""
        by = f" by {self.by}" if self.by else ""
        return f"in maintenance since {self.since}{end}{by}" + (f": {self.reason}" if self.reason else "")


def now() -> datetime.datetime:
    """Return this node's time."""
    return datetime.datetime.now(datetime.timezone.utc)


def format_time(time: datetime.datetime) -> str:
    """Format a time for the record, as in "2026-01-02T18:00:00Z"."""
    return time.astimezone(datetime.timezone.utc).isoformat(timespec="seconds").replace("+00:00", "Z")


def parse_time(text: str) -> datetime.datetime:
    """Parse an ISO 8601 time, UTC by default. Raise ValueError if it is invalid."""
    found = datetime.datetime.fromisoformat(text.replace("Z", "+00:00"))
    return found if found.tzinfo else found.replace(tzinfo=datetime.timezone.utc)


def details(reason: str, until: str, by: str) -> dict[str, str]:
    """Return the user's part of a maintenance record. Raise as `parse_end`."""
    return {"reason": " ".join(reason.split()), "until": parse_end(until), "by": by}


def parse_end(text: str) -> str:
    """
    Return the end of a maintenance in the record's format; "" if `text` is empty.

    :param text: a time, or a duration from now such as ``2h`` or ``1d12h30m``
    :raises SwarmError: "refused" if `text` is invalid or in the past
    """
    if not text:
        return ""
    try:
        if text[:1].isdigit() and "-" not in text:
            end = now() + datetime.timedelta(seconds=seconds("until", text))
        else:
            end = parse_time(text)
    except (SwarmError, ValueError, OverflowError):
        message = f"until {text}: write a time as 2026-01-02T18:00:00Z, or a duration as 2h"
        raise SwarmError("refused", message) from None
    if end <= now():
        raise SwarmError("refused", f"until {text} is in the past; give a later time")
    return format_time(end)


def parse_records(entries: Iterable[KeyValueEntry]) -> dict[str, Maintenance]:
    """Parse Consul entries into {name: Maintenance}; invalid entries are logged and skipped. Raise NewerFormat."""
    found = {}
    for entry in entries:
        name = entry.key[len(KEYS) :] if entry.key.startswith(KEYS) else ""
        if not name:
            continue
        try:
            data = formats.MAINTENANCE.read(entry.json(), f"Consul key {entry.key}")
            known = {key: str(data.get(key) or "") for key in Maintenance("", "", "").value()}
            record = Maintenance(name=name, index=entry.modify_index, **known)
            if (
                record.state not in MANAGED_AVAILABILITIES
                or not record.node_id
                or record.availability not in (labels.ACTIVE, labels.PAUSE, labels.DRAIN)
            ):
                raise ValueError("a value is missing")
            if record.until:
                parse_time(record.until)
        except (ConsulError, AttributeError, ValueError) as error:
            log.warning("Consul key %s is not a valid maintenance record (%s): delete it", entry.key, error)
            continue
        found[name] = record
    return found


def records(client: Client) -> dict[str, Maintenance]:
    """Return {name: Maintenance} of all nodes in maintenance."""
    return parse_records(client.list(KEYS))


def write(lock: Lock, record: Maintenance, **changed: str) -> Maintenance:
    """Write the record with the `changed` fields under the lock; return the updated record."""
    record = replace(record, **changed)  # type: ignore[arg-type]  # no caller changes `index`
    value = formats.MAINTENANCE.stamp(record.value())
    return replace(record, index=lock.write(KEYS + record.name, value, record.index))


@contextlib.contextmanager
def tasks_lock(store: SwarmStore, wait: float = consul_lock.WAIT) -> Iterator[Lock]:
    """Hold the lock for moving tasks between nodes. After `wait` seconds ConsulError("timeout") names its holder."""
    with consul_lock.hold(store.client, LOCK, store.node, wait=wait) as lock:
        yield lock


def record_name(published: Mapping[str, SwarmMembership], node: SwarmEntry) -> str:
    """Return the name under which a node's maintenance is recorded: its name in the site file, or its hostname."""
    return owner.current(published, node) or node.hostname or node.id


def find(engine: Engine, published: Mapping[str, SwarmMembership], name: str) -> SwarmEntry | None:
    """Return the swarm node for a site node `name`, matched by its published NodeID or else by hostname."""
    nodes = engine.nodes()
    own = [node for node in nodes if owner.current(published, node) == name]
    own = own or [node for node in nodes if owner.same_host(name, node.hostname) and node.state != "down"]
    own = own or [node for node in nodes if owner.same_host(name, node.hostname) or node.id == name]
    return own[0] if own else None


# -- labels and constraints ----------------------------------------------------------------------------------


def evict_constraint(node_id: str) -> str:
    """Return the constraint that moves tasks off a node in maintenance."""
    return f"node.labels.{labels.MAINTENANCE}!={node_id}"


def wait_constraint(node_id: str) -> str:
    """Return the constraint that makes a service wait for a node in maintenance."""
    return f"node.labels.{labels.MAINTENANCE}=={node_id}"


def is_constraint(constraint: str) -> bool:
    """Return whether a constraint belongs to the maintenance of any node."""
    return constraint.startswith(f"node.labels.{labels.MAINTENANCE}")


def awaited_node(constraints: Iterable[str], in_maintenance: Iterable[str]) -> str:
    """
    Return the NodeID of the node in maintenance that a service with these constraints waits for, or "".

    :param in_maintenance: result of `node_ids`; a constraint for another node, left by a rollback, has no effect
    """
    by_constraint = {wait_constraint(node_id): node_id for node_id in in_maintenance}
    return next((by_constraint[constraint] for constraint in constraints if constraint in by_constraint), "")


def is_constraint_for(constraint: str, in_maintenance: Iterable[str]) -> bool:
    """Return whether a constraint belongs to the maintenance of one of the nodes with these NodeIDs."""
    return any(constraint in (wait_constraint(node_id), evict_constraint(node_id)) for node_id in in_maintenance)


def node_ids(nodes: Iterable[SwarmEntry]) -> set[str]:
    """Return the NodeIDs of the nodes that carry the maintenance label."""
    return {node.id for node in nodes if node.labels.get(labels.MAINTENANCE) == node.id}


def add_constraint(constraint: str) -> Change:
    """
    Return a change that adds a placement constraint to a service's spec.

    A spec without `Placement` is left unchanged: a tool that later resubmits the original spec would crash the managers
    (see omega.cluster.swarm.api.Engine.update_service).
    """

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        found = constraints_of(spec)
        unplaced = "Placement" not in spec["TaskTemplate"]
        return spec if unplaced or constraint in found else with_constraints(spec, [*found, constraint])

    return change


def remove_constraints(*unwanted: str) -> Change:
    """Return a change that removes these placement constraints from a service's spec."""

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        found = constraints_of(spec)
        left = [constraint for constraint in found if constraint not in unwanted]
        return spec if left == found else with_constraints(spec, left)

    return change


def with_constraints(spec: dict[str, Any], constraints: list[str]) -> dict[str, Any]:
    """Return a service's spec with its placement constraints replaced."""
    placement = dict(spec["TaskTemplate"].get("Placement") or {})
    placement.pop("Constraints", None)
    if constraints:
        placement["Constraints"] = constraints
    return {**spec, "TaskTemplate": {**spec["TaskTemplate"], "Placement": placement}}


def mark_node(availability: str, record: Maintenance) -> Change:
    """
    Return a change that labels a node as in maintenance and sets its availability.

    The label labels.HELD stores the previous availability, so the managers can restore it even if Consul loses the
    record.
    """

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        marks = {labels.MAINTENANCE: record.node_id, labels.HELD: f"{availability}:{record.availability}"}
        return {**spec, "Availability": availability, "Labels": {**(spec.get("Labels") or {}), **marks}}

    return change


def restore_node(record: Maintenance) -> Change:
    """Return a change that restores the availability and labels that a node had before its maintenance."""

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        marks = (labels.MAINTENANCE, labels.HELD)
        own = {key: value for key, value in (spec.get("Labels") or {}).items() if key not in marks}
        own.update({labels.HELD: record.held} if record.held else {})
        return {**spec, "Availability": record.availability, "Labels": own}

    return change


# -- ending a maintenance ------------------------------------------------------------------------------------


def end(engine: Engine, store: SwarmStore, lock: Lock, record: Maintenance) -> list[str]:
    """
    Return a node to service: restore its availability, and remove the constraints, the label and the record.

    :param lock: the held `tasks_lock`
    :return: names of the services that still wait for the node because it is not ready. In that case the record stays,
        and a later call completes the work
    """
    node = find(engine, store.snapshot().published, record.name)
    if record.state != ENDING:
        # Keep an availability that the owner has set during the maintenance.
        kept = (
            node.availability
            if node and node.availability not in MANAGED_AVAILABILITIES[record.state]
            else record.availability
        )
        record = write(lock, record, state=ENDING, availability=kept, progress="")
    if node is None:
        _remove_all_constraints(engine, lock, record.node_id)
        store.client.delete(KEYS + record.name)
        return []
    # This must precede activating the node, when the managers stop tasks whose constraints it violates (swarmkit
    # manager/orchestrator/constraintenforcer).
    _cancel_evictions(engine, lock, record.node_id)
    waiting = _waiting(engine, record.node_id)
    if waiting and record.availability != labels.DRAIN:
        # Only an active node is assigned tasks, so a node that was paused is activated briefly too.
        lock.check()
        engine.update_node(node.id, mark_node(labels.ACTIVE, record))
        unassigned = until_clear(reconnecting(lambda: _unassigned(engine, node, waiting), engine), RESCHEDULE_TIMEOUT)
        if unassigned and not any(other.id == node.id and other.ready for other in engine.nodes()):
            return sorted(waiting.values())
    _remove_all_constraints(engine, lock, record.node_id)
    lock.check()
    engine.update_node(node.id, restore_node(record))
    store.client.delete(KEYS + record.name)
    return []


def finish(engine: Engine, store: SwarmStore, lock: Lock, name: str) -> list[str]:
    """Call `end` for the node `name`, retrying while the engine restarts or the managers time out."""

    def once() -> list[str]:
        record = records(store.client).get(name)
        return end(engine, store, lock, record) if record else []

    return retried(once, engine)


def _cancel_evictions(engine: Engine, lock: Lock, node_id: str) -> None:
    """
    Remove the evict constraint from services, keeping the tasks that have not left the node yet.

    While a service has its old task on the node and a new task elsewhere, both satisfy its own constraints and the
    engine may keep either. A service that runs only on this node therefore gets the wait constraint first, which makes
    the engine keep the old task.
    """
    for service in engine.services():
        if evict_constraint(node_id) not in constraints_of(service["Spec"]):
            continue
        tasks = engine.listed("tasks", {"service": service["ID"], "desired-state": "running"})
        running = {task.get("NodeID") for task in tasks if task["Status"]["State"] == "running"}
        lock.check()
        with unless_removed():
            engine.update_service(
                service["ID"],
                remove_constraints(evict_constraint(node_id))
                if running != {node_id}
                else _wait_instead_of_evict(node_id),
            )
            if running == {node_id}:
                until_clear(
                    reconnecting(functools.partial(_tasks_elsewhere, engine, service["ID"], node_id), engine),
                    RESCHEDULE_TIMEOUT,
                )


def _wait_instead_of_evict(node_id: str) -> Change:
    """Return a change that replaces a service's evict constraint with the wait constraint."""
    return lambda spec: add_constraint(wait_constraint(node_id))(remove_constraints(evict_constraint(node_id))(spec))


def _tasks_elsewhere(engine: Engine, service_id: str, node_id: str) -> str:
    """Return the IDs of a service's live tasks that are on other nodes or unassigned, separated by commas."""
    live = ("ready", "running")
    tasks = engine.listed("tasks", {"service": service_id})
    return ", ".join(task["ID"] for task in tasks if task["DesiredState"] in live and task.get("NodeID") != node_id)


def _remove_all_constraints(engine: Engine, lock: Lock, node_id: str) -> None:
    """Remove a node's maintenance constraints from all services. This restarts no task."""
    unwanted = evict_constraint(node_id), wait_constraint(node_id)
    for service in engine.services():
        if set(unwanted) & set(constraints_of(service["Spec"])):
            lock.check()
            with unless_removed():
                engine.update_service(service["ID"], remove_constraints(*unwanted))


@contextlib.contextmanager
def unless_removed() -> Iterator[None]:
    """Suppress the error for a service that the owner has removed in the meantime."""
    try:
        yield
    except SwarmError as error:
        if error.kind != "not_found":
            raise


def _waiting(engine: Engine, node_id: str) -> dict[str, str]:
    """Return {ID: name} of the services that wait for a node."""
    services = engine.services()
    return {
        item["ID"]: item["Spec"]["Name"]
        for item in services
        if wait_constraint(node_id) in constraints_of(item["Spec"])
    }


def _unassigned(engine: Engine, node: SwarmEntry, services: dict[str, str]) -> str:
    """Return the names of the services that have no task on the node yet, separated by commas."""
    tasks = engine.listed("tasks", {"node": node.id, "desired-state": "running"})
    assigned = {task["ServiceID"] for task in tasks}
    return ", ".join(name for service, name in services.items() if service not in assigned)


def _starting(engine: Engine, node: SwarmEntry, services: dict[str, str]) -> str:
    """Return the names of the services that have a task starting on the node, separated by commas."""
    tasks = engine.listed("tasks", {"node": node.id, "desired-state": "running"})
    starting = {task["ServiceID"] for task in tasks if task["Status"]["State"] in STARTING_STATES}
    return ", ".join(name for service, name in services.items() if service in starting)


def is_due(record: Maintenance, node: SwarmEntry | None, time: datetime.datetime) -> bool:
    """Return whether a maintenance should be ended at `time`. `node` is None if the swarm has no such node."""
    if record.state == ENDING:  # its services wait for a node that was not ready
        return node is None or node.ready
    return record.has_expired(time)


def end_due(engine: Engine, store: SwarmStore) -> list[str]:
    """End every maintenance that is due, unless the tasks lock is held; return the names of the nodes."""
    known = records(store.client)
    if not known or not engine.local().control:
        return []
    published = store.snapshot().published
    done = []
    for name, record in known.items():
        if is_due(record, find(engine, published, name), now()) and try_end(engine, store, name):
            done.append(name)
    return done


def try_end(engine: Engine, store: SwarmStore, name: str) -> bool:
    """End a node's maintenance unless another run holds the tasks lock; return whether it has ended."""
    try:
        with tasks_lock(store, wait=1) as lock:
            return name in records(store.client) and not finish(engine, store, lock, name)
    except ConsulError as error:
        if error.kind != "timeout":
            raise
        log.info("%s stays in maintenance for now: %s", name, error)
        return False


def undrain(engine: Engine, store: SwarmStore, name: str, test: bool = False) -> dict[str, Any]:
    """
    End the maintenance of a node, and wait for the services that resume on it.

    :param test: only report what would be done
    :return: {"node", "result", "comment", "availability", "waits"}; `waits` lists the services that wait for the node
    :raises SwarmError: "not_found" if there is neither such a node nor a record of it
    """
    published = store.snapshot().published
    node = find(engine, published, name)
    if node:
        name = record_name(published, node)
    record = records(store.client).get(name)
    if record is None:
        if node is None:
            raise SwarmError("not_found", f"the swarm has no node {name}; `rpiomega status` shows the nodes")
        comment = f"{name} is not in maintenance; its availability is {node.availability}"
        return {"node": name, "result": True, "comment": comment, "availability": node.availability, "waits": []}
    if test:
        comment = f"{name} would get its availability {record.availability} back"
        return {"node": name, "result": None, "comment": comment, "availability": record.availability, "waits": []}
    with tasks_lock(store) as lock:
        resumed = retried(lambda: _waiting(engine, record.node_id), engine)
        waits = finish(engine, store, lock, name)
    node = find(engine, store.snapshot().published, name)
    availability = node.availability if node else ""
    if node is None:
        comment = f"{name} is not in the swarm any more"
    elif node.ready:
        comment = f"{name} is back, its availability is {availability}"
        probe = reconnecting(functools.partial(_starting, engine, node, resumed), engine)
        if late := until_clear(probe, START_TIMEOUT, description=f"{', '.join(resumed.values())} to start"):
            comment += f"; not running yet: {late}"
    elif availability == labels.ACTIVE:
        comment = f"{name} does not answer: it takes services again once it is on"
    else:
        comment = f"{name} does not answer: its availability is {availability}"
    if node and not node.ready and waits:
        comment += f", and {', '.join(waits)} wait for it"
    return {"node": name, "result": True, "comment": comment, "availability": availability, "waits": waits}
