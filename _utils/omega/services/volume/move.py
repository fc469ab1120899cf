"""
Stops the services that use some volumes while these are copied; starts them on the new node, or again on the old one.

The copying is `rpiomega volume move` on the workstation, which gives the orders: "stop", then "start" or "back". If it
gives no sign of life, the services go back. If this process dies, the managers start them (`settle_due`), as the marks
in the services say (omega.services.volume.marks).
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, cast

from omega.consul import lock as consul_lock
from omega.core.dockerd import STACK_NAME
from omega.core.polling import NotYet, TimedOut, until
from omega.services import view as views
from omega.services.drain import GONE
from omega.services.volume import marks as volume_marks
from omega.services.volume import plan as volume_plan
from omega.services.volume.marks import READY, Mark
from omega.services.volume.orders import Orders, Silent
from omega.services.volume.plan import Move, Plan
from omega.services.volume.settle import LOCK, settle
from omega.swarm import maintenance
from omega.swarm.api import Engine, Node, SwarmError
from omega.swarm.record import PREFIX, Membership, Store
from omega.swarm.stack.declared import Declared
from omega.swarm.waits import reconnecting, retried

ENDING = 240.0  # seconds until the last task has ended
STARTING = 300.0  # seconds until all tasks run on the new node
REJECTED = 3  # tasks that could not be prepared there (no image, for example), after which the start has failed
UNBEGUN = ("new", "allocated", "pending", "assigned", "accepted", "preparing", "ready", "rejected", "orphaned")


class Mover:
    """
    The move of some volumes.

    :param engine: of a manager
    :param volumes: their names
    :param source: name of the old node; target: of the new one
    :param declare: takes the decoded services that use them, returns {name: Declared}
    """

    def __init__(
        self,
        engine: Engine,
        store: Store,
        volumes: Iterable[str],
        source: str,
        target: str,
        declare: Callable[[list[dict[str, Any]]], Mapping[str, Declared]],
    ) -> None:
        self.engine, self.store, self.declare = engine, store, declare
        self.volumes = tuple(sorted(volumes))
        published = store.snapshot().published
        self.source, self.target = (self._node(published, name) for name in (source, target))

    def _node(self, published: dict[str, Membership], name: str) -> Node:
        node = retried(lambda: maintenance.find(self.engine, published, name), self.engine)
        if node is None:
            raise SwarmError("not_found", f"the swarm has no node {name}; `rpiomega status` shows the nodes")
        return node

    def plan(self) -> Plan:
        """Return which services move, as they are now."""

        def look() -> Plan:
            declared = self.declare(self._users())
            return volume_plan.plan(views.look(self.engine), self.volumes, self.source, self.target, declared)

        return retried(look, self.engine)

    def _users(self) -> list[dict[str, Any]]:
        return [
            one
            for one in self.engine.services()
            if {*self.volumes} & {*volume_plan.mounts(one["Spec"]["TaskTemplate"])}
        ]

    # -- the run -------------------------------------------------------------------------------------------

    def serve(self, orders: Orders, tell: Callable[..., None], pause: float) -> None:
        """
        Carry out orders until they end.

        :param tell: called with each event: plan, stopped, started, back
        :param pause: seconds that the services may be stopped at most
        :raises SwarmError, ConsulError: the services run as before, or the managers will start them
        """
        with contextlib.ExitStack() as held:
            locks = [held.enter_context(self._held(LOCK + name)) for name in self.volumes]
            settle(self.engine, self.volumes)  # what an interrupted run has left
            stacks = {str((one["Spec"].get("Labels") or {}).get(STACK_NAME, "")) for one in self._users()} - {""}
            # An apply would deploy them while the volume is copied.
            locks += [*(held.enter_context(self._held(f"{PREFIX}stacks/{name}")) for name in sorted(stacks))]
            tell("plan", **self.plan().value())
            with contextlib.suppress(Silent):
                while orders.next() == "stop":
                    for one in locks:
                        one.check()
                    self._paused(cast(int, locks[0].fence), orders, tell, pause)

    def _held(self, key: str) -> contextlib.AbstractContextManager[consul_lock.Lock]:
        return consul_lock.hold(self.store.client, key, self.store.node)

    def _paused(self, run: int, orders: Orders, tell: Callable[..., None], pause: float) -> None:
        """Stop the services, wait for the copy, start them."""
        with maintenance.tasks_lock(self.store):
            found = self.plan()
            if found.refused:
                listed = "; ".join(f"service {name}: {why}" for name, why in found.refused.items())
                raise SwarmError("refused", listed)
            until_ = time.time() + pause + ENDING
            nodes = {"source": self.source.id, "target": self.target.id}
            marks = {
                move.id: Mark(self.volumes, run, move.replicas, until_, move.before, move.after, **nodes)
                for move in found.moves
            }
            try:
                self._stop(marks, orders)
                tell("stopped")
                if orders.next(pause) != "start":
                    raise Silent
                late = self._start(found.moves, marks)
            except BaseException:
                tell("back", forward=settle(self.engine, self.volumes))
                raise
            tell("started", late=late)

    def _stop(self, marks: Mapping[str, Mark], orders: Orders | None = None) -> None:
        for service, mark in marks.items():
            self._update(service, volume_marks.stopped(mark))

        def ended() -> bool:
            if orders:
                orders.check()
            tasks = [task for one in marks for task in self.engine.listed("tasks", {"service": one})]
            left = [task for task in tasks if task["Status"]["State"] not in GONE]
            if left:
                raise NotYet(f"{len(left)} tasks still run")
            return True

        until(reconnecting(ended, self.engine), ENDING, "the services' tasks to end", failure=_refused)

    def _start(self, moves: Iterable[Move], marks: Mapping[str, Mark]) -> str:
        """
        Start the services on the new node; return what does not run there yet, "" if all do.

        :raises SwarmError: that node cannot prepare a task, for example without the image. Nothing has written to the
            volume there, and all services are marked to go back
        """
        for service, mark in marks.items():
            self._update(service, volume_marks.turned(mark, READY))
        if not settle(self.engine, self.volumes) and marks:
            raise SwarmError("refused", "its services were started again where they were by another manager")
        names = {move.id: move.name for move in moves}
        try:
            until(
                reconnecting(lambda: self._runs(names), self.engine), STARTING, "the services to run", failure=_refused
            )
        except SwarmError as error:
            if not self._begun(names):
                self._stop(marks)
                if not self._begun(names):
                    raise
                for service, mark in marks.items():
                    self._update(service, volume_marks.turned(mark, READY))
                settle(self.engine, self.volumes)
            return str(error)
        return ""

    def _update(self, service: str, change: Callable[[dict[str, Any]], dict[str, Any]]) -> None:
        retried(lambda: self.engine.update_service(service, change), self.engine)

    def _runs(self, names: Mapping[str, str]) -> bool:
        services = views.look(self.engine).services
        for one in (services[identity] for identity in names if identity in services):
            running = [task for task in one.running() if task["NodeID"] == self.target.id]
            if len(running) >= one.replicas:
                continue
            tasks = self.engine.listed("tasks", {"service": one.id, "node": self.target.id})
            rejected = [task for task in tasks if task["Status"]["State"] == "rejected"]
            why = f"service {one.name} does not run on {self.target.hostname}{one.why()}"
            if len(rejected) >= REJECTED:
                raise SwarmError("refused", why)
            raise NotYet(why)
        return True

    def _begun(self, names: Iterable[str]) -> bool:
        """Return whether a task may have written to the volume on the new node."""
        tasks = [
            task for one in names for task in self.engine.listed("tasks", {"service": one, "node": self.target.id})
        ]
        return any(task["Status"]["State"] not in UNBEGUN for task in tasks)


def _refused(late: TimedOut) -> SwarmError:
    return SwarmError("refused", late.cause)
