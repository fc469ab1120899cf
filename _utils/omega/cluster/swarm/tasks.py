"""
Determine from their tasks whether the services of a stack have converged.

The engine's own count (`docker service ls`) is useless for a global service: while all its tasks wait to be restarted,
it reports 0/0 (measured on 20.10).
"""

from __future__ import annotations

import functools
import math
import time
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from omega.cluster.swarm import hints, maintenance
from omega.cluster.swarm.api import Engine, SwarmEntry, SwarmError
from omega.system import constraints, dockerd, remote_placement, rfc3339, service_data
from omega.system.dockerd import STACK_NAME
from omega.system.timer import Timer

SCHEDULING_GRACE = 10  # seconds in which a global service without tasks may still get some
MIN_UPTIME = 5  # seconds that a newly deployed task must run; `docker service create` waits as long
CRASH_LOOP_WINDOW = 60  # seconds; a task that ran longer before it failed does not indicate a crash loop
CRASH_LOOP_GRACE = 30  # seconds in which a service may fail while a dependency that is running initialises
CRASH_LOOP_FAILURES = 3
UPDATING = ("updating", "rollback_started")
STOPPED = ("paused", "rollback_paused")
UPDATE_FAILED = (*STOPPED, "rollback_started", "rollback_completed")
PORT_IN_USE = "host-mode port already in use"  # swarmkit, manager/scheduler/filter.go
LIVE = ("new", "pending", "assigned", "accepted", "preparing", "ready", "starting", "running")
STARTING = maintenance.STARTING_STATES
FAILED = ("failed", "rejected")


