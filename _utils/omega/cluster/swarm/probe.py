"""Verify that a node runs tasks, with a one-off job."""

from __future__ import annotations

import time
from typing import Any

from omega.board.site import nodes as site_nodes
from omega.cluster.swarm import maintenance
from omega.cluster.swarm.api import Engine, SwarmEntry, SwarmError
from omega.cluster.swarm.nodes import labels
from omega.cluster.swarm.nodes.run import Reconciler
from omega.cluster.swarm.record import SwarmStore
from omega.cluster.swarm.waits import reconnecting, retried
from omega.system import dockerd, remote_placement
from omega.system.polling import NotYet, until

ACTIVATION_TIMEOUT = 60.0  # seconds for a node that has joined to become ready and active
MAX_ERROR = 500  # characters; the node reports the error


def probe_node(
    engine: Engine, store: SwarmStore, site: dict[str, Any], name: str, image: str, timeout: float
) -> dict[str, Any]:
    """
    Reconcile the node list, then run `consul version` as a task on a node.

    :param image: the Consul image, which every node has; an engine that cannot pull an image uses its local copy
    :param timeout: seconds for the task to complete
    :return: {"task": its ID, or "" if the site file pauses or drains the node; "seconds": the duration of this call}
    :raises SwarmError: "not_found" if the site has no such node; "refused" if the node is not active, or the task fails
    """
    started = time.monotonic()
    entry = site_nodes.nodes(site).get(name)
    if entry is None:
        raise SwarmError("not_found", f"{name} is not in the site file, or is not connected", "see `rpiomega status`")
    if entry.get("availability") in (labels.PAUSE, labels.DRAIN):
        _reconcile(engine, store, site)
        task = ""
    else:
        node = _wait_until_active(engine, store, site, name, min(timeout, ACTIVATION_TIMEOUT))
        task = _run_job(engine, node, image, timeout)
    return {"task": task, "seconds": round(time.monotonic() - started, 1)}


def _reconcile(engine: Engine, store: SwarmStore, site: dict[str, Any]) -> list[str]:
    """Reconcile the node list, and return the warnings."""
    run = Reconciler(engine, store, site, gather=0)
    result, comment = run.run()
    if not result:
        raise SwarmError("refused", comment)
    return run.warnings


def _wait_until_active(
    engine: Engine, store: SwarmStore, site: dict[str, Any], name: str, timeout: float
) -> SwarmEntry:
    def active() -> SwarmEntry:
        warnings = _reconcile(engine, store, site)
        node = maintenance.find(engine, store.snapshot().published, name)
        if node is None or not node.ready:
            raise NotYet(f"the swarm does not list it as ready (see `rpiomega doctor {name}`)")
        if node.availability != labels.ACTIVE:
            activate = f"on a manager, run `docker node update --availability active {node.id}`"
            raise NotYet("; ".join([f"its availability is {node.availability}", *(warnings or [activate])]))
        return node

    failure = SwarmError("refused", f"{name} does not accept tasks")
    return until(active, timeout, f"{name} to accept tasks", pause=2, failure=failure)


def _run_job(engine: Engine, node: SwarmEntry, image: str, timeout: float) -> str:
    """Run the job on a node, remove it, and return the ID of its task."""
    service = f"rpiomega-probe-{node.id}"
    spec = {
        "Name": service,
        "Labels": {remote_placement.LABEL: remote_placement.ALLOW},
        "Mode": {"ReplicatedJob": {}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": image, "Command": ["consul", "version"]},
            "Placement": {"Constraints": [remote_placement.ON_MEMBERS, f"node.id=={node.id}"]},
            "RestartPolicy": {"Condition": "none"},
        },
    }

    def remove() -> None:
        with maintenance.unless_removed():
            retried(lambda: engine.remove("services", service), engine)

    def completed() -> str:
        for task in engine.listed("tasks", {"service": service}):
            status = task["Status"]
            if status["State"] == "complete":
                return task["ID"]
            state = f"{status['State']} ({(status.get('Err') or status.get('Message') or '')[:MAX_ERROR]})"
            if dockerd.task_is_over(task):
                raise SwarmError("refused", f"the test task on {node.hostname} ended as {state}", hint)
            raise NotYet(state)
        raise NotYet("not scheduled")

    hint = f"run `rpiomega doctor {node.hostname}`"
    failure = SwarmError("refused", f"the test task on {node.hostname} did not complete in {timeout:g} s", hint)
    remove()  # left by an interrupted call
    try:
        engine.create_service(spec)
        return until(reconnecting(completed, engine), timeout, f"a task on {node.hostname}", failure=failure)
    finally:
        remove()
