"""
Stacks: deployed from compose files by the docker CLI, by one manager at a time, and only where something would change.

A dry run (omega.swarm.stack.proxy) shows what would change: so changes by hand are found, and test=True is exact.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from omega.consul import lock as consul_lock
from omega.core import dockerd
from omega.core.constraints import constraints_of
from omega.core.dockerd import STACK_NAME
from omega.swarm import maintenance
from omega.swarm.api import Change, Engine, SwarmError, describe
from omega.swarm.record import PREFIX, Store
from omega.swarm.stack import check, diff, files
from omega.swarm.stack.command import Command
from omega.swarm.stack.tasks import Judge, restart_stopped
from omega.swarm.waits import retried, wait

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from omega.swarm.stack.proxy import Noted

_GONE = {"old": "present", "new": "absent"}
RUNNING = ("pending", "assigned", "accepted", "preparing", "ready", "starting", "running")


def without(ports: list[dict[str, Any]]) -> Change:
    """Return what takes published ports out of a service's spec."""

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        spec["EndpointSpec"]["Ports"] = [port for port in spec["EndpointSpec"]["Ports"] if port not in ports]
        return spec

    return change


class Placement(Protocol):
    """Keeps a stack's services with their data: omega.services.pinning.Pinning, which documents these methods."""

    warnings: list[str]

    def plan(self, specs: Sequence[dict[str, Any]]) -> dict[str, dict[str, Any]]: ...
    def pinned(self, spec: dict[str, Any]) -> dict[str, Any]: ...
    def prepare(self) -> None: ...


class Stack:
    """
    :param store: for the lock in Consul
    :param name: the stack's name
    """

    def __init__(self, engine: Engine, store: Store, name: str, timeout: float = 300) -> None:
        files.check_name(name)
        self.engine, self.store, self.name, self.timeout = engine, store, name, timeout
        self.changes: dict[str, dict[str, Any]] = {}
        self.warnings: list[str] = []
        self._end = time.monotonic() + timeout

    def _refused(self, test: bool) -> tuple[bool | None, str] | None:
        """(result, why this node cannot act), None if it can."""
        return retried(lambda: self._problem(test), self.engine, test)

    def _problem(self, test: bool) -> tuple[bool | None, str] | None:
        local = self.engine.local()
        if local.leaderless:
            raise SwarmError("no_leader", describe(local))
        if test and local.state != "active":
            return None, f"{self.store.node}: would change once swarm.member has made it a manager ({describe(local)})"
        if not local.control or local.state != "active":
            return False, f"{self.store.node}: {describe(local)}; stacks are managed on managers"
        return None

    def _lock(self) -> AbstractContextManager[consul_lock.Lock]:
        return consul_lock.hold(self.store.client, f"{PREFIX}stacks/{self.name}", self.store.node, wait=self.timeout)

    def _until(self, look: Callable[[], list[str]], what: str) -> None:
        """Wait until `look()` returns an empty list of clauses."""
        left = wait(lambda: "; ".join(look()), self._end - time.monotonic(), self.engine)
        if left:
            raise SwarmError("refused", f"stack {self.name}: {what} after {self.timeout:g} s: {left}")


