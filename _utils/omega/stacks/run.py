"""
Deploy and remove stacks with the Docker CLI, on one manager at a time and only if something would change.

A dry run (omega.stacks.proxy) determines the changes, so manual changes are detected and test=True is exact.
"""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any

from omega.board.site import nodes as site_nodes
from omega.cluster.consul import lock as consul_lock
from omega.cluster.swarm import confinement, maintenance, network_mtu, overlay_mtu
from omega.cluster.swarm.api import Change, Engine, SwarmError, describe
from omega.cluster.swarm.data_labels import Peers
from omega.cluster.swarm.record import PREFIX, SwarmStore
from omega.cluster.swarm.tasks import Convergence, restart_stopped
from omega.cluster.swarm.waits import reconnecting, retried
from omega.stacks import check, data_rules, diff, files, route_networks, routing
from omega.stacks.command import StackCommand
from omega.stacks.data_guard import DataGuard
from omega.stacks.image_volumes import ImageVolumes
from omega.system import dockerd, job, routes, swarm_conflicts
from omega.system.constraints import constraints_of
from omega.system.dockerd import STACK_NAME
from omega.system.errors import line
from omega.system.polling import InProgress, NotYet, TimedOut, until

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from omega.stacks.proxy import Mutation

_REMOVED = {"old": "present", "new": "absent"}
INGRESS_TIMEOUT = 900  # seconds; each manager takes at least 20
RUNNING = ("pending", "assigned", "accepted", "preparing", "ready", "starting", "running")


def without_ports(ports: list[dict[str, Any]]) -> Change:
    """Return a function that removes published ports from a service spec."""

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        spec["EndpointSpec"]["Ports"] = [port for port in spec["EndpointSpec"]["Ports"] if port not in ports]
        return spec

    return change


def with_platforms(spec: dict[str, Any], deployed: dict[str, Any]) -> dict[str, Any]:
    """
    Return a service spec with the platforms of the deployed spec, if both have the same image.

    The CLI sends an image's platforms only when it queries the registry. Any later deployment would erase them, and
    Swarm could then choose a node whose architecture the image lacks.
    """
    task = spec.get("TaskTemplate") or {}
    old_task = deployed.get("TaskTemplate") or {}
    placement = task.get("Placement") or {}
    platforms = (old_task.get("Placement") or {}).get("Platforms")
    image, old_image = ((item.get("ContainerSpec") or {}).get("Image") for item in (task, old_task))
    if not platforms or placement.get("Platforms") or image != old_image:
        return spec
    return {**spec, "TaskTemplate": {**task, "Placement": {**placement, "Platforms": platforms}}}


def without_raw_sockets(spec: dict[str, Any]) -> dict[str, Any]:
    """
    Return a service spec without the capability NET_RAW, unless it adds that.

    All of a node's tasks are on docker_gwbridge. With forged ARP packets, one could read the traffic of the others.
    """
    container = spec["TaskTemplate"]["ContainerSpec"]
    added, dropped = (container.get(key) or [] for key in ("CapabilityAdd", "CapabilityDrop"))
    if {"ALL", "CAP_NET_RAW"} & {*added, *dropped}:
        return spec
    container = {**container, "CapabilityDrop": [*dropped, "CAP_NET_RAW"]}
    return {**spec, "TaskTemplate": {**spec["TaskTemplate"], "ContainerSpec": container}}


