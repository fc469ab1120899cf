"""
The manager's part of `rpiomega volume move`: stop the services for the final copy, then start them on the target node.

The workstation copies the data. This job holds the locks for the whole move, reports its stage as progress events, and
waits for the workstation's signals ``stop`` and ``start``. If the workstation disconnects or its heartbeat stops, the
services return to the source node. If this job dies, the managers' schedule restarts them (`restart_abandoned`).
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Collection, Iterable, Mapping
from typing import Any, cast

from omega.consul import lock as consul_lock
from omega.core import job
from omega.core.dockerd import STACK_NAME, task_is_over
from omega.core.polling import NotYet, TimedOut, until
from omega.services.view import read_view
from omega.services.volume import markers as move_markers
from omega.services.volume.markers import READY, MoveMarker
from omega.services.volume.plan import MovePlan, ServiceMove, mount_sources, plan_move
from omega.services.volume.restart import LOCK_PREFIX, restart_services
from omega.swarm import maintenance
from omega.swarm.api import Change, Engine, Node, SwarmError
from omega.swarm.record import PREFIX, Membership, Store
from omega.swarm.waits import reconnecting, retried

HEARTBEAT_TIMEOUT = 90.0  # seconds; sshd may take hours to notice that the workstation has lost power
SIGNAL_INTERVAL = 0.1  # seconds between two checks for a signal
STOP_TIMEOUT = 240.0  # seconds until the last task has stopped
START_TIMEOUT = 300.0  # seconds until all tasks run on the target node
MAX_REJECTED = 3  # tasks that the target node rejects, for example for a missing image, until the start has failed
# A task in one of these states has never run its container.
UNSTARTED_STATES = ("new", "allocated", "pending", "assigned", "accepted", "preparing", "ready", "rejected", "orphaned")


class Disconnected(Exception):
    """The workstation has disconnected, or has stopped sending heartbeats."""


class Workstation:
    """The caller of this job. `rpiomega.actions.volume.manager_job` is the other side."""

    def __init__(self) -> None:
        self._heartbeat: int | None = None
        self._seen_at = time.monotonic()

    def report(self, stage: str, **values: Any) -> None:
        """Report the move's stage, with the job ID to which the workstation sends its signals."""
        job.progress(stage, job=job.job_id(), **values)

    def check(self) -> None:
        """Raise Disconnected if the workstation is gone."""
        # Compare the timestamps instead of their age: a board's clock can jump.
        heartbeat = job.signal_time("heartbeat")
        if heartbeat != self._heartbeat:
            self._heartbeat = heartbeat
            self._seen_at = time.monotonic()
        if job.disconnected() or time.monotonic() - self._seen_at > HEARTBEAT_TIMEOUT:
            raise Disconnected

    def wait_for(self, signal: str, timeout: float = math.inf) -> bool:
        """Return whether a signal has arrived within `timeout` seconds. Raise Disconnected."""
        deadline = time.monotonic() + timeout
        while job.signal_time(signal) is None:
            self.check()
            if time.monotonic() > deadline:
                return False
            time.sleep(SIGNAL_INTERVAL)
        return True

    def wait_until_disconnected(self) -> None:
        """Return when the workstation is gone."""
        with contextlib.suppress(Disconnected):
            while True:
                self.check()
                time.sleep(SIGNAL_INTERVAL)


