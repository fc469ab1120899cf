"""
The Swarm services of `rpiomega deploy`: deploy a new record or roll back, and keep a record deployed at each apply.

A deployment is a transaction under the stack's lock. The manager deploys the new record and waits until it is healthy.
Only then does it ask the workstation to save the record on the master, and seeing that record in its pillar is the
commit. After any failure, and if the workstation disconnects, the manager deploys the master's record again.
"""

from __future__ import annotations

import base64
import contextlib
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from omega.apps.model import built_images
from omega.apps.records import record_store
from omega.apps.records.record_store import AppRecord, DeploymentRecord, StackRecord
from omega.cluster.swarm.api import Engine, SwarmError
from omega.cluster.swarm.data_labels import Peers
from omega.cluster.swarm.record import SwarmStore
from omega.cluster.swarm.tasks import Convergence, CrashLoop, StackService
from omega.cluster.swarm.waits import retried
from omega.stacks import built, commits
from omega.stacks.command import redacted
from omega.stacks.run import StackDeployment, StackOperation, StackRemoval
from omega.stacks.supervisor import SupervisorDeployment
from omega.system import formats, job, process, routes, service_data
from omega.system.dockerd import STACK_NAME
from omega.system.errors import Failure
from omega.system.polling import until

if TYPE_CHECKING:
    from omega.cluster.consul.lock import Lock

COMMIT_TIMEOUT = 60  # seconds for the workstation to save the record
LOG_LINES = 20
LOG_LINE_LENGTH = 500
LOG_TIMEOUT = 15  # seconds; the logs of a task on a dead node never arrive


def parse(name: str, text: str) -> DeploymentRecord:
    """Return the record of an app or stack. Raise SwarmError ("refused") if it is damaged, or newer."""
    try:
        return record_store.parse(text, name)
    except (formats.NewerFormat, record_store.DamagedRecord) as error:
        raise SwarmError("refused", error.message, error.hint) from None


def deployment_of(
    engine: Engine, store: SwarmStore, name: str, record: DeploymentRecord, peers: Peers, site: dict[str, Any]
) -> RecordDeployment | SupervisorDeployment:
    """Return the deployment of a stack's services, or of an app's supervisor."""
    if isinstance(record, AppRecord):
        return SupervisorDeployment(engine, store, record, peers, site)
    return RecordDeployment(engine, store, name, record, peers, site)


class RecordDeployment(StackDeployment):
    """
    The deployment of a stack's record. `run` is the state `swarm.stack`; `deploy` serves `Transaction`.

    :ivar modified: whether `deploy` has begun to change the swarm
    """

    is_recorded = True

    def __init__(
        self,
        engine: Engine,
        store: SwarmStore,
        name: str,
        record: StackRecord,
        peers: Peers,
        site: dict[str, Any],
    ) -> None:
        self._content = built.with_current_registry(record.compose, site)
        super().__init__(
            engine,
            store,
            name,
            self._content,
            lambda source, path: "",  # the record has all files
            peers,
            site=site,
            timeout=record.timeout,
            prune=True,
            with_registry_auth=record.with_registry_auth,
            private_values=record.private_values,
            contents={file: base64.b64decode(content) for file, content in record.files.items()},
        )
        self.record = record
        self.modified = False

    def _skip_reason(self) -> str:
        if reason := commits.why_outdated(self.store, self.name, self.record):
            return reason
        # Not a failure, which would stop a recovery before its remaining phases.
        if built.is_image_missing(self._content):
            return built_images.MISSING.format(name=self.name)
        return ""

    def deploy(self, lock: Lock | None) -> None:
        """Deploy the record if something would change, and set `changes`. Without the stack's lock, only predict."""
        with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:  # mode 0700
            self._command.prepare_files(self.compose, folder, self.fetch)
            if lock is None:
                self.changes = self._planned() or self._restart_stopped(test=True)
                return
            retried(self._check_maintenance, self.engine)
            if planned := self._planned():
                lock.check()
                self.modified = True
                self._deploy(planned)
                self._check_networks()
        self.changes.update(self._restart_stopped(test=False))