class Convergence:
    """
    Checks whether a stack's services run as specified.

    :param engine: a manager's engine
    :param stack: the stack's name
    :param deployed: whether this run has deployed the stack. If so, a rollback is a failure, and a task counts only
        after MIN_UPTIME seconds
    :param remote: the names of the site's remote nodes. A task that waits for one of them is only a warning
    :ivar warnings: non-fatal findings of the last check
    :ivar idle: the services that were not running for a valid reason in the last check
    :ivar pending: the services that had not converged in the last check
    :ivar pulling: whether a node was pulling an image in the last check
    """

    def __init__(self, engine: Engine, stack: str, deployed: bool, remote: Collection[str] = ()) -> None:
        self._engine = engine
        self._stack = stack
        self._deployed = deployed
        self._remote = remote
        self._first_seen: dict[str, float] = {}  # {task ID: when it was first seen running}
        self.warnings: list[str] = []
        self.idle: list[str] = []
        self.pending: list[StackService] = []
        self.pulling = False

    def unfinished(self) -> list[str]:
        """
        Return one message for each service that has not converged.

        :raises SwarmError: "refused" if the engine stopped an update or rolled it back
        """
        self.warnings = []
        self.idle = []
        self.pending = []
        services = _services(self._engine, self._stack)
        self.pulling = any(service.pulling for service in services)
        return [message for service in services for message in self._check(service)]

    def _check(self, service: StackService) -> Iterator[str]:
        state = service.update
        node = service.awaited_node()
        if node:
            self.warnings.append(f"service {service.name} waits for {node}, which is in maintenance")
            self.idle.append(f"{service.name} (waits for {node})")
            return
        if service.one_shot:
            self.idle.append(f"{service.name} (ended with exit code 0)")
            return
        if state in STOPPED or (self._deployed and state == "rollback_completed"):
            self.pending.append(service)
            raise SwarmError(
                "refused",
                f"service {service.name}: the engine reports its update as {state}: {service.update_message or '?'}"
                f"{service.error_suffix()}",
            )
        count = {
            "replicated": self._replicated,
            "global": self._global,
            "replicatedjob": self._replicated_job,
            "globaljob": self._global_job,
        }[service.mode]
        running, desired, starting = count(service)
        unfinished = running < desired or state in UPDATING or starting
        if unfinished and (nodes := ", ".join(service.awaited_remote_nodes(self._remote, desired - running))):
            update = ", and its update cannot finish" if state in UPDATING else ""
            self.warnings.append(
                f"service {service.name} runs {running} of {desired} tasks{update} while these remote nodes are "
                f"unavailable: {nodes}; see `rpiomega status` and `docker service ps --no-trunc {service.name}`"
            )
            self.idle.append(f"{service.name} (waits for {nodes})")
        elif unfinished:
            self.pending.append(service)
            cause = service.data_problem() or service.error_suffix()
            if not cause and service.pulling:
                cause = " (pulling the image)"
            elif not cause and state in UPDATING:
                cause = " (update in progress)"
            yield f"{service.name}: {running} of {desired} tasks run{cause}"
        elif service.ended():
            self.idle.append(f"{service.name} (ended with exit code 0)")

    def _replicated(self, service: StackService) -> tuple[int, int, bool]:
        return self._count(service.slots().values(), service), service.replicas, False

    def _global(self, service: StackService) -> tuple[int, int, bool]:
        slots = service.slots()
        desired = [tasks for node, tasks in slots.items() if service.should_run_on(node, tasks)]
        has_tasks = any(service.current(task) for tasks in slots.values() for task in tasks)
        starting = not has_tasks and service.age() < SCHEDULING_GRACE
        if not desired and not starting and not any(self._is_healthy(tasks, service) for tasks in slots.values()):
            meets = f" and meets its constraints ({', '.join(service.constraints)})" if service.constraints else ""
            self.warnings.append(
                f"service {service.name} runs on no node: none is ready and active{meets}; see `docker node ls`"
            )
        return self._count(desired, service), len(desired), starting

    def _replicated_job(self, service: StackService) -> tuple[int, int, bool]:
        total = service.detail.get("TotalCompletions") or 1
        slots = service.slots()
        unhealthy = [tasks for tasks in slots.values() if not self._is_healthy(tasks, service)]
        # Only some of a job's tasks run concurrently, and the engine may have pruned completed tasks.
        healthy = min(total, service.completed + len(slots) - len(unhealthy))
        return (healthy, total, False) if unhealthy or not healthy else (total, total, False)

    def _global_job(self, service: StackService) -> tuple[int, int, bool]:
        slots = [tasks for node, tasks in service.slots().items() if service.node_ready(node)]
        return self._count(slots, service), len(slots), not slots and service.age() < SCHEDULING_GRACE

    def _count(self, slots: Iterable[list[dict[str, Any]]], service: StackService) -> int:
        return len([tasks for tasks in slots if self._is_healthy(tasks, service)])

    def _is_healthy(self, tasks: list[dict[str, Any]], service: StackService) -> bool:
        """Return whether a slot has a stable running task, or its last task completed as expected."""
        live = [task for task in tasks if service.current(task) and task["DesiredState"] in ("running", "complete")]
        if any(self._is_stable(task, tasks, service) for task in live if task["Status"]["State"] == "running"):
            return True
        last = max(tasks, key=_created)
        return service.current(last) and last["Status"]["State"] == "complete" and service.ends(tasks)

    def _is_stable(self, task: dict[str, Any], tasks: list[dict[str, Any]], service: StackService) -> bool:
        """
        Return whether a running task has outlived its failed predecessors, by a factor of two because start times vary.
        """
        watched = time.monotonic() - self._first_seen.setdefault(task["ID"], time.monotonic())
        if self._deployed and watched < MIN_UPTIME:
            return False
        lifetimes = [dockerd.lifetime(other) for other in tasks if service.current(other) and service.failed(other)]
        longest = max([lifetime for lifetime in lifetimes if lifetime < CRASH_LOOP_WINDOW], default=None)
        required = 0 if longest is None else min(CRASH_LOOP_WINDOW, 2 * longest + MIN_UPTIME)
        return max(watched, _seconds_since(task["CreatedAt"])) >= required


class CrashLoop:
    """
    Detects that further waiting is useless.

    Swarm starts all services at once, so a service may fail until its database is up. Failures therefore count only
    while no other service is still starting.
    """

    def __init__(self) -> None:
        self._timer: Timer | None = None
        self._seen: set[str] = set()  # task IDs; the engine keeps only the last few tasks
        self._failures = 0

    def detect(self, pending: list[StackService]) -> bool:
        """Return whether the services that have not converged keep failing. Call this after each check."""
        failed = [
            {task["ID"] for task in service.tasks if service.current(task) and service.failed(task)}
            for service in pending
        ]
        new = set().union(*failed) - self._seen
        self._seen |= new
        if not failed or not all(failed):
            self._timer = None
            return False
        if self._timer is None:
            self._timer = Timer()
            self._failures = 0
            return False
        self._failures += len(new)
        abandoned = any(not any(map(_is_live, service.tasks)) for service in pending)  # by its restart policy
        failing = abandoned or (bool(new) and self._failures >= CRASH_LOOP_FAILURES)
        return failing and self._timer.remaining(CRASH_LOOP_GRACE) <= 0