class StackOperation:
    """
    The base class of the operations on one stack.

    :param store: provides the stack's lock in Consul
    :param name: the stack's name
    :param site: the pillar's `rpiomega`, for its remote nodes
    """

    def __init__(
        self, engine: Engine, store: SwarmStore, name: str, timeout: float = 300, site: dict[str, Any] | None = None
    ) -> None:
        files.check_name(name)
        self.engine = engine
        self.store = store
        self.name = name
        self.timeout = timeout
        self.remote = site_nodes.remote(site or {})
        self.tunnel_mtu = site_nodes.tunnel_mtu(site or {})
        self.changes: dict[str, dict[str, Any]] = {}
        self.warnings: list[str] = []

    def _preflight(self, test: bool) -> tuple[bool | None, str] | None:
        """Return (result, comment) if this node cannot manage stacks, otherwise None."""
        return retried(lambda: self._check_manager(test), self.engine, test)

    def _check_manager(self, test: bool) -> tuple[bool | None, str] | None:
        local = self.engine.local()
        if local.leaderless:
            raise SwarmError("no_leader", describe(local))
        if test and local.state != "active":
            return None, f"{self.store.node}: would change once swarm.member has made it a manager ({describe(local)})"
        if not local.control or local.state != "active":
            return False, f"{self.store.node}: {describe(local)}; stacks are managed on managers"
        return None

    def _lock(self, stack: str = "", longer: float = 0) -> AbstractContextManager[consul_lock.Lock]:
        key = f"{PREFIX}stacks/{stack or self.name}"
        return consul_lock.hold(self.store.client, key, self.store.node, wait=self.timeout + longer)

    def _wait_until_clear(
        self,
        probe: Callable[[], list[str]],
        failure: str,
        in_progress: Callable[[], bool] = lambda: False,
        timeout: float = 0,
    ) -> None:
        """Poll until `probe` returns no problems. After the timeout, raise SwarmError with `failure`.

        :param in_progress: returns whether a node is at work on the problems, which restarts the timeout
        :param timeout: seconds; default: that of the operation
        """

        def cleared() -> bool:
            if problems := "; ".join(probe()):
                raise InProgress(problems) if in_progress() else NotYet(problems)
            return True

        def refused(late: TimedOut) -> SwarmError:
            return SwarmError(
                "refused", f"stack {self.name}: {failure} after {late.timeout:.0f} s: {late.error or late.seen}"
            )

        until(reconnecting(cleared, self.engine), timeout or self.timeout, f"stack {self.name}", failure=refused)

    def _check_maintenance(self) -> None:
        """Raise SwarmError ("refused") if a service waits for a node in maintenance, which may take days."""
        nodes = {node.id: node for node in self.engine.nodes()}
        in_maintenance = maintenance.node_ids(nodes.values())
        for service in self.engine.listed("services", {"label": f"{STACK_NAME}={self.name}"}):
            name = service["Spec"]["Name"]
            node_id = maintenance.awaited_node(constraints_of(service["Spec"]), in_maintenance)
            if node_id:
                node = nodes[node_id].hostname or node_id
                raise SwarmError(
                    "refused",
                    f"stack {self.name} is not deployed: service {name} waits for {node}, which is in maintenance",
                    f"run `rpiomega maintenance {node} --end`, then apply again",
                )

    def _require_ingress(self, own_routes: routing.Routing, specs: list[dict[str, Any]]) -> None:
        if any(map(own_routes.is_routed, specs)) and not self.engine.network_id(routes.APPS_NETWORK):
            raise SwarmError("refused", f"stack {self.name}: the ingress is not deployed", "run `rpiomega apply`")

    @contextlib.contextmanager
    def _attached(self, own_routes: routing.Routing, specs: list[dict[str, Any]]) -> Iterator[None]:
        """Attach Traefik to the stack's network if `specs` need it; after the block, wait until it has restarted."""
        if not own_routes.needs_network(specs):
            yield
            return
        with self._lock(routes.INGRESS_STACK):
            if is_new := not route_networks.is_attached(self.engine, own_routes.network):
                route_networks.attach(self.engine, own_routes.network, self.tunnel_mtu)
            yield
        if is_new:
            job.progress(f"waiting for the ingress to join the network of {self.name}")
            convergence = Convergence(self.engine, routes.INGRESS_STACK, True)
            failure = "the ingress has not restarted"
            self._wait_until_clear(convergence.unfinished, failure, timeout=max(self.timeout, INGRESS_TIMEOUT))


