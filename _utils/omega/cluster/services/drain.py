"""
Drain a node without failed requests. The decisions are in `omega.cluster.services.drain_plan`.

Docker's own drain stops the old tasks before the new ones run (moby#34139). So this module pauses the node, moves the
start-first services, and drains only the rest. The same call resumes an interrupted drain, and
`omega.cluster.swarm.maintenance.undrain` reverts it.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from omega.apps.run import replicas
from omega.cluster.consul import servers
from omega.cluster.consul.client import ConsulError
from omega.cluster.services.drain_plan import DrainPlan, consul_quorum_problem, plan_drain, swarm_quorum_problem
from omega.cluster.services.view import ServiceView, read_view
from omega.cluster.swarm import maintenance
from omega.cluster.swarm.api import Engine, SwarmEntry, SwarmError, describe
from omega.cluster.swarm.maintenance import DRAINED, DRAINING, ENDING, Maintenance
from omega.cluster.swarm.nodes.labels import DRAIN, HELD, PAUSE
from omega.cluster.swarm.tasks import UPDATE_FAILED, UPDATING
from omega.cluster.swarm.waits import reconnecting, retried
from omega.system import job
from omega.system.constraints import constraints_of
from omega.system.dockerd import task_is_over
from omega.system.polling import NotYet, TimedOut, until, until_clear

if TYPE_CHECKING:
    from omega.cluster.consul.lock import Lock
    from omega.cluster.swarm.record import SwarmStore

MAX_PARALLEL = 3  # services that move at the same time; small boards must pull their images
RESTART_TIMEOUT = 60.0  # seconds for the stopped services to run on other nodes


class Drain:
    """
    Drains the node `name`.

    :param engine: a manager's engine
    :param details: ``reason``, ``until`` (a time, or "") and ``by``, for the maintenance record
    :param timeout: seconds within which at least one more service must have left the node
    :param stop: stop the services that no other node can run
    """

    def __init__(
        self,
        engine: Engine,
        store: SwarmStore,
        name: str,
        details: dict[str, str],
        timeout: float = 600,
        stop: bool = False,
    ) -> None:
        self.engine = engine
        self.store = store
        self.name = name
        self.details = details
        self.timeout = timeout
        self.stop = stop
        self._updating: dict[str, str] = {}  # {ID of a service that is moving: start time of its previous update}

    def run(self, test: bool = False) -> dict[str, Any]:
        """
        Drain the node; return the result of `swarm.drain`.

        :param test: only return the plan
        :raises SwarmError: "refused" if the drain is not possible, or has failed and was rolled back
        """
        local = retried(self.engine.local, self.engine)
        if not local.control or local.leaderless:
            raise SwarmError("not_manager", f"{self.store.node}: {describe(local)}", "run this on a manager")
        if test:
            _, _, plan = retried(self._preflight, self.engine)
            return self._result(None, plan, f"{self.name} would be drained")
        with maintenance.tasks_lock(self.store) as lock:
            node, previous, plan = retried(self._preflight, self.engine)
            record = self._write_record(lock, node, previous)
            if record.state == DRAINED and node.availability == DRAIN and not plan.ids:
                return self._result(True, plan, f"{self.name} is {record.text()}", record=record)
            try:
                self._move_replicas(node, plan)
                record = self._move_services(lock, node, record, plan)
                record, late = self._drain_rest(lock, node, record, plan)
            except (SwarmError, TimedOut) as error:
                raise self._roll_back(lock, error) from error
            return self._result(True, plan, f"{self.name} is {record.text()}", late, record)

    def _preflight(self) -> tuple[SwarmEntry, Maintenance | None, DrainPlan]:
        """Return the node, its maintenance record and the plan. Raise SwarmError if the node cannot be drained."""
        records = maintenance.records(self.store.client)
        published = self.store.snapshot().published
        node = maintenance.find(self.engine, published, self.name)
        if node is None:
            raise SwarmError("not_found", f"the swarm has no node {self.name}", "`rpiomega status` lists the nodes")
        self.name = maintenance.record_name(published, node)
        drained = {record.node_id: name for name, record in records.items() if name != self.name}
        view = read_view(self.engine)
        problem = swarm_quorum_problem(view.nodes.values(), node, drained)
        problem = problem or consul_quorum_problem(servers.read(self.store.client), self.name, drained.values())
        if problem:
            raise SwarmError("refused", f"{self.name} is needed for the quorum: {problem}")
        replicated = replicas.newest({self.store.node: replicas.read_status() or replicas.PoolState()})
        plan = plan_drain(view, node.id, self.stop, replicated)
        if plan.refused:
            reasons = "; ".join(f"service {name}: {reason}" for name, reason in plan.refused.items())
            hint = "fix the cause, or stop these services with `rpiomega maintenance --stop` (in Salt: stop=True)"
            raise SwarmError("refused", f"{self.name} cannot be drained: {reasons}", hint)
        return node, records.get(self.name), plan

    def _write_record(self, lock: Lock, node: SwarmEntry, previous: Maintenance | None) -> Maintenance:
        """Write the record before any change. That of an interrupted drain keeps the node's original availability."""
        details = {key: value for key, value in self.details.items() if value}
        if previous is not None and previous.node_id == node.id:
            details.setdefault("until", "")  # the previous end may have passed
            if previous.state == ENDING:
                details["state"] = DRAINING
            return maintenance.write(lock, previous, **details)
        index = previous.index if previous else 0
        held = node.labels.get(HELD, "")
        record = Maintenance(self.name, node.id, node.availability, held=held, index=index)
        return maintenance.write(lock, record, since=maintenance.format_time(maintenance.now()), **details)

    def _move_replicas(self, node: SwarmEntry, plan: DrainPlan) -> None:
        """Hand the node's replicated apps over. With `stop`, an app that no other manager can take stays."""
        for name, app in plan.handovers.items():
            job.progress(f"{self.name}: moving {app}")
            try:
                replicas.call(self.name, "move", app)
            except replicas.ReplicationError as error:
                if node.ready and not self.stop:
                    raise SwarmError("refused", f"{app} cannot move: {error.message}; or stop it with --stop") from None
                plan.pauses[name] = f"it is replicated, but cannot move: {error.message}"

    # -- moving the start-first services -------------------------------------------------------------------

    def _move_services(self, lock: Lock, node: SwarmEntry, record: Maintenance, plan: DrainPlan) -> Maintenance:
        if record.state == DRAINED:
            record = maintenance.write(lock, record, state=DRAINING)
        lock.check()
        self._set_availability(node, DRAIN if node.availability == DRAIN else PAUSE, record)
        remaining = {plan.ids[name]: name for name in plan.moves}
        total = len(remaining)

        def fewer_than(count: int) -> bool:
            nonlocal record
            services = read_view(self.engine).services
            for service_id in list(remaining):
                lock.check()
                with maintenance.unless_removed():
                    if service_id not in services or self._advance(services[service_id], node):
                        del remaining[service_id]
                        self._updating.pop(service_id, None)
            names = ", ".join(remaining[service_id] for service_id in self._updating or remaining)
            progress = f"moving {names} ({total - len(remaining)} of {total} moved)"
            if remaining and progress != record.progress:
                record = self._report(lock, record, progress)
            if len(remaining) == count:
                raise NotYet(progress)
            return True

        while remaining:
            probe = functools.partial(fewer_than, len(remaining))
            self._wait(probe, f"the services of {self.name} to run on other nodes")
        return record

    def _advance(self, service: ServiceView, node: SwarmEntry) -> bool:
        """
        Take the next step to move a service off the node; return whether it has left.

        :raises SwarmError: "refused" if the service does not start on another node
        """
        evict = maintenance.evict_constraint(node.id)
        started = service.id in self._updating
        failed = service.update in UPDATE_FAILED
        if started and failed and service.update_started_at != self._updating[service.id]:
            raise SwarmError(
                "refused", f"service {service.name} does not start on another node{service.error_suffix()}"
            )
        has_left = not service.tasks_on(node.id)
        # Once all tasks run, our own update only waits for the service's `delay` and `monitor`.
        converged = started and has_left and len(service.running_tasks()) == len(service.desired_tasks)
        if service.update in UPDATING and not converged:
            return False
        if has_left:
            self.engine.update_service(service.id, maintenance.remove_constraints(evict))
            return True
        # A concurrent deployment removes our constraint.
        redeployed = started and service.has_placement and evict not in constraints_of(service.spec)
        if redeployed or (not started and len(self._updating) < MAX_PARALLEL):
            self._updating[service.id] = service.update_started_at
            change = maintenance.add_constraint(evict) if service.has_placement else _force_update
            self.engine.update_service(service.id, change)
        return False

    # -- draining the rest ---------------------------------------------------------------------------------

    def _drain_rest(
        self, lock: Lock, node: SwarmEntry, record: Maintenance, plan: DrainPlan
    ) -> tuple[Maintenance, dict[str, str]]:
        """Stop the node's remaining tasks; return the record, and the services that have not restarted elsewhere."""
        for name in plan.waits:
            lock.check()
            self._pin(plan.ids[name], node)
        record = self._report(lock, record, f"stopping {', '.join([*plan.waits, *plan.pauses]) or 'the last tasks'}")
        lock.check()
        self._set_availability(node, DRAIN, record)
        if node.ready:
            self._wait(lambda: self._is_empty(node), f"the tasks on {self.name} to stop")
        probe = reconnecting(lambda: self._not_restarted(plan), self.engine)
        late = until_clear(probe, min(RESTART_TIMEOUT, self.timeout))
        record = maintenance.write(lock, record, state=DRAINED, progress="")
        return record, late if isinstance(late, dict) else {}

    def _pin(self, service_id: str, node: SwarmEntry) -> None:
        """Constrain a service to the node, so that it waits until the node is back."""
        change = maintenance.add_constraint(maintenance.wait_constraint(node.id))
        with maintenance.unless_removed():
            retried(lambda: self.engine.update_service(service_id, change), self.engine)

    def _is_empty(self, node: SwarmEntry) -> bool:
        tasks = [task for task in self.engine.listed("tasks", {"node": node.id}) if not task_is_over(task)]
        if tasks:
            names = {service["ID"]: service["Spec"]["Name"] for service in self.engine.services()}
            states = [f"{names.get(task['ServiceID'], task['ID'])} is {task['Status']['State']}" for task in tasks]
            raise NotYet(", ".join(sorted(set(states))))
        return True

    def _not_restarted(self, plan: DrainPlan) -> dict[str, str]:
        """Return {name: reason} of the services whose stopped tasks do not run on other nodes yet."""
        view = read_view(self.engine)
        late = {}
        for name in plan.pauses:
            service = view.services.get(plan.ids[name])
            if not service or service.mode != "replicated" or not service.replicas:
                continue
            starting = any(
                task.get("NodeID") and task["Status"]["State"] != "running" for task in service.desired_tasks
            )
            running = len(service.running_tasks())
            if starting or not running:
                late[name] = f"{running} of {service.replicas} tasks are running{service.error_suffix()}"
        return late

    # -- helpers -------------------------------------------------------------------------------------------

    def _report(self, lock: Lock, record: Maintenance, progress: str) -> Maintenance:
        """Report progress to the caller, and store it in the record for `rpiomega status`."""
        job.progress(f"{self.name}: {progress}")
        return maintenance.write(lock, record, progress=progress)

    def _set_availability(self, node: SwarmEntry, availability: str, record: Maintenance) -> None:
        change = maintenance.mark_node(availability, record)
        retried(lambda: self.engine.update_node(node.id, change), self.engine)

    def _wait(self, probe: Callable[[], bool], description: str) -> None:
        until(reconnecting(probe, self.engine), self.timeout, description)

    def _roll_back(self, lock: Lock, error: Exception) -> SwarmError:
        """Return the node to service; return the error to raise."""
        try:
            maintenance.finish(self.engine, self.store, lock, self.name)
        except (SwarmError, ConsulError) as rollback_error:
            cause = f"{self.name} is partly drained: {error}; the rollback failed too: {rollback_error}"
            return SwarmError("refused", cause, f"return it to service: rpiomega maintenance {self.name} --end")
        return SwarmError("refused", f"{self.name} could not be drained and is back in service: {error}")

    def _result(
        self,
        result: bool | None,
        plan: DrainPlan,
        comment: str,
        late: dict[str, str] | None = None,
        record: Maintenance | None = None,
    ) -> dict[str, Any]:
        return {
            "node": self.name,
            "result": result,
            "comment": comment,
            "late": late or {},
            "record": record.value() if record else None,
            **plan.to_json(),
        }


def _force_update(spec: dict[str, Any]) -> dict[str, Any]:
    """Return a spec that makes the engine replace all tasks, as `docker service update --force` does."""
    template = spec["TaskTemplate"]
    return {**spec, "TaskTemplate": {**template, "ForceUpdate": template.get("ForceUpdate", 0) + 1}}