class Present(Stack):
    """One run of `swarm.stack`."""

    def __init__(
        self,
        engine: Engine,
        store: Store,
        name: str,
        compose: files.Compose,
        fetch: Callable[[str, str], str],
        placement: Placement,
        **options: Any,
    ) -> None:
        super().__init__(engine, store, name, options.pop("timeout", 300))
        self.compose, self.fetch, self.wait = compose, fetch, options.pop("wait", True)
        self._command, self._placement = Command(name, **options), placement
        self._noted: list[Noted] = []
        self._idle: list[str] = []
        self._began = time.time()

    def run(self, test: bool = False) -> tuple[bool | None, str]:
        """(result, comment); what was changed, or with `test` would be, is in `changes`."""
        try:
            with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:  # mode 0700
                return self._run(folder, test)
        finally:
            self.engine.close()

    def _run(self, folder: str, test: bool) -> tuple[bool | None, str]:
        refused = self._refused(test)
        if refused:
            return refused
        self._command.lay_out(self.compose, folder, self.fetch)
        planned = self._planned()
        if test:
            self.changes = planned or self._restarts(test)
            return (None, f"stack {self.name} would be deployed") if self.changes else (True, self._as_wanted(test))
        if planned:
            with self._lock() as lock:
                self._until(self._held, "services cannot be deployed")
                self._end = time.monotonic() + self.timeout  # for the services: a backup may have taken all of it
                planned = self._planned()  # another manager may have been faster
                if planned:
                    lock.check()
                    self._deploy(planned)
                    self._look_again()
        self.changes.update(self._restarts(test))
        if self.wait:
            self._wait(bool(self.changes))
        return True, f"stack {self.name} was deployed{self._and_runs()}" if self.changes else self._as_wanted(test)

    def _restarts(self, test: bool) -> dict[str, dict[str, Any]]:
        """Start the services again that were stopped and that Swarm takes for finished; return the changes."""
        names = retried(
            lambda: restart_stopped(self.engine, self.name, dockerd.ONE_SHOT, self._began, test), self.engine
        )
        self.warnings += [
            f"service {name} had ended with exit code 0, and `on-failure` does not start it then; if it is meant to "
            "end, write `restart_policy: {condition: none}`"
            for name in names
        ]
        return {f"task of {name}": {"old": "ended", "new": "started"} for name in names}

    def _held(self) -> list[str]:
        """
        Return a clause for each service that is held back for a while: a deployment sends all services of the stack.

        :raises SwarmError: "refused" if one waits for a node in maintenance, which may take days
        """
        found, nodes = [], {node.id: node for node in self.engine.nodes()}
        resting = maintenance.resting(nodes.values())
        for service in self.engine.listed("services", {"label": f"{STACK_NAME}={self.name}"}):
            name, why = service["Spec"]["Name"], diff.held(service["Spec"])
            node_id = maintenance.awaited(constraints_of(service["Spec"]), resting)
            if node_id:
                node = nodes[node_id].hostname or node_id
                raise SwarmError(
                    "refused",
                    f"stack {self.name} is not deployed: service {name} waits for {node}, where its data is; a "
                    "deployment would start it on another node, without its data; run `rpiomega maintenance "
                    f"{node} --end`, then apply again",
                )
            found += [f"service {name} {why}"] if why else []
        return found

    def _deploy(self, planned: dict[str, dict[str, Any]]) -> None:
        try:
            for identity, ports in check.moved_ports(self._noted, self.engine.services()).items():
                self.engine.update_service(identity, without(ports))
            self._placement.prepare()
            self._command.deploy(self.engine.base_url, self._placement.pinned)
        except SwarmError as error:
            self.changes = self._done(planned)
            went_on = f" (done before: {', '.join(sorted(self.changes))}; it stays)" if self.changes else ""
            raise SwarmError(error.kind, f"{error}{went_on}") from None
        self.changes = planned

    def _done(self, planned: dict[str, dict[str, Any]]) -> dict[str, dict[str, Any]]:
        """Return what a failed deployment has changed: the planned changes that are no longer left to do."""
        try:
            left = retried(self._planned, self.engine)
        except SwarmError as error:
            self.warnings.append(f"stack {self.name}: what was done before the failure cannot be read: {error}")
            return {}
        return {name: change for name, change in planned.items() if left.get(name) != change}

    def _wait(self, deployed: bool) -> None:
        judge = Judge(self.engine, self.name, deployed)
        self._until(judge.unfinished, "not all services run")
        self.warnings += judge.remarks
        self._idle = judge.idle

    def _and_runs(self) -> str:
        but = f" except {', '.join(self._idle)}" if self._idle else ""
        return f", all its services run{but}" if self.wait else ""

    def _as_wanted(self, test: bool) -> str:
        if not test:
            return f"stack {self.name} is as wanted{self._and_runs()}"
        judge = Judge(self.engine, self.name, False)
        left = judge.unfinished()
        self.warnings += judge.remarks
        return f"stack {self.name} is as wanted" + (f", but: {'; '.join(left)}" if left else "")

    def _planned(self) -> dict[str, dict[str, Any]]:
        self._noted, warnings = self._command.rehearse(self.engine)
        services = [item for item in self._noted if item.kind == "services" and item.verb != "remove"]
        data = self._placement.plan([item.body for item in services])
        for item in services:
            item.body = self._placement.pinned(item.body)
        self.warnings += [clause for clause in (*warnings, *self._placement.warnings) if clause not in self.warnings]
        return self._command.hidden({**data, **diff.planned(self._noted, self.engine)})

    def _look_again(self) -> None:
        left = self._planned()
        if left:
            fields = sorted({f"{name}: {field}" for name, changed in left.items() for field in changed})
            self.warnings.append(
                f"stack {self.name}: the engine shows other values than were sent, so each run deploys again: "
                + "; ".join(fields)
            )


class Absent(Stack):
    """One run of `swarm.stack_absent`: services first, then what they used, then until no task is left."""

    def run(self, test: bool = False) -> tuple[bool | None, str]:
        """(result, comment); what was removed, or with `test` would be, is in `changes`."""
        try:
            return self._run(test)
        finally:
            self.engine.close()

    def _run(self, test: bool) -> tuple[bool | None, str]:
        refused = self._refused(test)
        if refused:
            return refused
        there = self._there()
        if not there:
            return True, f"there is no stack {self.name}"
        if test:
            self.changes = dict.fromkeys(there, _GONE)
            return None, f"stack {self.name} would be removed"
        with self._lock():
            self._until(self._remove, "still there")
        return True, f"stack {self.name} was removed"

    def _there(self) -> dict[str, tuple[str, str]]:
        """{"service web_app": (kind, ID)} of all that carries the stack's label."""
        found = {}
        for kind in ("services", "secrets", "configs", "networks"):
            for item in self.engine.listed(kind, {"label": f"{STACK_NAME}={self.name}"}):
                name = item.get("Name") or item["Spec"]["Name"]
                found[f"{kind[:-1]} {name}"] = (kind, item.get("ID") or item["Id"])
        return found

    def _remove(self) -> list[str]:
        """Remove what is left; return clauses on what is there still. A network goes when its last task has."""
        left = []
        for name, (kind, identity) in self._there().items():
            try:
                self.engine.remove(kind, identity)
                self.changes[name] = _GONE
            except SwarmError as error:
                if error.kind != "not_found":
                    left.append(f"{name} ({error})")
        tasks = self.engine.listed("tasks", {"label": f"{STACK_NAME}={self.name}"})
        # The engine lets the task of a job go on to its end (measured on 20.10).
        running = [task for task in tasks if task["Status"]["State"] in RUNNING and task["DesiredState"] != "complete"]
        return left + ([f"{len(running)} of its tasks have not ended"] if running else [])