class StackDeployment(StackOperation):
    """One run of `swarm.stack`."""

    is_recorded = False  # `rpiomega deploy` has already provided for its images' volumes and its read-only paths

    def __init__(
        self,
        engine: Engine,
        store: SwarmStore,
        name: str,
        compose: files.Compose,
        fetch: Callable[[str, str], str],
        peers: Peers,
        **options: Any,
    ) -> None:
        self._site = options.pop("site", None) or {}
        super().__init__(engine, store, name, options.pop("timeout", 300), self._site)
        self._routing: routing.Routing  # set by `_spec_changes`
        self.compose = compose
        self.fetch = fetch
        self.wait = options.pop("wait", True)
        self._command = StackCommand(name, **options)
        self._guard = DataGuard(engine, store, peers, self._site)
        self._image_volumes = ImageVolumes(engine)
        self._mutations: list[Mutation] = []
        self._deployed_specs: dict[str | None, dict[str, Any]] = {}
        self._idle: list[str] = []
        self._started = time.time()

    def run(self, test: bool = False) -> tuple[bool | None, str]:
        """Deploy the stack if needed, and return (result, comment). `changes` has the actual or predicted changes."""
        try:
            with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:  # mode 0700
                return self._run(folder, test)
        finally:
            self.engine.close()

    def _run(self, folder: str, test: bool) -> tuple[bool | None, str]:
        refusal = self._preflight(test)
        if refusal:
            return refusal
        if reason := self._skip_reason():
            return self._skipped(reason)
        self._command.prepare_files(self.compose, folder, self.fetch)
        if test:
            self.changes = self._planned() or self._restart_stopped(test)
            if self.changes:
                return None, f"stack {self.name} would be deployed"
            return True, self._unchanged_comment(test)
        # Asking a node for its data is slow. If the specs change, do it only once, under the lock.
        if self._spec_changes() or self._data_changes():
            # The holder may be waiting for the ingress to restart.
            with self._lock(longer=INGRESS_TIMEOUT if self._routing.needs_network(self._specs()) else 0) as lock:
                if reason := self._skip_reason():
                    return self._skipped(reason)
                retried(self._check_maintenance, self.engine)
                planned = self._planned()  # another manager may have been faster
                if planned:
                    lock.check()
                    self._deploy(planned)
                    self._verify_idempotent()
                    self._check_networks()
        self.changes.update(self._restart_stopped(test))
        if self.wait:
            self._wait(bool(self.changes))
        return (
            True,
            f"stack {self.name} was deployed{self._running_note()}" if self.changes else self._unchanged_comment(test),
        )

    def _skip_reason(self) -> str:
        """Return why this version must not be deployed any more, or "". See omega.stacks.deployed."""
        return ""

    def _skipped(self, reason: str) -> tuple[bool, str]:
        self.warnings.append(reason)
        return True, f"stack {self.name} was skipped"

    def _restart_stopped(self, test: bool) -> dict[str, dict[str, Any]]:
        """Restart stopped services that Swarm considers complete, and return the changes."""
        names = retried(
            lambda: restart_stopped(self.engine, self.name, dockerd.ONE_SHOT, self._started, test), self.engine
        )
        self.warnings += [
            f"service {name} had exited with code 0, so `on-failure` did not restart it; if it is meant to "
            "exit, set `restart_policy: {condition: none}`"
            for name in names
        ]
        return {f"task of {name}": {"old": "ended", "new": "started"} for name in names}

    def _specs(self) -> list[dict[str, Any]]:
        """Return the services of the last dry run."""
        return [item.body for item in self._mutations if item.kind == "services" and item.verb != "remove"]

    def _deploy(self, planned: dict[str, dict[str, Any]]) -> None:
        specs = self._specs()
        self._require_ingress(self._routing, specs)
        try:
            services = self.engine.services()
            self._remember_specs(services)
            for identity, ports in check.moved_ports(self._mutations, services).items():
                self.engine.update_service(identity, without_ports(ports))
            self._guard.set_labels()
            with self._attached(self._routing, specs):
                swarm_conflicts.retry(lambda: self._command.deploy(self.engine.base_url, self._rewrite))
        except SwarmError as error:
            self.changes = self._partial_changes(planned)
            partial = f" (already applied and kept: {', '.join(sorted(self.changes))})" if self.changes else ""
            raise SwarmError(error.kind, f"{error}{partial}") from None
        self.changes = planned

    def _remember_specs(self, services: list[dict[str, Any]]) -> None:
        self._deployed_specs = {service["Spec"]["Name"]: service["Spec"] for service in services}

    def _is_from_files(self, spec: dict[str, Any]) -> bool:
        """Return whether a service comes straight from the owner's compose files."""
        return not self.is_recorded and spec["Name"] != routing.SERVICE

    def _adapted(self, spec: dict[str, Any]) -> dict[str, Any]:
        if spec["Name"] == routing.SERVICE:
            spec = route_networks.with_current(spec, self.engine)
        else:
            spec = without_raw_sockets(self._routing.routed(spec))
        if self._is_from_files(spec):
            spec = data_rules.with_read_only_backups(spec, self._deployed_specs.get(spec["Name"], {}))
        spec = data_rules.with_named_volumes(spec)
        spec = data_rules.with_container_labels(spec)
        return confinement.confined(spec, self.remote)

    def _rewrite(self, kind: str, body: dict[str, Any]) -> dict[str, Any]:
        if kind == "services":
            body = with_platforms(body, self._deployed_specs.get(body.get("Name"), {}))
            return self._guard.guarded(self._adapted(body))
        # A network's MTU cannot be changed later, so it fits the tunnel even before the site has a remote node.
        return overlay_mtu.with_default(body, self.tunnel_mtu)

    def _check_networks(self) -> None:
        """Warn about oversized networks of this stack's services; `swarm.cluster` has checked only the old services."""
        if self.remote:
            deployed = {item.body.get("Name") for item in self._mutations if item.kind == "services"}
            oversized = network_mtu.oversized_networks(self.engine, self.remote, self.tunnel_mtu)
            self._warn(line(item.message, item.hint) for item in oversized if deployed.intersection(item.services))

    def _partial_changes(self, planned: dict[str, dict[str, Any]]) -> dict[str, dict[str, Any]]:
        """Return the changes that a failed deployment applied: those that were planned and are no longer pending."""
        try:
            remaining = retried(self._planned, self.engine)
        except SwarmError as error:
            self.warnings.append(f"stack {self.name}: cannot determine which changes were applied: {error}")
            return {}
        return {name: change for name, change in planned.items() if remaining.get(name) != change}

    def _wait(self, deployed: bool) -> None:
        convergence = Convergence(self.engine, self.name, deployed, self.remote)
        self._wait_until_clear(convergence.unfinished, "not all services run", lambda: convergence.pulling)
        self.warnings += convergence.warnings
        self._idle = convergence.idle

    def _running_note(self) -> str:
        exceptions = f" except {', '.join(self._idle)}" if self._idle else ""
        return f", all its services run{exceptions}" if self.wait else ""

    def _unchanged_comment(self, test: bool) -> str:
        if not test:
            return f"stack {self.name} is up to date{self._running_note()}"
        convergence = Convergence(self.engine, self.name, False, self.remote)
        remaining = convergence.unfinished()
        self.warnings += convergence.warnings
        return f"stack {self.name} is up to date" + (f", but: {'; '.join(remaining)}" if remaining else "")

    def _planned(self) -> dict[str, dict[str, Any]]:
        """Return all changes that a deployment would make."""
        specs = self._spec_changes()
        return {**self._data_changes(), **specs}

    def _spec_changes(self) -> dict[str, dict[str, Any]]:
        """Do a dry run, and return the changes to services, networks, configs and secrets."""
        self._mutations, warnings = self._command.dry_run(self.engine)
        services = [item for item in self._mutations if item.kind == "services" and item.verb != "remove"]
        # After the dry run, in which the Docker CLI has validated the files' structure.
        extensions = routing.read_extensions(self.name, self._command.files.paths)
        self._routing = routing.Routing(self.name, extensions, self._site)
        deployed = self.engine.services()
        self._remember_specs(deployed)
        for item in services:
            item.body = self._adapted(item.body)
        if self._routing.enabled:
            self._routing.check([item.body for item in services], deployed)
        self._warn(self._routing.warnings)
        for item in services:
            self._image_volumes.check_label(item.body, item.body["Name"] in self._deployed_specs)
        self._guard.check([item.body for item in services])
        for item in services:
            item.body = self._guard.guarded(item.body)
        self._warn(warnings)
        changes = diff.planned(self._mutations, self.engine)
        for spec in filter(self._is_from_files, self._specs()):
            name = spec["Name"]
            self._warn(self._image_volumes.check(spec, name in self._deployed_specs, f"service {name}" in changes))
        return self._command.redact(changes)

    def _data_changes(self) -> dict[str, dict[str, Any]]:
        """Return the data labels that the last dry run's services still need."""
        changes = self._guard.plan_labels()
        self._warn(self._guard.warnings)
        return self._command.redact(changes)

    def _warn(self, messages: Iterable[str]) -> None:
        for message in messages:
            if message not in self.warnings:
                self.warnings.append(message)

    def _verify_idempotent(self) -> None:
        remaining = self._planned()
        if remaining:
            fields = sorted({f"{name}: {field}" for name, changed in remaining.items() for field in changed})
            self.warnings.append(
                f"stack {self.name}: the engine stores different values than were sent, so every apply redeploys: "
                + "; ".join(fields)
            )


