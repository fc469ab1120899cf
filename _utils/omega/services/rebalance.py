"""
Spread the tasks of services over the nodes again: the swarm never does that (moby#24103).

One task moves at a time: the service gets one replica more, which the scheduler puts on the node with the fewest of its
tasks, and once that runs one less, which the engine takes from the node with the most (swarmkit,
manager/orchestrator/replicated/services.go). No other task is restarted. Meanwhile a label of the service has the
owner's number of replicas, so that the next run can undo what an interrupted one has left.
"""

from __future__ import annotations

import collections
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from omega.core import dockerd
from omega.core.polling import NotYet, TimedOut, until
from omega.docker import marks
from omega.services import places
from omega.services import view as views
from omega.services.view import Load, Service, View
from omega.swarm import maintenance
from omega.swarm.api import Engine, SwarmError, describe
from omega.swarm.stack.tasks import STOPPED, UPDATING
from omega.swarm.waits import reconnecting, retried

if TYPE_CHECKING:
    from omega.consul.lock import Lock
    from omega.swarm.record import Store

REPLICAS = marks.SPREAD  # label of a service: the replicas it has from its owner, while it has one more from us
SKEW = 2  # tasks that the fullest node has more than the emptiest before one moves


def next_move(service: Service, view: View, loads: dict[str, Load]) -> tuple[str, str] | None:
    """Return the NodeIDs (from, to) of the next task that moves, None if the service is spread; changes `loads`."""
    counts = {node_id: load.tasks[service.id] for node_id, load in loads.items()}
    fullest = max(counts, key=lambda one: (counts[one], one))
    to, _ = places.place(service, view, loads)
    if not to:
        return None
    if counts[fullest] - counts[to] < SKEW:
        loads[to].take(service, -1)
        return None
    loads[fullest].take(service, -1)
    return fullest, to


def kept(service: Service, every: bool) -> str:
    """Return why a service is left as it is, however it is spread; "" if it may be spread."""
    if service.mode != "replicated" or service.replicas < 2:
        return "it has one task, or one on each node"
    if service.data:
        return f"its data ({', '.join(map(str, service.data))}) does not move"
    if (service.spec["TaskTemplate"].get("Placement") or {}).get("Preferences"):
        return "its placement preference says how it is spread"
    if service.update in (*UPDATING, *STOPPED):
        return f"the engine reports its update as {service.update}"
    if not service.start_first and not every:
        return "its `update_config.order` is not start-first (`all=True` moves it too)"
    return ""


def plan(view: View, every: bool = False) -> tuple[dict[str, int], dict[str, str]]:
    """
    Return ({name: how many tasks move}, {name: why it stays though it is not spread}) of the services.

    :param every: also services without start-first, whose tasks run twice for a moment then
    """
    loads, moves, stays = view.loads(), {}, {}
    for service in sorted(view.services.values(), key=lambda one: one.name):
        before = {node_id: collections.Counter(load.tasks) for node_id, load in loads.items()}
        count = 0
        while count < len(service.wanted) and next_move(service, view, loads):
            count += 1
        why = kept(service, every)
        if count and not why:
            moves[service.name] = count
        elif count:
            stays[service.name] = why
            loads = _as(view, before, loads)
    return moves, stays


def _as(view: View, before: dict[str, collections.Counter[str]], loads: dict[str, Load]) -> dict[str, Load]:
    """Return the loads with the tasks as they were `before`."""
    for node_id, load in loads.items():
        for service_id, count in before[node_id].items():
            load.take(view.services[service_id], count - load.tasks[service_id])
    return loads


