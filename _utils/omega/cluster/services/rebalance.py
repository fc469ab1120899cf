"""
Spread the tasks of services evenly over the nodes, which Swarm never does by itself (moby#24103).

One task moves at a time. The service is scaled up by one replica, which the scheduler places on the node with the
fewest of its tasks. Once that task runs, the service is scaled down, and the engine stops a task on the node with the
most (swarmkit, manager/orchestrator/replicated/services.go). No other task is restarted. Meanwhile a service label
holds the original number of replicas, so that the next run can clean up after an interruption.
"""

from __future__ import annotations

import collections
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from omega.cluster.services import scheduler
from omega.cluster.services.view import NodeLoad, ServiceView, SwarmView, read_view
from omega.cluster.swarm import maintenance
from omega.cluster.swarm.api import Engine, SwarmError, describe
from omega.cluster.swarm.tasks import STOPPED, UPDATING
from omega.cluster.swarm.waits import reconnecting, retried
from omega.system import dockerd, job
from omega.system.polling import NotYet, TimedOut, until

if TYPE_CHECKING:
    from omega.cluster.consul.lock import Lock
    from omega.cluster.swarm.record import SwarmStore

REPLICAS_LABEL = "rpiomega.replicas"  # holds the original number of replicas while the service is scaled up
MIN_SKEW = 2  # a task moves if its node has at least this many more of the service's tasks than another node


def plan_rebalance(view: SwarmView, all_services: bool = False) -> tuple[dict[str, int], dict[str, str]]:
    """
    Return ({service: number of tasks to move}, {unbalanced service: why it is not moved}).

    :param all_services: include services that are not start-first, although they briefly run an extra task
    """
    loads = view.loads()
    moves = {}
    skipped = {}
    for service in view.sorted_services():
        before = {node_id: load.tasks[service.id] for node_id, load in loads.items()}
        count = 0
        while count < len(service.desired_tasks) and _simulate_move(service, view, loads):
            count += 1
        if not count:
            continue
        if reason := _exclusion(service, all_services):
            skipped[service.name] = reason
            for node_id, load in loads.items():  # revert the simulated moves
                load.add(service, before[node_id] - load.tasks[service.id])
        else:
            moves[service.name] = count
    return moves, skipped


def _simulate_move(service: ServiceView, view: SwarmView, loads: dict[str, NodeLoad]) -> bool:
    """Move one task of a service in `loads`; return False if the service is balanced."""
    counts = {node_id: load.tasks[service.id] for node_id, load in loads.items()}
    fullest = max(counts, key=lambda node_id: (counts[node_id], node_id))
    target, _ = scheduler.schedule(service, view, loads)
    if not target:
        return False
    if counts[fullest] - counts[target] < MIN_SKEW:
        loads[target].add(service, -1)
        return False
    loads[fullest].add(service, -1)
    return True


def _exclusion(service: ServiceView, all_services: bool) -> str:
    """Return why a service must not be rebalanced; "" if it may be."""
    if service.mode != "replicated" or service.replicas < 2:
        return "it has a single task, or one per node"
    if service.data:
        return f"it has node-local data ({', '.join(map(str, service.data))})"
    if (service.template.get("Placement") or {}).get("Preferences"):
        return "it has a placement preference"
    if service.update in (*UPDATING, *STOPPED):
        return f"its update is in state {service.update}"
    if not service.start_first and not all_services:
        return "its `update_config.order` is not start-first (include it with --all, in Salt: all=True)"
    return ""


