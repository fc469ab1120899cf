"""
The stacks of `rpiomega deploy`: deploy a new record or roll back, and keep a recorded stack running at each apply.

A deployment is a transaction under the stack's lock. The manager deploys the new record and waits until it is healthy.
Only then does it ask the workstation to save the record on the master, and seeing that record in its pillar is the
commit. After any failure, and if the workstation disconnects, the manager deploys the master's record again.

Consul has the time of each stack's last commit. An apply leaves a stack alone if its record is older: the pillar was
rendered before a concurrent deployment, or the master was restored from a backup.
"""

from __future__ import annotations

import base64
import contextlib
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from omega.apps.records import record_store
from omega.apps.records.record_store import DeploymentRecord
from omega.core import built_images, consul_agent, job, process, routes, service_data
from omega.core.dockerd import STACK_NAME
from omega.core.errors import Failure
from omega.core.polling import until
from omega.swarm.api import Engine, SwarmError
from omega.swarm.data_labels import Peers
from omega.swarm.record import SwarmStore
from omega.swarm.stack import built
from omega.swarm.stack.data_guard import AppGuard
from omega.swarm.stack.run import StackDeployment, StackOperation, StackRemoval
from omega.swarm.stack.tasks import Convergence, CrashLoop, StackService
from omega.swarm.waits import RETRY_TIMEOUT, retried

if TYPE_CHECKING:
    from omega.consul.lock import Lock

COMMITS = consul_agent.DEPLOYMENTS
COMMIT_TIMEOUT = 60  # seconds for the workstation to save the record
SUPERVISOR_TIMEOUT = 300  # seconds; the timeout in an app's record is for its own services
LOG_LINES = 20
LOG_LINE_LENGTH = 500
LOG_TIMEOUT = 15  # seconds; the logs of a task on a dead node never arrive


def names(store: SwarmStore) -> list[str]:
    """Return the stacks that have been deployed. Unlike a scheduled job's pillar, Consul is always up to date."""
    return [entry.key[len(COMMITS) :] for entry in store.client.list(COMMITS) if entry.document().get("present")]


def parse(name: str, text: str) -> DeploymentRecord:
    """Return a stack's record. Raise SwarmError ("refused") if it is damaged."""
    try:
        return DeploymentRecord.from_text(text)
    except ValueError:
        raise SwarmError("refused", f"stack {name}: its record is damaged", "run `rpiomega deploy` again") from None


def _is_outdated(store: SwarmStore, name: str, record: DeploymentRecord) -> bool:
    # Consul may be electing a leader during an apply. In a tuple, because `until` takes None for "not yet".
    (entry,) = until(lambda: (store.client.get(COMMITS + name),), RETRY_TIMEOUT, failure=lambda late: late.error)
    return entry is not None and entry.document().get("time", 0) > record.created