class Rebalance:
    """
    One run.

    :param engine: of a manager
    :param every: as of `plan`
    :param timeout: seconds for each task that moves
    """

    def __init__(self, engine: Engine, store: Store, every: bool = False, timeout: float = 600) -> None:
        self.engine, self.store, self.every = engine, store, every
        self.timeout = timeout
        self._end = time.monotonic() + timeout

    def run(self, test: bool = False) -> dict[str, Any]:
        """Return {"result", "moves": {service: tasks moved}, "stays": {service: why}, "comment"}."""
        local = retried(self.engine.local, self.engine)
        if not local.control or local.leaderless:
            raise SwarmError("not_manager", f"{self.store.node}: {describe(local)}; ask a manager")
        if test:
            moves, stays = plan(views.look(self.engine), self.every)
            return _result(None if moves else True, moves, stays, "would move")
        done: collections.Counter[str] = collections.Counter()
        with maintenance.tasks_lock(self.store) as lock:
            self._finish(lock)
            while True:
                view = retried(lambda: views.look(self.engine), self.engine)
                moves, stays = plan(view, self.every)
                if not moves:
                    return _result(True, dict(done), stays, "moved")
                name = next(iter(moves))
                service = next(one for one in view.services.values() if one.name == name)
                if done[name] > len(service.wanted):
                    raise SwarmError("refused", f"service {name} does not get spread: `docker service ps {name}`")
                with maintenance.unless_removed():
                    self._move_one(lock, service)
                    done[name] += 1

    def _finish(self, lock: Lock) -> None:
        """Set the owner's number of replicas for services that an interrupted run has left with one more."""
        for service in self.engine.services():
            if REPLICAS in (service["Spec"].get("Labels") or {}):
                lock.check()
                with maintenance.unless_removed():
                    self.engine.update_service(service["ID"], fewer)

    def _move_one(self, lock: Lock, service: Service) -> None:
        lock.check()
        self._end = time.monotonic() + self.timeout
        retried(lambda: self.engine.update_service(service.id, more), self.engine)
        try:
            self._until(lambda: self._runs(service.id), f"one more task of {service.name} to run")
        except TimedOut as late:
            raise SwarmError("refused", f"service {service.name} stays as it was: {late}") from late
        finally:
            retried(lambda: self.engine.update_service(service.id, fewer), self.engine)
        self._until(lambda: self._settled(service.id), f"the old task of {service.name} to end")

    def _service(self, service_id: str) -> Service:
        found = views.look(self.engine).services.get(service_id)
        if found is None:
            raise SwarmError("not_found", f"service {service_id} was removed")
        return found

    def _runs(self, service_id: str) -> bool:
        service = self._service(service_id)
        if len(service.running()) < service.replicas:
            raise NotYet(f"{len(service.running())} of {service.replicas} run{service.why()}")
        return True

    def _settled(self, service_id: str) -> bool:
        service = self._service(service_id)
        return len(service.wanted) <= service.replicas

    def _until(self, look: Callable[[], bool], what: str) -> None:
        until(reconnecting(look, self.engine), max(0.0, self._end - time.monotonic()), what)


def more(spec: dict[str, Any]) -> dict[str, Any]:
    """Return a service's spec with one replica more, and the former number as a label; with that label, unchanged."""
    own, labels = dockerd.replicas(spec), spec.get("Labels") or {}
    return spec if REPLICAS in labels else _scaled({**spec, "Labels": {**labels, REPLICAS: str(own)}}, own + 1)


def fewer(spec: dict[str, Any]) -> dict[str, Any]:
    """Return the spec as it was before `more`; a number that its owner has set meanwhile stays."""
    labels = dict(spec.get("Labels") or {})
    own, now = labels.pop(REPLICAS, ""), dockerd.replicas(spec)
    taken = own.isdigit() and now == int(own) + 1
    return _scaled({**spec, "Labels": labels}, int(own)) if taken else {**spec, "Labels": labels}


def _scaled(spec: dict[str, Any], replicas: int) -> dict[str, Any]:
    return {**spec, "Mode": {"Replicated": {"Replicas": replicas}}}


def _result(result: bool | None, moves: dict[str, int], stays: dict[str, str], verb: str) -> dict[str, Any]:
    listed = ", ".join(f"{count} of {name}" for name, count in moves.items())
    comment = f"{verb} tasks: {listed}" if moves else "all services are spread"
    return {"result": result, "moves": moves, "stays": stays, "comment": comment}