class Rebalance:
    """
    Rebalances the services of a swarm.

    :param engine: a manager's engine
    :param all_services: see `plan_rebalance`
    :param timeout: seconds for each task that moves
    """

    def __init__(self, engine: Engine, store: SwarmStore, all_services: bool = False, timeout: float = 600) -> None:
        self.engine = engine
        self.store = store
        self.all_services = all_services
        self.timeout = timeout

    def run(self, test: bool = False) -> dict[str, Any]:
        """Rebalance, or with `test` only plan; return the result of `swarm.rebalance`. Raise SwarmError."""
        local = retried(self.engine.local, self.engine)
        if not local.control or local.leaderless:
            raise SwarmError("not_manager", f"{self.store.node}: {describe(local)}", "run this on a manager")
        if test:
            moves, skipped = plan_rebalance(read_view(self.engine), self.all_services)
            return _result(None if moves else True, moves, skipped, "would move")
        moved: collections.Counter[str] = collections.Counter()
        with maintenance.tasks_lock(self.store) as lock:
            self._clean_up(lock)
            while True:
                view = retried(lambda: read_view(self.engine), self.engine)
                moves, skipped = plan_rebalance(view, self.all_services)
                if not moves:
                    return _result(True, dict(moved), skipped, "moved")
                name = next(iter(moves))
                service = next(service for service in view.services.values() if service.name == name)
                if moved[name] > len(service.desired_tasks):
                    raise SwarmError("refused", f"service {name} stays unbalanced", f"see `docker service ps {name}`")
                job.progress(f"moving a task of {name}")
                with maintenance.unless_removed():
                    self._move_task(lock, service)
                    moved[name] += 1

    def _clean_up(self, lock: Lock) -> None:
        """Scale down the services that an interrupted run has left with an extra replica."""
        for service in self.engine.services():
            if REPLICAS_LABEL in (service["Spec"].get("Labels") or {}):
                lock.check()
                with maintenance.unless_removed():
                    self.engine.update_service(service["ID"], scale_down)

    def _move_task(self, lock: Lock, service: ServiceView) -> None:
        lock.check()
        retried(lambda: self.engine.update_service(service.id, scale_up), self.engine)
        try:
            self._wait(lambda: self._all_running(service.id), f"an extra task of {service.name} to run")
        except TimedOut as timeout:
            raise SwarmError("refused", f"service {service.name} was not rebalanced: {timeout}") from timeout
        finally:
            retried(lambda: self.engine.update_service(service.id, scale_down), self.engine)
        self._wait(lambda: self._scaled_down(service.id), f"the old task of {service.name} to stop")

    def _service(self, service_id: str) -> ServiceView:
        service = read_view(self.engine).services.get(service_id)
        if service is None:
            raise SwarmError("not_found", f"service {service_id} was removed")
        return service

    def _all_running(self, service_id: str) -> bool:
        service = self._service(service_id)
        running = len(service.running_tasks())
        if running < service.replicas:
            raise NotYet(f"{running} of {service.replicas} tasks are running{service.error_suffix()}")
        return True

    def _scaled_down(self, service_id: str) -> bool:
        service = self._service(service_id)
        return len(service.desired_tasks) <= service.replicas

    def _wait(self, probe: Callable[[], bool], description: str) -> None:
        until(reconnecting(probe, self.engine), self.timeout, description)


def scale_up(spec: dict[str, Any]) -> dict[str, Any]:
    """Return a spec with one more replica, and the original number in a label. Idempotent."""
    replicas = dockerd.replicas(spec)
    labels = spec.get("Labels") or {}
    if REPLICAS_LABEL in labels:
        return spec
    return _with_replicas({**spec, "Labels": {**labels, REPLICAS_LABEL: str(replicas)}}, replicas + 1)


def scale_down(spec: dict[str, Any]) -> dict[str, Any]:
    """Revert `scale_up`. A number of replicas that the user has set in the meantime is kept."""
    labels = dict(spec.get("Labels") or {})
    original = labels.pop(REPLICAS_LABEL, "")
    spec = {**spec, "Labels": labels}
    if original.isdigit() and dockerd.replicas(spec) == int(original) + 1:
        return _with_replicas(spec, int(original))
    return spec


def _with_replicas(spec: dict[str, Any], replicas: int) -> dict[str, Any]:
    return {**spec, "Mode": {"Replicated": {"Replicas": replicas}}}


def _result(result: bool | None, moves: dict[str, int], skipped: dict[str, str], verb: str) -> dict[str, Any]:
    tasks = ", ".join(f"{count} of {name}" for name, count in moves.items())
    comment = f"{verb} tasks: {tasks}" if moves else "no tasks to move"
    return {"result": result, "moves": moves, "skipped": skipped, "comment": comment}
