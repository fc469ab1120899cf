"""
Whether the services of a stack run as their specs say, judged by their tasks.

The engine's own count (`docker service ls`) is of no use for a global service: it counts the tasks that are to run at
this moment, which are none while all of them wait to be started again, so it says 0/0 (measured on 20.10).
"""

from __future__ import annotations

import functools
import math
import time
from collections.abc import Iterable, Iterator
from typing import Any

from omega.core import dockerd, rfc3339, service_data
from omega.core.dockerd import STACK_NAME
from omega.swarm import maintenance
from omega.swarm.api import Engine, Node, SwarmError
from omega.swarm.stack import hints

YOUNG = 10  # seconds in which a global service without any task may still get some
SETTLE = 5  # seconds that a task of a new deployment has to run; `docker service create` watches as long
HORIZON = 60  # seconds; a task that failed after a longer life is no sign of a service that fails again and again
UPDATING = ("updating", "rollback_started")
STOPPED = ("paused", "rollback_paused")
LIVE = ("new", "pending", "assigned", "accepted", "preparing", "ready", "starting", "running")
FAILED = ("failed", "rejected")


class Judge:
    """
    :param engine: that of a manager
    :param stack: the stack's name
    :param deployed: True: this run has deployed the stack. Then a rollback is a failure of this deployment, and a task
        counts only after SETTLE seconds

    `remarks`: what the last look found that is no failure, a clause each. `idle`: names of the services that it
    found not running for a good reason.
    """

    def __init__(self, engine: Engine, stack: str, deployed: bool) -> None:
        self._engine, self._stack, self._deployed = engine, stack, deployed
        self._since: dict[str, float] = {}  # task ID: when this object saw it run first
        self.remarks: list[str] = []
        self.idle: list[str] = []

    def unfinished(self) -> list[str]:
        """
        Return one clause for each service that does not run as its spec says.

        :raises SwarmError: "refused" if the engine stopped an update or rolled it back
        """
        self.remarks, self.idle = [], []
        return [clause for service in _services(self._engine, self._stack) for clause in self._judge(service)]

    def _judge(self, service: Service) -> Iterator[str]:
        state = service.update
        node = service.awaited()
        if node:
            self.remarks.append(f"service {service.name} waits for {node}, which is in maintenance")
            self.idle.append(f"{service.name} (waits for {node})")
            return
        if service.one_shot:
            self.idle.append(f"{service.name} (ended with exit code 0)")
            return
        if state in STOPPED or (self._deployed and state == "rollback_completed"):
            raise SwarmError(
                "refused",
                f"service {service.name}: the engine reports its update as {state}: {service.said or '?'}"
                f"{service.why()}",
            )
        count = {
            "replicated": self._replicated,
            "global": self._global,
            "replicatedjob": self._replicated_job,
            "globaljob": self._global_job,
        }[service.mode]
        runs, wanted, starting = count(service)
        if runs < wanted or state in UPDATING or starting:
            yield f"{service.name}: {runs} of {wanted} tasks run{service.stranded() or service.why()}"
        elif service.ended():
            self.idle.append(f"{service.name} (ended with exit code 0)")

    def _replicated(self, service: Service) -> tuple[int, int, bool]:
        return self._count(service.places().values(), service), service.replicas, False

    def _global(self, service: Service) -> tuple[int, int, bool]:
        places = service.places()
        wanted = [tasks for node, tasks in places.items() if service.wants(node, tasks)]
        made = any(service.current(task) for tasks in places.values() for task in tasks)
        starting = not made and service.age() < YOUNG
        if not wanted and not starting and not any(self._fine(tasks, service) for tasks in places.values()):
            meets = f" and meets its constraints ({', '.join(service.constraints)})" if service.constraints else ""
            self.remarks.append(
                f"service {service.name} runs on no node: none is ready and active{meets}; see `docker node ls`"
            )
        return self._count(wanted, service), len(wanted), starting

    def _replicated_job(self, service: Service) -> tuple[int, int, bool]:
        total = service.detail.get("TotalCompletions") or 1
        places = service.places()
        bad = [tasks for tasks in places.values() if not self._fine(tasks, service)]
        # Only some runs of a job go on at the same time, and the engine may have deleted the tasks of those that ended.
        fine = min(total, service.completed + len(places) - len(bad))
        return (fine, total, False) if bad or not fine else (total, total, False)

    def _global_job(self, service: Service) -> tuple[int, int, bool]:
        places = [tasks for node, tasks in service.places().items() if service.answers(node)]
        return self._count(places, service), len(places), not places and service.age() < YOUNG

    def _count(self, places: Iterable[list[dict[str, Any]]], service: Service) -> int:
        return len([tasks for tasks in places if self._fine(tasks, service)])

    def _fine(self, tasks: list[dict[str, Any]], service: Service) -> bool:
        """Return whether one of a place's tasks runs and stays up, or the last one is complete and was to end."""
        live = [task for task in tasks if service.current(task) and task["DesiredState"] in ("running", "complete")]
        if any(self._goes_on(task, tasks, service) for task in live if task["Status"]["State"] == "running"):
            return True
        last = max(tasks, key=_created)
        return service.current(last) and last["Status"]["State"] == "complete" and service.ends(tasks)

    def _goes_on(self, task: dict[str, Any], tasks: list[dict[str, Any]], service: Service) -> bool:
        """
        Return whether a running task is old enough to count as stable: twice the age at which those before it failed,
        because starts differ in length.
        """
        watched = time.monotonic() - self._since.setdefault(task["ID"], time.monotonic())
        if self._deployed and watched < SETTLE and not service.is_job:
            return False
        lives = [dockerd.lifetime(other) for other in tasks if service.current(other) and service.failed(other)]
        longest = max([life for life in lives if life < HORIZON], default=None)
        need = 0 if longest is None else min(HORIZON, 2 * longest + SETTLE)
        return max(watched, _seconds_since(task["CreatedAt"])) >= need