class RecordDeployment(StackDeployment):
    """
    The deployment of one record. `run` is the state `swarm.stack`; `deploy` and `wait_healthy` serve `Transaction`.

    :ivar modified: whether `deploy` has begun to change the swarm
    :ivar failing: the services that did not become healthy
    """

    def __init__(
        self,
        engine: Engine,
        store: SwarmStore,
        name: str,
        record: DeploymentRecord,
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
            timeout=SUPERVISOR_TIMEOUT if record.version else record.timeout,
            prune=True,
            # An app may wait for a disk or a long pull, which must not fail an apply. No registry has its supervisor.
            wait=not record.version,
            resolve_image="never" if record.version else "changed",
            with_registry_auth=record.with_registry_auth,
            private_values=record.private_values,
            contents={file: base64.b64decode(content) for file, content in record.files.items()},
        )
        if record.node:  # only an app has one
            self._guard = AppGuard(engine, store, peers, site, name, record.node)
        self.record = record
        self.modified = False
        self.failing: list[StackService] = []

    def _skip_reason(self) -> str:
        if _is_outdated(self.store, self.name, self.record):
            return (
                f"stack {self.name} was skipped: it was deployed or removed after this record was saved; if the master "
                f"was restored, run `rpiomega deploy` or `rpiomega rm {self.name}` again"
            )
        # Not a failure, which would stop a recovery before its remaining phases.
        if built.is_image_missing(self._content):
            return f"stack {self.name} was skipped: {built_images.MISSING}; run `rpiomega deploy` again"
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

    def wait_healthy(self, interruptible: bool) -> None:
        """Wait for the services. Raise SwarmError after the timeout, for a crash loop, or if the caller has left."""
        convergence = Convergence(self.engine, self.name, bool(self.changes), self.remote)
        crash_loop = CrashLoop()

        def unfinished() -> list[str]:
            if interruptible and job.disconnected():
                raise SwarmError("refused", f"stack {self.name}: the deployment was interrupted")
            problems = convergence.unfinished()
            if crash_loop.detect(convergence.pending):
                raise SwarmError("refused", f"stack {self.name}: tasks keep failing: {'; '.join(problems)}")
            return problems

        try:
            self._wait_until_clear(unfinished, "not all services run", lambda: convergence.pulling)
        finally:
            self.failing = convergence.pending
        self.warnings += convergence.warnings

    def logs(self) -> dict[str, list[str]]:
        """Return {service: the last log lines of its last failed task, or else of its newest task} for `failing`."""
        logs = {}
        for service in self.failing:
            tasks = [task for task in service.tasks if service.current(task) and task.get("NodeID")]
            if not tasks:
                continue
            task = max(tasks, key=lambda task: (service.failed(task), task["CreatedAt"]))
            command = ["docker", "--host", self.engine.base_url, "service", "logs", "--raw", f"--tail={LOG_LINES}"]
            result = process.run([*command, task["ID"]], LOG_TIMEOUT)
            lines = self._command.redact(result.stdout + result.stderr).splitlines()[-LOG_LINES:]
            if lines and not result.returncode:
                logs[service.name] = [line[:LOG_LINE_LENGTH] for line in lines]
        return logs

    def remove_old_versions(self) -> None:
        """Remove the versions of configs and secrets that the record does not have. The engine keeps those in use."""
        for kind in ("configs", "secrets"):
            current = {entry.get("name") for entry in self.record.compose.get(kind, {}).values()}
            for item in self.engine.listed(kind, {"label": f"{STACK_NAME}={self.name}"}):
                if record_store.VERSIONED in item["Spec"]["Labels"] and item["Spec"]["Name"] not in current:
                    with contextlib.suppress(SwarmError):  # the next deployment tries again
                        self.engine.remove(kind, item["ID"])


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

    def deploy(self, text: str, previous: str | None, peers: Peers, test: bool, wait: bool = True) -> dict[str, Any]:
        """
        Deploy a record and commit it, or roll back.

        :param previous: the record in this job's pillar; the diff must not show its private values either
        :param wait: commit only when the services are healthy
        """
        record = parse(self.name, text)
        with contextlib.suppress(SwarmError):  # a damaged record must not block its own replacement
            old_values = parse(self.name, previous).private_values if previous else []
            record = replace(record, private_values=record.private_values + old_values)
        deployment = RecordDeployment(self.engine, self.store, self.name, record, peers, self._site)
        if test:
            deployment.deploy(None)
            return {"changes": deployment.changes, "warnings": deployment.warnings}
        with self._lock() as lock:
            existed = bool(self._services())
            try:
                deployment.deploy(lock)
                if wait:
                    job.progress(f"waiting for the services of {self.name}")
                    deployment.wait_healthy(interruptible=True)
                self._commit(lock, text)
            except Failure as error:
                failure = {"error": deployment.redact(str(error)), "logs": deployment.logs()}
                if not deployment.modified:
                    return {**failure, "outcome": "nothing was changed"}
                return {**failure, "outcome": self._roll_back(lock, existed, peers)}
            self.store.client.put(COMMITS + self.name, {"time": record.created, "present": True})
            deployment.remove_old_versions()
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
                self.store.client.put(COMMITS + self.name, {"time": time.time(), "present": False})
                removal.remove()
        return {"removed": resources, "kept": kept}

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
            if record is None or _is_outdated(self.store, self.name, record):
                return "not rolled back: the master has no record of the previous version"
            deployment = RecordDeployment(self.engine, self.store, self.name, record, peers, self._site)
            deployment.deploy(lock)
            deployment.wait_healthy(interruptible=False)
            deployment.remove_old_versions()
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
