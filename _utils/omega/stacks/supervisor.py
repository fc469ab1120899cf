"""Creates and updates the Swarm service of an app, which `omega.apps.records.supervisor_service` describes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from omega.apps.model import naming
from omega.apps.records import supervisor_service
from omega.apps.records.record_store import AppRecord
from omega.cluster.swarm import confinement
from omega.cluster.swarm.api import Engine
from omega.cluster.swarm.data_labels import Peers
from omega.cluster.swarm.record import SwarmStore
from omega.cluster.swarm.waits import retried
from omega.stacks import commits, diff
from omega.stacks.command import redacted
from omega.stacks.data_guard import AppGuard
from omega.stacks.proxy import Mutation
from omega.stacks.routing import Routing
from omega.stacks.run import INGRESS_TIMEOUT, StackOperation

if TYPE_CHECKING:
    from omega.cluster.consul.lock import Lock

TIMEOUT = 300  # seconds; the timeout in an app's record is for its own services


class SupervisorDeployment(StackOperation):
    """
    The deployment of an app's record. `run` is the state `swarm.stack`; `deploy` serves `deployed.Transaction`.

    :ivar modified: whether `deploy` has begun to change the swarm
    """

    def __init__(
        self, engine: Engine, store: SwarmStore, record: AppRecord, peers: Peers, site: dict[str, Any]
    ) -> None:
        super().__init__(engine, store, record.version.name, TIMEOUT, site)
        self.record = record
        self.modified = False
        self._guard = AppGuard(engine, store, peers, site, self.name, record.node)
        extensions = {naming.SUPERVISOR: record.routes.entries} if record.routes.entries else {}
        self._routing = Routing(self.name, extensions, site)
        spec = supervisor_service.spec(record, is_remote=record.node in self.remote)
        self._spec = confinement.confined(self._routing.routed(spec), self.remote)

    def run(self, test: bool = False) -> tuple[bool | None, str]:
        """Deploy if needed, and return (result, comment). An app that waits for its disk must not fail an apply."""
        try:
            return self._preflight(test) or self._run(test)
        finally:
            self.engine.close()

    def _run(self, test: bool) -> tuple[bool | None, str]:
        if self._is_outdated():
            return True, f"app {self.name} was skipped"
        self.deploy(None)
        if not self.changes:
            return True, f"app {self.name} is up to date"
        if test:
            return None, f"app {self.name} would be deployed"
        self.changes = {}
        # The holder may be waiting for the ingress to restart.
        with self._lock(longer=INGRESS_TIMEOUT if self._routing.needs_network([self._spec]) else 0) as lock:
            if self._is_outdated():
                return True, f"app {self.name} was skipped"
            self.deploy(lock)
        return True, f"app {self.name} was deployed"

    def _is_outdated(self) -> bool:
        reason = commits.why_outdated(self.store, self.name, self.record)
        if reason:
            self.warnings.append(reason)
        return bool(reason)

    def deploy(self, lock: Lock | None) -> None:
        """Deploy the record if something would change, and set `changes`. Without the app's lock, only predict."""
        if lock is None:
            self.changes = retried(self._planned, self.engine)
            return
        retried(self._check_maintenance, self.engine)
        planned = retried(self._planned, self.engine)
        if not planned:
            return
        self._require_ingress(self._routing, [self._spec])
        lock.check()
        self.modified = True
        self._guard.set_labels()
        with self._attached(self._routing, [self._spec]):
            if service_id := self._service_id():
                self.engine.update_service(service_id, self._replacing)
            else:
                self.engine.create_service(self._spec)
        self.changes = planned

    def _planned(self) -> dict[str, dict[str, Any]]:
        """Return the changes to the app's label and service. Raise SwarmError if another service has its routes."""
        if self._routing.enabled:
            self._routing.check([self._spec], self.engine.services())
        self._guard.check([self._spec])
        changes = self._guard.plan_labels()
        if service_id := self._service_id():
            deployed = self.engine.inspect_service(service_id)["Spec"]
            mutation = Mutation("update", "services", service_id, self._replacing(deployed))
        else:
            mutation = Mutation("create", "services", body=self._spec)
        changes |= diff.planned([mutation], self.engine)
        self.warnings = list(dict.fromkeys([*self.warnings, *self._routing.warnings, *self._guard.warnings]))
        return dict(redacted(changes, self.record.private_values))

    def _service_id(self) -> str:
        services = self.engine.listed("services", {"label": f"{naming.SUPERVISOR_LABEL}={self.name}"})
        return str(services[0]["ID"]) if services else ""

    def _replacing(self, deployed: dict[str, Any]) -> dict[str, Any]:
        """Return the new spec. It keeps the counter of forced updates, because a change would replace the task."""
        task = {**self._spec["TaskTemplate"], "ForceUpdate": deployed["TaskTemplate"].get("ForceUpdate", 0)}
        return {**self._spec, "TaskTemplate": task}
