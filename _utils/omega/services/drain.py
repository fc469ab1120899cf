"""
Take a node out of service without a failed request: look, decide (omega.services.plan), act, look again.

The engine's own drain stops the old tasks before the new ones run (moby#34139). So this module first pauses the node,
then moves the services that may run twice for a moment, and drains only the rest. The same call continues an
interrupted run, and `omega.swarm.maintenance.end` undoes it.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from omega.consul import servers
from omega.consul.client import ConsulError
from omega.core import job
from omega.core.constraints import constraints_of
from omega.core.polling import NotYet, TimedOut, until, until_clear
from omega.services import plan as decisions
from omega.services import view as views
from omega.services.view import Service
from omega.swarm import maintenance
from omega.swarm.api import Engine, Node, SwarmError, describe
from omega.swarm.maintenance import DRAINED, DRAINING, ENDING, Maintenance
from omega.swarm.nodes.labels import DRAIN, HELD, PAUSE
from omega.swarm.stack.tasks import STOPPED, UPDATING
from omega.swarm.waits import reconnecting, retried

if TYPE_CHECKING:
    from omega.consul.lock import Lock
    from omega.swarm.record import Store

AT_ONCE = 3  # services that move at the same time: their images come to small boards
SETTLE = 60.0  # seconds for the services that stopped here to run elsewhere
GONE = ("complete", "shutdown", "failed", "rejected", "remove", "orphaned")  # states of a task that has ended


class Drain:
    """
    One run for the node `name`.

    :param engine: of a manager
    :param about: reason, until (a time, "" for no end) and by, for the record
    :param timeout: seconds in which at least one more service has to be off the node
    :param stop: stop services that no other node can take now
    """

    def __init__(
        self, engine: Engine, store: Store, name: str, about: dict[str, str], timeout: float = 600, stop: bool = False
    ) -> None:
        self.engine, self.store, self.name, self.about = engine, store, name, about
        self.timeout, self.stop = timeout, stop
        self._end = time.monotonic() + timeout
        self._updates: dict[str, str] = {}  # {ID of a service that moves: start of its last update before ours}

    def run(self, test: bool = False) -> dict[str, Any]:
        """
        Drain; return {"node", "result", "moves", "waits", "pauses", "late", "record", "comment"}.

        :param test: only say what would be done
        :raises SwarmError: "refused" before anything has changed, or after all is as it was
        """
        local = retried(self.engine.local, self.engine)
        if not local.control or local.leaderless:
            raise SwarmError("not_manager", f"{self.store.node}: {describe(local)}; ask a manager")
        if test:
            _, _, found = retried(self._decide, self.engine)
            return self._result(None, found, f"{self.name} would be drained")
        with maintenance.tasks_lock(self.store) as lock:
            node, known, found = retried(self._decide, self.engine)
            record = self._begin(lock, node, known)
            if record.state == DRAINED and node.availability == DRAIN and not found.ids:
                return self._result(True, found, f"{self.name} is {record.text()}", record=record)
            try:
                record = self._move(lock, node, record, found)
                record, late = self._drain(lock, node, record, found)
            except (SwarmError, TimedOut) as error:
                raise self._undone(lock, error) from error
            return self._result(True, found, f"{self.name} is {record.text()}", late, record)

    # -- deciding ------------------------------------------------------------------------------------------

    def _decide(self) -> tuple[Node, Maintenance | None, decisions.Plan]:
        """Return the node, its record and the plan; raise SwarmError if the node has to stay."""
        known, published = maintenance.records(self.store.client), self.store.snapshot().published
        node = maintenance.find(self.engine, published, self.name)
        if node is None:
            raise SwarmError("not_found", f"the swarm has no node {self.name}; `rpiomega status` shows the nodes")
        self.name = maintenance.record_name(published, node)
        absent = {one.node_id: name for name, one in known.items() if name != self.name}
        view = views.look(self.engine)
        problem = decisions.quorum_problem(view.nodes.values(), node, absent)
        problem = problem or decisions.consul_problem(servers.read(self.store.client), self.name, absent.values())
        if problem:
            raise SwarmError("refused", f"{self.name} has to stay: {problem}")
        found = decisions.plan(view, node.id, self.stop)
        if found.refused:
            listed = "; ".join(f"service {name}: {why}" for name, why in found.refused.items())
            hint = "correct that, or stop it all the same: stop=True (rpiomega maintenance --stop)"
            raise SwarmError("refused", f"{self.name} is not drained, nothing has moved: {listed}; {hint}")
        return node, known.get(self.name), found

    def _begin(self, lock: Lock, node: Node, known: Maintenance | None) -> Maintenance:
        """Write the record before anything changes. That of an interrupted run keeps the node's former state."""
        about = {key: value for key, value in self.about.items() if value}
        if known is not None and known.node_id == node.id:
            about = {"until": "", **about}  # a former end, which may have passed, does not apply
            return maintenance.write(lock, known, **about, **({"state": DRAINING} if known.state == ENDING else {}))
        index, held = known.index if known else 0, node.labels.get(HELD, "")
        fresh = Maintenance(self.name, node.id, node.availability, held=held, index=index)
        return maintenance.write(lock, fresh, since=maintenance.format_time(maintenance.now()), **about)

    # -- moving --------------------------------------------------------------------------------------------

    def _move(self, lock: Lock, node: Node, record: Maintenance, found: decisions.Plan) -> Maintenance:
        """Move the services that can run twice for a moment."""
        if record.state == DRAINED:
            record = maintenance.write(lock, record, state=DRAINING)
        lock.check()
        wanted = DRAIN if node.availability == DRAIN else PAUSE
        self._give(node, wanted, record)
        left = {found.ids[name]: name for name in found.moves}
        total = len(left)

        def look(count: int) -> bool:
            nonlocal record
            services = views.look(self.engine).services
            for service_id in list(left):
                lock.check()
                with maintenance.unless_removed():
                    if service_id not in services or self._moved(services[service_id], node):
                        del left[service_id]
                        self._updates.pop(service_id, None)
            names = ", ".join(left[one] for one in self._updates) or ", ".join(left.values())
            text = f"moving {names} ({total - len(left)} of {total} moved)"
            if left and text != record.progress:
                record = self._report(lock, record, text)
            if len(left) == count:
                raise NotYet(text)
            return True

        while left:
            self._end = time.monotonic() + self.timeout
            self._until(functools.partial(look, len(left)), f"the services of {self.name} to run on other nodes")
        self._end = time.monotonic() + self.timeout
        return record

    def _moved(self, service: Service, node: Node) -> bool:
        """
        Return whether a service is off the node; if it is not, take the next step to move it.

        :raises SwarmError: "refused": it does not start elsewhere
        """
        ours, before = maintenance.evict_constraint(node.id), self._updates.get(service.id)
        stopped = service.update in STOPPED or service.update.startswith("rollback")
        if stopped and before is not None and service.started_update != before:
            raise SwarmError("refused", f"service {service.name} does not start on another node{service.why()}")
        # Once all tasks run, our own update only waits for the `delay` and `monitor` that its owner has set.
        over = before is not None and not service.on(node.id) and len(service.running()) == len(service.wanted)
        if service.update in UPDATING and not over:
            return False
        if not service.on(node.id):
            self.engine.update_service(service.id, maintenance.remove_constraints(ours))
            return True
        # Update it again if its owner has deployed it meanwhile, which removes our constraint.
        again = before is not None and service.placeable and ours not in constraints_of(service.spec)
        if again or before is None and len(self._updates) < AT_ONCE:
            self._updates[service.id] = service.started_update
            self.engine.update_service(service.id, maintenance.add_constraint(ours) if service.placeable else _renewed)
        return False

    # -- draining ------------------------------------------------------------------------------------------

    def _drain(
        self, lock: Lock, node: Node, record: Maintenance, found: decisions.Plan
    ) -> tuple[Maintenance, dict[str, str]]:
        """Drain what is left, and wait until nothing of the swarm runs on the node."""
        for name in found.waits:
            lock.check()
            self._bind(found.ids[name], node)
        rest = ", ".join([*found.waits, *found.pauses])
        record = self._report(lock, record, f"stopping {rest}" if rest else "stopping the last tasks")
        lock.check()
        self._give(node, DRAIN, record)
        if node.ready:
            self._until(lambda: self._ended(node), f"the tasks on {self.name} to end")
        late = until_clear(reconnecting(lambda: self._late(found), self.engine), min(SETTLE, self._left())) or {}
        record = maintenance.write(lock, record, state=DRAINED, progress="")
        return record, late if isinstance(late, dict) else {}

    def _report(self, lock: Lock, record: Maintenance, progress: str) -> Maintenance:
        """Report progress to the caller, and store it in the record for `rpiomega status`."""
        job.progress(f"{self.name}: {progress}")
        return maintenance.write(lock, record, progress=progress)

    def _give(self, node: Node, availability: str, record: Maintenance) -> None:
        change = maintenance.mark_node(availability, record)
        retried(lambda: self.engine.update_node(node.id, change), self.engine)

    def _bind(self, service_id: str, node: Node) -> None:
        """Bind a service to the node, so that it waits until the node is back."""
        change = maintenance.add_constraint(maintenance.wait_constraint(node.id))
        with maintenance.unless_removed():
            retried(lambda: self.engine.update_service(service_id, change), self.engine)

    def _ended(self, node: Node) -> bool:
        tasks = self.engine.listed("tasks", {"node": node.id})
        names = {task["ServiceID"] for task in tasks if task["Status"]["State"] not in GONE}
        if names:
            raise NotYet(f"tasks of {len(names)} services still run")
        return True

    def _late(self, found: decisions.Plan) -> dict[str, str]:
        """Return {name: why} of the services that stopped here and do not run elsewhere yet."""
        view = views.look(self.engine)
        late = {}
        for name in found.pauses:
            service = view.services.get(found.ids[name])
            if not service or service.mode != "replicated" or not service.replicas:
                continue
            starting = [one for one in service.wanted if one.get("NodeID") and one["Status"]["State"] != "running"]
            if starting or not service.running():
                late[name] = f"it does not run yet{service.why()}"
        return late

    # -- ending --------------------------------------------------------------------------------------------

    def _left(self) -> float:
        return max(0.0, self._end - time.monotonic())

    def _until(self, look: Callable[[], bool], what: str) -> None:
        until(reconnecting(look, self.engine), self._left(), what)

    def _undone(self, lock: Lock, error: Exception) -> SwarmError:
        """Give the node back to service; return the error to raise."""
        try:
            maintenance.finish(self.engine, self.store, lock, self.name)
        except (SwarmError, ConsulError) as second:
            hint = f"`rpiomega maintenance {self.name} --end` gives it back to service"
            return SwarmError("refused", f"{self.name} is half drained: {error}; and then: {second}; {hint}")
        return SwarmError("refused", f"{self.name} is not drained, it is in service as before: {error}")

    def _result(
        self,
        result: bool | None,
        found: decisions.Plan,
        comment: str,
        late: dict[str, str] | None = None,
        record: Maintenance | None = None,
    ) -> dict[str, Any]:
        value = record.value() if record else None
        base = {"node": self.name, "result": result, "comment": comment, "late": late or {}, "record": value}
        return {**base, **found.value()}


def _renewed(spec: dict[str, Any]) -> dict[str, Any]:
    """Return a service's spec that has the engine replace all its tasks, as `docker service update --force` does."""
    template = spec["TaskTemplate"]
    return {**spec, "TaskTemplate": {**template, "ForceUpdate": template.get("ForceUpdate", 0) + 1}}