def restart_stopped(
    engine: Engine, stack: str, lifetime: float, before: float = math.inf, test: bool = False
) -> list[str]:
    """
    Restart the stack's services that have `restart_policy: on-failure` and were stopped. Return their names.

    Most servers exit with code 0 on SIGTERM. After a reboot or an engine restart, Swarm therefore considers the task
    complete and never replaces it (swarmkit, orchestrator/restart: shouldRestart).

    :param lifetime: seconds; a task that exited sooner is considered a one-shot task
    :param before: Unix time; a task that exited later did so by itself, while the caller was watching
    :param test: only return the names
    """
    stopped = [
        service
        for service in _services(engine, stack)
        if service.restarts_on_failure and service.ended(lifetime, before) and not service.one_shot
    ]
    names = sorted(service.name for service in stopped)
    if test:
        return names
    for service in stopped:
        # Derive the counter from the spec that was read, so that concurrent managers cause only one restart.
        count = service.spec["TaskTemplate"].get("ForceUpdate", 0) + 1
        with maintenance.unless_removed():
            engine.update_service(service.id, functools.partial(_forced, count=count))
    return names


def _forced(spec: dict[str, Any], count: int) -> dict[str, Any]:
    return {**spec, "TaskTemplate": {**spec["TaskTemplate"], "ForceUpdate": count}}


def _services(engine: Engine, stack: str) -> list[StackService]:
    label = {"label": f"{STACK_NAME}={stack}"}
    nodes = {node.id: node for node in engine.nodes()}
    tasks = engine.listed("tasks", label)
    return [
        StackService(attrs, [task for task in tasks if task["ServiceID"] == attrs["ID"]], nodes)
        for attrs in engine.listed("services", label, status=True)
    ]