class StackRemoval(StackOperation):
    """One run of `swarm.stack_absent`: remove the services, then their resources, and wait for the tasks to stop."""

    def run(self, test: bool = False) -> tuple[bool | None, str]:
        """Remove the stack, and return (result, comment). `changes` has the actual or predicted changes."""
        try:
            return self._run(test)
        finally:
            self.engine.close()

    def _run(self, test: bool) -> tuple[bool | None, str]:
        refusal = self._preflight(test)
        if refusal:
            return refusal
        resources = self.resources()
        if not resources:
            return True, f"stack {self.name} is absent"
        if test:
            self.changes = dict.fromkeys(resources, _REMOVED)
            return None, f"stack {self.name} would be removed"
        with self._lock():
            self.remove()
        return True, f"stack {self.name} was removed"

    def remove(self) -> None:
        """Remove the stack, and wait for its tasks to stop. The caller holds the stack's lock."""
        self._wait_until_clear(self._remove, "not removed")

    def resources(self) -> dict[str, tuple[str, str]]:
        """Return {"service web_app": (kind, ID)} for everything that has the stack's label."""
        resources = {}
        for kind in ("services", "secrets", "configs", "networks"):
            for item in self.engine.listed(kind, {"label": f"{STACK_NAME}={self.name}"}):
                name = item.get("Name") or item["Spec"]["Name"]
                resources[f"{kind[:-1]} {name}"] = (kind, item.get("ID") or item["Id"])
        return resources

    def _remove(self) -> list[str]:
        """
        Remove the remaining resources, and return a message for each that is left. A network needs its tasks gone.
        """
        remaining = []
        for name, (kind, identity) in self.resources().items():
            try:
                self.engine.remove(kind, identity)
                self.changes[name] = _REMOVED
            except SwarmError as error:
                if error.kind != "not_found":
                    remaining.append(f"{name} ({error})")
        tasks = self.engine.listed("tasks", {"label": f"{STACK_NAME}={self.name}"})
        # The engine lets a job's task run to completion (measured on 20.10).
        running = [task for task in tasks if task["Status"]["State"] in RUNNING and task["DesiredState"] != "complete"]
        if running and self.remote:  # an instance that has ended never reports that its tasks have stopped
            ended = {node.id for node in self.engine.nodes() if node.hostname in self.remote and not node.ready}
            running = [task for task in running if task.get("NodeID") not in ended]
        return remaining + ([f"{len(running)} of its tasks are still running"] if running else [])