def restart_stopped(
    engine: Engine, stack: str, lifetime: float, before: float = math.inf, test: bool = False
) -> list[str]:
    """
    Start the services of a stack again that have `restart_policy: on-failure` and were stopped; return their names.

    Most servers end with exit code 0 at SIGTERM. So after a reboot or a restart of the engine Swarm takes such a task
    for finished, and never replaces it (swarmkit, orchestrator/restart: shouldRestart).

    :param lifetime: seconds; a task that ended sooner is taken for one that is meant to end
    :param before: seconds since 1970; a task that ended later has ended by itself, while the caller was watching
    :param test: only return the names
    """
    found = [
        one
        for one in _services(engine, stack)
        if one.restarts_on_failure and one.ended(lifetime, before) and not one.one_shot
    ]
    for service in () if test else found:
        # From the count that was read: managers that do this at the same time start it once.
        count = service.spec["TaskTemplate"].get("ForceUpdate", 0) + 1
        with maintenance.unless_removed():
            engine.update_service(service.id, functools.partial(_forced, count=count))
    return sorted(one.name for one in found)


def _forced(spec: dict[str, Any], count: int) -> dict[str, Any]:
    return {**spec, "TaskTemplate": {**spec["TaskTemplate"], "ForceUpdate": count}}


def _services(engine: Engine, stack: str) -> list[Service]:
    label = {"label": f"{STACK_NAME}={stack}"}
    nodes, tasks = {node.id: node for node in engine.nodes()}, engine.listed("tasks", label)
    return [
        Service(attrs, [task for task in tasks if task["ServiceID"] == attrs["ID"]], nodes)
        for attrs in engine.listed("services", label, status=True)
    ]