class StackService:
    """A service and its tasks, as returned by the Engine API. `nodes` is {NodeID: Node} for the whole swarm."""

    def __init__(self, attrs: dict[str, Any], tasks: list[dict[str, Any]], nodes: dict[str, SwarmEntry]) -> None:
        spec = attrs["Spec"]
        update = attrs.get("UpdateStatus") or {}
        self.id = attrs["ID"]
        self.spec = spec
        self.name = spec["Name"]
        self._attrs = attrs
        self.tasks = tasks
        self._nodes = nodes
        self.update = update.get("State") or ""
        self.update_message = update.get("Message")
        mode = next(iter(spec.get("Mode") or {"Replicated": {}}))
        self.mode = mode.lower()
        self.detail = (spec.get("Mode") or {}).get(mode) or {}
        self.replicas = dockerd.replicas(spec)
        self.is_job = self.mode.endswith("job")
        self.completed = (attrs.get("ServiceStatus") or {}).get("CompletedTasks") or 0
        self._template = _without(spec["TaskTemplate"], "Runtime")
        self.constraints = (spec["TaskTemplate"].get("Placement") or {}).get("Constraints") or []
        self._restart = spec["TaskTemplate"].get("RestartPolicy") or {}

    def slots(self) -> dict[Any, list[dict[str, Any]]]:
        """Return {slot: tasks}, keyed by NodeID for a global service. For a job, only the last iteration counts."""
        by_slot: dict[Any, list[dict[str, Any]]] = {}
        start = _index((self._attrs.get("JobStatus") or {}).get("JobIteration"))
        for task in self.tasks:
            if self.is_job and _index(task.get("JobIteration")) != start:
                continue
            key = task.get("NodeID") if self.mode.startswith("global") else task.get("Slot") or 0
            by_slot.setdefault(key, []).append(task)
        return by_slot

    def current(self, task: dict[str, Any]) -> bool:
        """
        Return whether a task has the service's current spec, ignoring placement.

        If only the placement changes, the engine keeps a task whose node still fits (swarmkit,
        manager/orchestrator/task.go: IsTaskDirty).
        """
        return _without(task["Spec"], "Runtime", "Placement") == _without(self._template, "Placement")

    def should_run_on(self, node_id: str, tasks: list[dict[str, Any]]) -> bool:
        """Return whether this global service should run on a node, inferred from its tasks there."""
        node = self._nodes.get(node_id)
        if node is None or not self.node_ready(node_id) or node.availability == "drain":
            return False
        if any(map(_is_live, tasks)):
            return True
        if not all(constraints.meets(rule, node.attrs) for rule in self.constraints):
            return False  # its role or labels have changed, for which the engine rejects a running task
        last = max(tasks, key=_created)
        state = last["Status"]["State"]
        # A paused node gets no new tasks.
        same = _without(last["Spec"], "Runtime") == self._template
        return node.availability == "active" and same and (state in FAILED or state == "complete")

    def awaited_node(self) -> str:
        """Return the node in maintenance for which this service waits, by its hostname; "" if it does not wait."""
        in_maintenance = maintenance.node_ids(self._nodes.values())
        node_id = maintenance.awaited_node(self.constraints, in_maintenance)
        return self._nodes[node_id].hostname or node_id if node_id else ""

    def awaited_remote_nodes(self, remote: Collection[str], missing: int) -> list[str]:
        """
        Return the unavailable remote nodes that could run this service, if it cannot converge without them.

        :param remote: the names of the site's remote nodes
        :param missing: the number of desired tasks that are not running
        """
        if not remote or not remote_placement.may_run_remotely(self.spec, remote):
            return []
        if not self._lacks_nodes(missing):
            return []
        named = remote_placement.pinned_node(self.spec, remote)
        eligible = {named} if named else set(remote)
        available = {node.hostname for node in self._nodes.values() if node.ready and node.availability == "active"}
        return sorted(eligible - available)

    def _lacks_nodes(self, missing: int) -> bool:
        """Return whether the `missing` tasks cannot run until another node is available."""
        tasks = [task for task in self.tasks if self.current(task)]
        # The scheduler explains in `Err` why no node is suitable.
        stuck = [
            task
            for task in tasks
            if _is_live(task) and task["Status"]["State"] == "pending" and task["Status"].get("Err")
        ]
        if self.update in UPDATING:
            # The update waits for each new task to run, even if its node has died (swarmkit, updater.go: updateTask).
            starting = [task for task in tasks if task.get("NodeID") and task["Status"]["State"] in STARTING]
            stuck += [task for task in starting if not self.node_ready(task["NodeID"])]
        elif not self.is_job and len(stuck) < missing:
            return False  # other tasks are still starting
        return bool(stuck)

    def node_ready(self, node_id: str) -> bool:
        """Whether a node is in the swarm and ready."""
        node = self._nodes.get(node_id)
        return node is not None and node.ready

    @property
    def pulling(self) -> bool:
        """Whether a ready node prepares a task, which is mostly the pull of its image, and no task has failed yet."""
        tasks = [task for task in self.tasks if self.current(task)]
        if any(task["Status"]["State"] in FAILED for task in tasks):
            return False
        return any(task["Status"]["State"] == "preparing" and self.node_ready(task.get("NodeID", "")) for task in tasks)

    @property
    def may_end(self) -> bool:
        """Whether a task of this service may end with exit code 0."""
        return self.is_job or self._restart.get("Condition") in ("none", "on-failure")

    @property
    def restarts_on_failure(self) -> bool:
        """Whether its tasks are replaced only if they fail."""
        return self._restart.get("Condition") == "on-failure"

    @property
    def one_shot(self) -> bool:
        """Whether the service's task may exit, and is known to exit by itself."""
        return self.may_end and dockerd.ends_at_once(self._attrs, self.tasks)

    def ended(self, lifetime: float = 0, before: float = math.inf) -> bool:
        """
        Return whether a task has exited with code 0 and was not replaced.

        :param lifetime: count only tasks that ran at least this many seconds
        :param before: count only tasks that exited before this Unix time
        """
        last = [max(tasks, key=_created) for tasks in self.slots().values() if self.ends(tasks)]
        done = [task for task in last if self.current(task) and task["Status"]["State"] == "complete"]
        done = [task for task in done if rfc3339.seconds(task["Status"]["Timestamp"]) < before]
        return not self.is_job and any(
            task["DesiredState"] != "remove" and dockerd.lifetime(task) >= lifetime for task in done
        )

    def data_problem(self) -> str:
        """Return a message suffix if the node with the service's data is offline or lacks the data, otherwise ""."""
        for label in service_data.pinned_labels(self.spec):
            nodes = sorted((node for node in self._nodes.values() if label in node.labels), key=lambda node: node.ready)
            if nodes and not (nodes[-1].ready and nodes[-1].labels[label] == service_data.HERE):
                state = "missing there" if nodes[-1].ready else "offline"
                return f": its data is on {nodes[-1].hostname}, and {state} (see `rpiomega status`)"
        return ""

    def ends(self, tasks: list[dict[str, Any]]) -> bool:
        """Return whether the service's tasks may exit, and none of `tasks` is live."""
        return self.may_end and not any(map(_is_live, tasks))

    def failed(self, task: dict[str, Any]) -> bool:
        """Return whether a task exited unexpectedly. A task that was shut down has not failed."""
        state = task["Status"]["State"]
        return state in FAILED or (state == "complete" and not self.may_end)

    def age(self) -> float:
        """Seconds since the service was changed."""
        return _seconds_since(self._attrs.get("UpdatedAt") or self._attrs["CreatedAt"])

    def error_suffix(self) -> str:
        """Return a message suffix with the last task error and a hint; "" if there is no error."""
        tasks = self.tasks if self.update in UPDATE_FAILED else self._unsettled_tasks()
        ended = [task for task in tasks if task["Status"].get("Err") or self.failed(task)]
        if any(map(_is_stopping, self.tasks)):  # in an update, a new task waits for the port of its predecessor
            ended = [task for task in ended if PORT_IN_USE not in task["Status"].get("Err", "")]
        if not ended:
            return ""
        last = max(ended, key=lambda task: task["Status"].get("Timestamp") or "")
        error = " ".join((last["Status"].get("Err") or "").split())
        node = self._nodes.get(last.get("NodeID", ""))
        where = f" on {node.hostname or node.id}" if node else ""
        if not error:
            hint = "correct `command` so that it keeps running, or set `restart_policy: {condition: none}`"
            return f", the last task{where} ended with exit code 0 ({hint})"
        hint = hints.for_task(error, (node.hostname or node.id) if node else "", self.name)
        no_restart = "" if any(map(_is_live, self.tasks)) else ", and no task is restarted"
        return f", last error{where}: {error}{no_restart} ({hint})"

    def _unsettled_tasks(self) -> list[dict[str, Any]]:
        """Return the current tasks, except in slots that have recovered: the engine keeps old errors for months."""
        slots = [tasks for tasks in self.slots().values() if not _is_settled(max(tasks, key=_created))]
        return [task for tasks in slots for task in tasks if self.current(task)]


def _is_settled(task: dict[str, Any]) -> bool:
    running = task["Status"]["State"] == "running" and _is_live(task)
    return running and _seconds_since(task["CreatedAt"]) >= CRASH_LOOP_WINDOW


def _is_live(task: dict[str, Any]) -> bool:
    """Return whether a task's desired state is running, or it is a job's task that has not completed yet."""
    desired = task["DesiredState"]
    return desired in LIVE or (desired == "complete" and task["Status"]["State"] != "complete")


def _is_stopping(task: dict[str, Any]) -> bool:
    return bool(task["Status"]["State"] == "running" and not _is_live(task))


def _without(template: dict[str, Any], *keys: str) -> dict[str, Any]:
    return {key: value for key, value in template.items() if key not in keys}


def _index(version: dict[str, Any] | None) -> int:
    return (version or {}).get("Index") or 0


def _created(task: dict[str, Any]) -> float:
    return rfc3339.seconds(task["CreatedAt"])


def _seconds_since(stamp: str) -> float:
    return time.time() - rfc3339.seconds(stamp)
