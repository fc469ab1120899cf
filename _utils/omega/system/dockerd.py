"""Names of the Docker Engine API, and functions that interpret its responses. Standard library only."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Mapping
from typing import Any

from omega.system import files, layout, rfc3339

SOCKET = "/run/docker.sock"
PID_FILE = "/run/docker.pid"
# A manager looks up an unknown volume in the swarm. With a leader older than Docker 23, the error contains this text.
NO_VOLUME = "ListVolumes"
SERVICE_NAME = "com.docker.swarm.service.name"  # the engine's label of a service's container
STACK_NAME = "com.docker.stack.namespace"  # the label of everything that `docker stack deploy` creates
ONE_SHOT = 5.0  # seconds; a task that exits with code 0 sooner is considered a one-shot task
CRASH_LOOP_FAILURES = 3
CRASH_LOOP_LIFETIME = 600.0  # seconds; the failure of an older task, as at a power cut, is not part of a crash loop
# Task states, from swarmkit's api/types.proto.
_UNASSIGNED = ("new", "pending")
_FAILED = ("failed", "rejected")
_TERMINAL = ("complete", "shutdown", "failed", "rejected", "remove", "orphaned")


def is_running() -> bool:
    """Return whether dockerd has a process. A connection to its socket would start one that was stopped on purpose."""
    pid = (files.read(PID_FILE) or "").strip()
    return bool(pid) and os.path.isdir(f"/proc/{pid}")


def data_root(config: str | None) -> str:
    """Return the engine's data directory from the text of daemon.json, which may be missing or damaged."""
    try:
        return str(json.loads(config or "{}").get("data-root") or layout.DEFAULT_DOCKER_ROOT)
    except (ValueError, AttributeError):
        return layout.DEFAULT_DOCKER_ROOT


def swarm_state(swarm: dict[str, Any]) -> str:
    """
    Return a node's swarm state: inactive, pending, active, error or locked.

    After a brief loss of quorum the engine restarts its swarm node. It then reports "error" without a message until the
    engine restarts, although the node works (moby daemon/cluster/noderunner.go, `State`). That case counts as "active".

    :param swarm: `Swarm` of the engine's /info
    """
    state = swarm.get("LocalNodeState") or "inactive"
    # While the swarm node is down there is no NodeID.
    is_running = state == "error" and not swarm.get("Error") and swarm.get("NodeID")
    return "active" if is_running else state


def replicas(spec: Mapping[str, Any]) -> int:
    """Return the number of replicas in a service spec; 1 if it is not set."""
    count = ((spec.get("Mode") or {}).get("Replicated") or {}).get("Replicas")
    return 1 if count is None else int(count)


def task_is_over(task: Mapping[str, Any]) -> bool:
    """
    Return whether a task has no running container, and will never have one.

    A task that is shut down before the scheduler has assigned it stays "pending" forever, because no agent reports on
    it (swarmkit, manager/orchestrator/taskreaper: taskWillNeverRun).
    """
    state = (task.get("Status") or {}).get("State")
    return state in _TERMINAL or (state in _UNASSIGNED and task["DesiredState"] in ("shutdown", "remove"))


def lifetime(task: Mapping[str, Any]) -> float:
    """Return the seconds between a task's creation and its last state change."""
    return rfc3339.seconds(task["Status"]["Timestamp"]) - rfc3339.seconds(task["CreatedAt"])


def ends_at_once(service: Mapping[str, Any], tasks: Iterable[Mapping[str, Any]]) -> bool:
    """
    Return whether a service's update was paused because its task exited with code 0 right after starting.

    Swarm names that task in the update's message (swarmkit, orchestrator/update/updater.go). Unlike `lifetime`, this
    does not depend on how long a slow node takes to pull the image and start the container.
    """
    message = (service.get("UpdateStatus") or {}).get("Message") or ""
    return "paused" in message and any(
        task["Status"]["State"] == "complete" and task["ID"] in message for task in tasks
    )


def tasks_of(service: Mapping[str, Any], tasks: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the tasks that belong to a service, oldest first."""
    return sorted((task for task in tasks if task["ServiceID"] == service["ID"]), key=lambda task: task["CreatedAt"])


def running_tasks(tasks: Iterable[dict[str, Any]], nodes: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return the tasks that run on nodes that are not down. The engine's own count includes those of a dead node."""
    down = {node["ID"] for node in nodes if node["Status"]["State"] == "down"}
    running = [task for task in tasks if task["Status"]["State"] == task["DesiredState"] == "running"]
    return [task for task in running if task["NodeID"] not in down]


def is_crash_looping(tasks: list[dict[str, Any]], now: float) -> bool:
    """
    Return whether a service's newest task in some slot is likely to fail like its predecessors.

    That is the case if the previous CRASH_LOOP_FAILURES tasks had the same spec and failed, until the newest task has
    lived twice as long as any of them.

    :param tasks: the result of `tasks_of`
    :param now: Unix time
    """
    slots: dict[object, list[dict[str, Any]]] = {}
    for task in tasks:
        slots.setdefault(task.get("Slot") or task.get("NodeID"), []).append(task)
    for *previous, newest in slots.values():
        lifetimes = [
            lifetime(task)
            for task in previous[-CRASH_LOOP_FAILURES:]
            if task["Status"]["State"] == "failed" and task.get("Spec") == newest.get("Spec")
        ]
        is_loop = len(lifetimes) == CRASH_LOOP_FAILURES and max(lifetimes) < CRASH_LOOP_LIFETIME
        if is_loop and now - rfc3339.seconds(newest["CreatedAt"]) < 2 * max(lifetimes):
            return True
    return False


def desired_tasks(service: Mapping[str, Any], tasks: list[dict[str, Any]]) -> int:
    """
    Return how many tasks of a service should run, not counting jobs and one-shot tasks that have completed.

    :param service: an entry of /services?status=true
    :param tasks: the result of `tasks_of`
    """
    spec = service["Spec"]
    condition = (spec["TaskTemplate"].get("RestartPolicy") or {}).get("Condition")
    if any("Job" in mode for mode in spec["Mode"]) or condition == "on-failure" and ends_at_once(service, tasks):
        return 0
    last = {task.get("Slot") or task.get("NodeID"): task for task in tasks}.values()
    complete = [task for task in last if task["Status"]["State"] == "complete"]
    ended = sum(condition == "none" or condition == "on-failure" and lifetime(task) < ONE_SHOT for task in complete)
    # The engine counts no task of a global service while all of them wait to be started again.
    failing = "Global" in spec["Mode"] and any(task["Status"]["State"] in _FAILED for task in tasks[-1:])
    return max(int((service.get("ServiceStatus") or {}).get("DesiredTasks", 0)) - ended, int(failing))


def autolocked(root_dir: str) -> bool | None:
    """
    Return whether a node's swarm key is encrypted, which means that autolock is on; None if it cannot be read.

    The PEM label shows the encryption (measured on 20.10).

    :param root_dir: the engine's data directory
    """
    try:
        with open(os.path.join(root_dir, "swarm", "certificates", "swarm-node.key"), encoding="ascii") as file:
            label = file.readline().strip()
    except (OSError, ValueError):
        return None
    return "ENCRYPTED" in label if label.startswith("-----BEGIN ") else None