class Transaction(StackOperation):
    """
    One run of `swarm.deploy_stack` or `swarm.remove_stack`, which document the results.

    :param read_records: returns {stack: record as text} from a newly rendered pillar
    """

    def __init__(
        self,
        engine: Engine,
        store: SwarmStore,
        name: str,
        timeout: float,
        site: dict[str, Any],
        read_records: Callable[[], Mapping[str, str]],
    ) -> None:
        super().__init__(engine, store, name, timeout, site)
        self._site = site
        self._read_records = read_records
        self._failing: list[StackService] = []  # the services that did not become healthy

    def deploy(self, text: str, previous: str | None, peers: Peers, test: bool, wait: bool = True) -> dict[str, Any]:
        """
        Deploy a record and commit it, or roll back.

        :param previous: the record in this job's pillar; the diff must not show its private values either
        :param wait: commit only when the services are healthy
        """
        record = parse(self.name, text)
        if previous is not None:
            record = replace(record, private_values=record.private_values + parse(self.name, previous).private_values)
        deployment = deployment_of(self.engine, self.store, self.name, record, peers, self._site)
        if test:
            deployment.deploy(None)
            return {"changes": deployment.changes, "warnings": deployment.warnings}
        with self._lock() as lock:
            existed = bool(self._services())
            try:
                deployment.deploy(lock)
                if wait:
                    job.progress(f"waiting for the services of {self.name}")
                    self._wait_healthy(deployment, interruptible=True)
                self._commit(lock, text)
            except Failure as error:
                failure = {"error": redacted(str(error), record.private_values), "logs": self._logs(record)}
                if not deployment.modified:
                    return {**failure, "outcome": "nothing was changed"}
                return {**failure, "outcome": self._roll_back(lock, existed, peers)}
            commits.write(self.store, self.name, record.created, is_present=True)
            self._remove_old_versions(record)
        return {"changes": deployment.changes, "warnings": deployment.warnings, "services": self._endpoints()}

    def remove(self, recorded: bool, test: bool) -> dict[str, Any]:
        """Delete the stack's record, then remove the stack. `recorded`: whether this job's pillar has a record."""
        specs = [service["Spec"] for service in self._services()]
        removal = StackRemoval(self.engine, self.store, self.name, self.timeout, self._site)
        resources = sorted(removal.resources())
        if not resources and not recorded:
            raise SwarmError("not_found", f"there is no stack {self.name}", "see `rpiomega ps`")
        kept = self._data_nodes(specs)
        if not test:
            with self._lock() as lock:
                self._commit(lock, None)
                commits.write(self.store, self.name, time.time(), is_present=False)
                removal.remove()
        return {"removed": resources, "kept": kept}

    def _wait_healthy(self, deployment: StackOperation, interruptible: bool) -> None:
        """Wait for the services. Raise SwarmError after the timeout, for a crash loop, or if the caller has left."""
        convergence = Convergence(self.engine, self.name, bool(deployment.changes), self.remote)
        crash_loop = CrashLoop()

        def unfinished() -> list[str]:
            if interruptible and job.disconnected():
                raise SwarmError("refused", f"stack {self.name}: the deployment was interrupted")
            problems = convergence.unfinished()
            if crash_loop.detect(convergence.pending):
                raise SwarmError("refused", f"stack {self.name}: tasks keep failing: {'; '.join(problems)}")
            return problems

        try:
            self._wait_until_clear(unfinished, "not all services run", lambda: convergence.pulling, deployment.timeout)
        finally:
            self._failing = convergence.pending
        deployment.warnings += convergence.warnings

    def _logs(self, record: DeploymentRecord) -> dict[str, list[str]]:
        """Return {failing service: the last log lines of its last failed task, or else of its newest task}."""
        logs = {}
        for service in self._failing:
            tasks = [task for task in service.tasks if service.current(task) and task.get("NodeID")]
            if not tasks:
                continue
            task = max(tasks, key=lambda task: (service.failed(task), task["CreatedAt"]))
            command = ["docker", "--host", self.engine.base_url, "service", "logs", "--raw", f"--tail={LOG_LINES}"]
            result = process.run([*command, task["ID"]], LOG_TIMEOUT)
            lines = redacted(result.stdout + result.stderr, record.private_values).splitlines()[-LOG_LINES:]
            if lines and not result.returncode:
                logs[service.name] = [line[:LOG_LINE_LENGTH] for line in lines]
        return logs

    def _remove_old_versions(self, record: DeploymentRecord) -> None:
        """Remove the versions of a stack's configs and secrets that a record lacks. The engine keeps those in use."""
        if isinstance(record, AppRecord):
            return
        for kind in ("configs", "secrets"):
            current = {entry.get("name") for entry in record.compose.get(kind, {}).values()}
            for item in self.engine.listed(kind, {"label": f"{STACK_NAME}={self.name}"}):
                if record_store.VERSIONED in item["Spec"]["Labels"] and item["Spec"]["Name"] not in current:
                    with contextlib.suppress(SwarmError):  # the next deployment tries again
                        self.engine.remove(kind, item["ID"])

    def _commit(self, lock: Lock, text: str | None) -> None:
        """Have the workstation save the record (None: delete it), and wait until the master serves the result."""
        lock.check()
        job.progress("updating the stack's record on the master", commit=True)
        failure = SwarmError("timeout", f"stack {self.name}: the master's record was not updated")
        until(lambda: self._read_records().get(self.name) == text, COMMIT_TIMEOUT, "the record", failure=failure)

    def _roll_back(self, lock: Lock, existed: bool, peers: Peers) -> str:
        """Return the stack to the master's record, and describe the outcome. `existed`: it had services before."""
        job.progress(f"the deployment of {self.name} failed: rolling back")
        try:
            text = self._read_records().get(self.name)
            lock.check()
            if not existed:
                StackRemoval(self.engine, self.store, self.name, self.timeout, self._site).remove()
                return "the stack was removed again; its volumes and bind mounts are kept"
            record = parse(self.name, text) if text else None
            if record is None or commits.why_outdated(self.store, self.name, record):
                return "not rolled back: the master has no record of the previous version"
            deployment = deployment_of(self.engine, self.store, self.name, record, peers, self._site)
            deployment.deploy(lock)
            self._wait_healthy(deployment, interruptible=False)
            self._remove_old_versions(record)
        except Failure as error:
            return f"the rollback failed too: {error}"
        return "rolled back: the previous version is running"

    def _services(self) -> list[dict[str, Any]]:
        return self.engine.listed("services", {"label": f"{STACK_NAME}={self.name}"})

    def _data_nodes(self, specs: Iterable[dict[str, Any]]) -> dict[str, list[str]]:
        """Return {volume or bind mount: the nodes that have its label}."""
        nodes = self.engine.nodes()
        return {
            str(data): sorted(node.hostname for node in nodes if data.label in node.labels)
            for spec in specs
            for data in service_data.of_service(spec)
            if data.source
        }

    def _endpoints(self) -> dict[str, dict[str, Any]]:
        hostnames = {node.id: node.hostname for node in self.engine.nodes()}
        tasks = self.engine.listed("tasks", {"label": f"{STACK_NAME}={self.name}", "desired-state": "running"})
        endpoints = {}
        for service in self._services():
            node_ids = {task.get("NodeID") for task in tasks if task["ServiceID"] == service["ID"]}
            ports = (service.get("Endpoint") or {}).get("Ports") or []
            endpoints[service["Spec"]["Name"]] = {
                "nodes": sorted(name for node_id, name in hostnames.items() if node_id in node_ids),
                "routes": routes.urls(service["Spec"]),
                "ports": [port for port in ports if port.get("PublishedPort")],
            }
        return endpoints