class Service:
    """A service (decoded, as the engine describes it) with its decoded tasks. nodes: {NodeID: Node} of the swarm."""

    def __init__(self, attrs: dict[str, Any], tasks: list[dict[str, Any]], nodes: dict[str, Node]) -> None:
        spec, update = attrs["Spec"], attrs.get("UpdateStatus") or {}
        self.id, self.spec, self.name = attrs["ID"], spec, spec["Name"]
        self._attrs, self.tasks, self._nodes = attrs, tasks, nodes
        self.update, self.said = update.get("State") or "", update.get("Message")
        mode = next(iter(spec.get("Mode") or {"Replicated": {}}))
        self.mode, self.detail = mode.lower(), (spec.get("Mode") or {}).get(mode) or {}
        self.replicas = dockerd.replicas(spec)
        self.is_job = self.mode.endswith("job")
        self.completed = (attrs.get("ServiceStatus") or {}).get("CompletedTasks") or 0
        self._template = _without(spec["TaskTemplate"], "Runtime")
        self.constraints = (spec["TaskTemplate"].get("Placement") or {}).get("Constraints") or []
        self._restart = spec["TaskTemplate"].get("RestartPolicy") or {}

    def places(self) -> dict[Any, list[dict[str, Any]]]:
        """Return {slot, or NodeID for a global service: its tasks}; for a job only the tasks of its last start."""
        found: dict[Any, list[dict[str, Any]]] = {}
        start = _index((self._attrs.get("JobStatus") or {}).get("JobIteration"))
        for task in self.tasks:
            if self.is_job and _index(task.get("JobIteration")) != start:
                continue
            key = task.get("NodeID") if self.mode.startswith("global") else task.get("Slot") or 0
            found.setdefault(key, []).append(task)
        return found

    def current(self, task: dict[str, Any]) -> bool:
        """
        Whether a task was made of the spec that the service has now. The engine keeps a task whose node still fits if
        only the placement has changed (swarmkit, manager/orchestrator/task.go: IsTaskDirty).
        """
        return _without(task["Spec"], "Runtime", "Placement") == _without(self._template, "Placement")

    def wants(self, node_id: str, tasks: list[dict[str, Any]]) -> bool:
        """Whether this service, which is global, is to run on a node: by what the engine has made of it there."""
        node = self._nodes.get(node_id)
        if node is None or not self.answers(node_id) or node.availability == "drain":
            return False
        if any(map(_is_live, tasks)):
            return True
        last = max(tasks, key=_created)
        state = last["Status"]["State"]
        # A paused node gets no new tasks; where a constraint took the node away the last task was shut down.
        same = _without(last["Spec"], "Runtime") == self._template
        return node.availability == "active" and same and (state in FAILED or state == "complete")

    def awaited(self) -> str:
        """Return the node in maintenance for which this service waits, by its hostname; "" if it does not wait."""
        resting = maintenance.resting(self._nodes.values())
        found = maintenance.awaited(self.constraints, resting)
        return self._nodes[found].hostname or found if found else ""

    def answers(self, node_id: str) -> bool:
        """Whether a node is in the swarm and ready."""
        node = self._nodes.get(node_id)
        return node is not None and node.ready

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
        """Whether its task may end, and is known to do so by itself."""
        return self.may_end and dockerd.ends_at_once(self._attrs, self.tasks)

    def ended(self, lifetime: float = 0, before: float = math.inf) -> bool:
        """
        Whether a task has ended with exit code 0, and none has its place.

        :param lifetime: after at least so many seconds
        :param before: before this time, in seconds since 1970
        """
        last = [max(tasks, key=_created) for tasks in self.places().values() if self.ends(tasks)]
        done = [task for task in last if self.current(task) and task["Status"]["State"] == "complete"]
        done = [task for task in done if rfc3339.seconds(task["Status"]["Timestamp"]) < before]
        return not self.is_job and any(
            task["DesiredState"] != "remove" and dockerd.lifetime(task) >= lifetime for task in done
        )

    def stranded(self) -> str:
        """Return why the node of this service's data runs no task of it, as a clause to append; "" if it could."""
        for label in service_data.pinned_labels(self.spec):
            nodes = sorted((node for node in self._nodes.values() if label in node.labels), key=lambda one: one.ready)
            if nodes and not (nodes[-1].ready and nodes[-1].labels[label] == service_data.HERE):
                state = "missing there" if nodes[-1].ready else "offline"
                return f": its data is on {nodes[-1].hostname}, and {state} (see `rpiomega status`)"
        return ""

    def ends(self, tasks: list[dict[str, Any]]) -> bool:
        """Whether a task of this service may end, and no other was made in its place."""
        return self.may_end and not any(map(_is_live, tasks))

    def failed(self, task: dict[str, Any]) -> bool:
        """Whether a task ended and should not have. One that was shut down was asked to."""
        state = task["Status"]["State"]
        return state in FAILED or (state == "complete" and not self.may_end)

    def age(self) -> float:
        """Seconds since the service was changed."""
        return _seconds_since(self._attrs.get("UpdatedAt") or self._attrs["CreatedAt"])

    def why(self) -> str:
        """The last error of the service's tasks with the next step, as a clause to append."""
        ended = [task for task in self.tasks if task["Status"].get("Err") or self.failed(task)]
        now = [task for task in ended if self.current(task)] or ended
        if not now:
            return ""
        last = max(now, key=lambda task: task["Status"].get("Timestamp") or "")
        error = " ".join((last["Status"].get("Err") or "").split())
        node = self._nodes.get(last.get("NodeID", ""))
        where = f" on {node.hostname or node.id}" if node else ""
        if not error:
            step = "correct `command` so that it goes on, or set `restart_policy: {condition: none}`"
            return f", the last task{where} ended with exit code 0 ({step})"
        hint = hints.of_task(error, (node.hostname or node.id) if node else "", self.name)
        gone = "" if any(map(_is_live, self.tasks)) else ", and none is started again"
        return f", last error{where}: {error}{gone} ({hint})"


def _is_live(task: dict[str, Any]) -> bool:
    """Whether the managers want a task to run, or have yet to see that it ended."""
    wanted = task["DesiredState"]
    return wanted in LIVE or (wanted == "complete" and task["Status"]["State"] != "complete")


def _without(template: dict[str, Any], *keys: str) -> dict[str, Any]:
    return {key: value for key, value in template.items() if key not in keys}


def _index(version: dict[str, Any] | None) -> int:
    return (version or {}).get("Index") or 0


def _created(task: dict[str, Any]) -> float:
    return rfc3339.seconds(task["CreatedAt"])


def _seconds_since(stamp: str) -> float:
    return time.time() - rfc3339.seconds(stamp)