class VolumeMove:
    """
    Moves the services that use a set of volumes.

    :param engine: a manager's engine
    :param source: name of the node that has the volumes
    :param target: name of the node that receives them
    :param stacks: the names of the stacks that the states deploy
    :raises SwarmError: "not_found" if the swarm has no such node
    """

    def __init__(
        self, engine: Engine, store: Store, volumes: Iterable[str], source: str, target: str, stacks: Collection[str]
    ) -> None:
        self.engine = engine
        self.store = store
        self.stacks = stacks
        self.volumes = tuple(sorted(volumes))
        published = store.snapshot().published
        self.source, self.target = self._find_node(published, source), self._find_node(published, target)

    def plan(self) -> MovePlan:
        """Return the plan for the current state of the swarm."""
        view = retried(lambda: read_view(self.engine), self.engine)
        return plan_move(view, self.volumes, self.source, self.target, self.stacks)

    def run(self, workstation: Workstation, pause: float) -> None:
        """
        Run the move in step with the workstation, and return when the workstation is gone.

        The stages: ``locking``, ``planned`` (with ``plan``), ``stopping``, ``stopped``, then either ``started`` (with
        ``late``, the result of `_start`) or ``rolling_back`` and ``rolled_back``.

        :param pause: maximum seconds between the stage ``stopped`` and the signal ``start``
        :raises SwarmError, ConsulError: the services are running again, or the managers' schedule will restart them
        """
        workstation.report("locking")
        with contextlib.ExitStack() as stack, contextlib.suppress(Disconnected):
            locks = [stack.enter_context(self._lock(LOCK_PREFIX + name)) for name in self.volumes]
            restart_services(self.engine, self.volumes)  # clean up after an interrupted move
            # An apply must not deploy these stacks during the copy.
            stacks = {(service["Spec"].get("Labels") or {}).get(STACK_NAME, "") for service in self._services()}
            locks += [stack.enter_context(self._lock(f"{PREFIX}stacks/{name}")) for name in sorted(stacks) if name]
            workstation.report("planned", plan=self.plan().to_json())
            workstation.wait_for("stop")
            for lock in locks:
                lock.check()
            with maintenance.tasks_lock(self.store):
                self._switch_over(workstation, cast(int, locks[0].fence), pause)
            workstation.wait_until_disconnected()  # keep the locks while it retires the source volumes

    def _switch_over(self, workstation: Workstation, fence: int, pause: float) -> None:
        """Stop the services, wait for the final copy, and start them on the target node. Roll back on any error."""
        plan = self.plan()
        if plan.refused:
            raise SwarmError("refused", "; ".join(f"service {name}: {reason}" for name, reason in plan.refused.items()))
        deadline = time.time() + pause + STOP_TIMEOUT
        markers = {
            move.id: MoveMarker(
                self.volumes,
                fence,
                move.replicas,
                deadline,
                move.source_constraints,
                move.target_constraints,
                source=self.source.id,
                target=self.target.id,
            )
            for move in plan.moves
        }
        try:
            workstation.report("stopping")
            self._stop(markers, workstation)
            workstation.report("stopped")
            if not workstation.wait_for("start", pause):
                raise SwarmError("refused", f"the final copy took longer than {pause:g} s", "increase --pause")
            late = self._start(plan.moves, markers)
        except BaseException:
            workstation.report("rolling_back")
            restart_services(self.engine, self.volumes)
            workstation.report("rolled_back")
            raise
        workstation.report("started", late=late)

    def _stop(self, markers: Mapping[str, MoveMarker], workstation: Workstation | None = None) -> None:
        """Scale the services to 0, and wait until their tasks have stopped."""
        for service_id, marker in markers.items():
            self._update(service_id, move_markers.stop(marker))

        def stopped() -> bool:
            if workstation:
                workstation.check()
            tasks = [task for service_id in markers for task in self.engine.listed("tasks", {"service": service_id})]
            running = [task for task in tasks if not task_is_over(task)]
            if running:
                raise NotYet(f"{len(running)} tasks are still running")
            return True

        until(reconnecting(stopped, self.engine), STOP_TIMEOUT, "the services to stop", failure=_refused)

    def _start(self, moves: Iterable[ServiceMove], markers: Mapping[str, MoveMarker]) -> str:
        """
        Start the services on the target node; return what is not running there yet, or "".

        :raises SwarmError: no task could start there, for example for a missing image. The target's volumes are
            unmodified, and the services are marked to return to the source node
        """
        if not self._commit(markers) and markers:
            raise SwarmError("refused", "another manager has restarted the services on the source node")
        service_ids = [move.id for move in moves]
        try:
            probe = reconnecting(lambda: self._all_running(service_ids), self.engine)
            until(probe, START_TIMEOUT, "the services to run", failure=_refused)
        except SwarmError as error:
            # Once a task has run on the target, that node has the newest data, and a rollback would lose it.
            if not self._has_started(service_ids):
                self._stop(markers)
                if not self._has_started(service_ids):
                    raise
                self._commit(markers)
            return str(error)
        return ""

    def _commit(self, markers: Mapping[str, MoveMarker]) -> bool:
        """Set all markers to READY, then restart the services; return whether they start on the target node."""
        for service_id, marker in markers.items():
            self._update(service_id, move_markers.set_state(marker, READY))
        return restart_services(self.engine, self.volumes)

    def _all_running(self, service_ids: Iterable[str]) -> bool:
        services = read_view(self.engine).services
        for service in (services[service_id] for service_id in service_ids if service_id in services):
            running = [task for task in service.running_tasks() if task["NodeID"] == self.target.id]
            if len(running) >= service.replicas:
                continue
            problem = f"service {service.name} is not running on {self.target.hostname}{service.error_suffix()}"
            if self._target_task_states(service.id).count("rejected") >= MAX_REJECTED:
                raise SwarmError("refused", problem)
            raise NotYet(problem)
        return True

    def _has_started(self, service_ids: Iterable[str]) -> bool:
        """Return whether a task may have written to a volume on the target node."""
        states = [state for service_id in service_ids for state in self._target_task_states(service_id)]
        return any(state not in UNSTARTED_STATES for state in states)

    def _target_task_states(self, service_id: str) -> list[str]:
        tasks = self.engine.listed("tasks", {"service": service_id, "node": self.target.id})
        return [task["Status"]["State"] for task in tasks]

    def _services(self) -> list[dict[str, Any]]:
        """Return the services that mount any of the volumes."""
        volumes = set(self.volumes)
        return [item for item in self.engine.services() if volumes & set(mount_sources(item["Spec"]["TaskTemplate"]))]

    def _find_node(self, published: dict[str, Membership], name: str) -> Node:
        node = retried(lambda: maintenance.find(self.engine, published, name), self.engine)
        if node is None:
            raise SwarmError("not_found", f"the swarm has no node {name}", "`rpiomega status` lists the nodes")
        return node

    def _lock(self, key: str) -> contextlib.AbstractContextManager[consul_lock.Lock]:
        return consul_lock.hold(self.store.client, key, self.store.node)

    def _update(self, service_id: str, change: Change) -> None:
        retried(lambda: self.engine.update_service(service_id, change), self.engine)


def _refused(timeout: TimedOut) -> SwarmError:
    return SwarmError("refused", timeout.message)
