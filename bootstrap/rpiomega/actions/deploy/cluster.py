"""The workstation's `Cluster`: it runs the plans of `omega.plans` over SSH."""

from __future__ import annotations

import contextlib
import json
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any, ParamSpec, TypeVar

from omega.apps import naming
from omega.apps.node.placement import Placement
from omega.apps.node.replicas import Replicas
from omega.apps.node.transfer.rsync import RECEIVE, SEND, CopyPass
from omega.apps.records import history, record_store
from omega.apps.records.placement_history import AppBackup
from omega.apps.records.record_store import DeploymentRecord
from omega.core import layout, process, rpc
from omega.core.service_data import BIND
from omega.plans.base import Plan
from omega.plans.cluster import Cluster, SiteFacts, decode_answer
from omega.plans.deploy import ReportBackup
from omega.plans.endpoints import Endpoints
from omega.plans.operations import not_deployed
from rpiomega.actions import app_backups, backup
from rpiomega.actions import restore as node_restore
from rpiomega.actions.build import stream
from rpiomega.actions.deploy import backup_summary, consent, lock, records
from rpiomega.actions.deploy.lock import DeploymentLock
from rpiomega.actions.managers import connect
from rpiomega.actions.services import Swarm, read_swarm
from rpiomega.apps import permissions
from rpiomega.apps.app import write_archive
from rpiomega.backup import restore as restores
from rpiomega.backup.restore import RestoreRequest
from rpiomega.errors import NodeError, about_node, on_interrupt
from rpiomega.node.steps.apps import ChangeApps, QueryApps, ReadPool
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.relay import Peer, relay
from rpiomega.remote.report import node_list
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import shell

P = ParamSpec("P")
Result = TypeVar("Result")


class SshCluster(Cluster):
    """The cluster of a session. The base class documents the methods."""

    def __init__(self, session: Session) -> None:
        site = session.site
        self.session = session
        self.dry_run = session.dry_run
        self.site = SiteFacts(
            addresses={name: node.address for name, node in site.nodes.items()},
            managers=[node.name for node in site.managers],
            remote=[name for name, node in site.nodes.items() if node.is_remote],
            backed_up=list(site.backed_up) if site.backup.enabled else [],
            ingress=site.ingress.address,
            domain=site.ingress.domain,
            has_pools=bool(site.replication.size),
            master=site.master.name,
        )
        self._connections: dict[str, Node] = {}
        self._lock: DeploymentLock | None = None

    def execute(self, plan: Plan, confirm: bool = False) -> bool:
        """Run a plan, or in a dry run print it; return whether it has run. `confirm`: print it and ask first."""
        self.say(*plan.notes)
        if plan.is_empty:
            return False
        must_ask = confirm and not self.session.yes
        if self.dry_run or must_ask:
            for phrase in plan.phrases():
                self.say(f"would {phrase}")
        if self.dry_run:
            return False
        if must_ask and not self.session.confirm():
            return False
        if self._lock:
            self._lock.require_held()
        with on_interrupt(plan.interrupt_hint):
            plan.run(self)
        return True

    # -- nodes ---------------------------------------------------------------------------------------------

    @cached_property
    def swarm(self) -> Swarm:
        """The services and nodes when the command first asked."""
        return read_swarm(self.session)

    @property
    def manager(self) -> str:
        return self.swarm.manager.name

    @property
    def placement(self) -> Placement:
        return self.swarm.placement

    def _connect(self, node: str) -> Node:
        if node not in self._connections:
            self._connections[node] = connect(self.session, node)
        return self._connections[node]

    def send(self, node: str, request: rpc.Request, read_only: bool) -> Any:
        with about_node(node):
            if read_only:
                return self._connect(node).step(QueryApps(request), dry_run=True)
            return self._connect(node).step(ChangeApps(request))

    def call_salt(
        self,
        node: str,
        function: str,
        arguments: Mapping[str, Any],
        *,
        read_only: bool = False,
        local: bool = False,
        detach: bool = False,
    ) -> Any:
        return self._connect(node).call(function, arguments, read_only=read_only, local=local, detach=detach)

    def query_all(
        self, nodes: Iterable[str], function: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs
    ) -> dict[str, Result]:
        """Return the result of `query` for each node; all run at once. Raise NodesFailed."""
        step = QueryApps(rpc.Request.of(function, *args, **kwargs))
        results = {}

        def query(row: Row) -> None:
            answer = self.session.node(row.name, row).step(step, dry_run=True)
            results[row.name] = decode_answer(row.name, function, answer)

        self.session.run(nodes, query, quiet=True).check()
        return results

    def read_replicas(self) -> Replicas:
        replicas = Replicas()

        def query(row: Row) -> None:
            if pool := self.session.node(row.name, row, wait=0).step(ReadPool(), dry_run=True):
                replicas.pools[row.name] = pool

        if self.site.has_pools:
            self.session.run(self.site.managers, query, quiet=True)
        return replicas

    # -- data ----------------------------------------------------------------------------------------------

    def copy(self, source: str, target: str, copy_pass: CopyPass) -> int:
        with (
            contextlib.closing(Peer(self._connect(source).remote, source, SEND, copy_pass)) as sender,
            contextlib.closing(Peer(self._connect(target).remote, target, RECEIVE, copy_pass)) as receiver,
        ):
            relay(sender, receiver)
        return sender.sent

    def upload(self, node: str, app: str, sources: Mapping[str, Path | bytes]) -> None:
        incoming = shell(naming.incoming_of(app))
        script = f"""
            set -e
            exec 2>&1
            rm -rf {incoming} {incoming}.part
            mkdir -p {shell(naming.folder_of(app))}
            mkdir --mode=700 {incoming}.part
            tar --extract --numeric-owner --same-permissions --warning=no-timestamp --directory {incoming}.part
            mv {incoming}.part {incoming}
            sync -f {incoming}
        """
        code, output = stream(self.session, self._connect(node), script, lambda sink: write_archive(sources, sink))
        if code:
            cause = f"cannot copy the project's files: {process.last_line(output)}"
            raise NodeError(cause, "see `df -h`", subject=node)

    def back_up(self, nodes: list[str]) -> dict[str, str]:
        bulk = backup.run(self.session, nodes, "backup").bulk
        if self.session.pool.stop.is_set():
            bulk.check()  # an interrupted backup has no error
        return {node: str(error) for node, error in bulk.errors.items()}

    def describe_backup(self, node: str, volumes: list[str]) -> list[str]:
        lines = backup_summary.read(self._connect(node), volumes)
        return lines + backup_summary.same_disk_warnings(self.session.site, node, volumes)

    def provide_backup(self, node: str, app: str, backup: AppBackup) -> list[str]:
        return app_backups.provide(self.session, app, backup, node)

    def restore_data(self, node: str, record: DeploymentRecord, snapshots: list[str]) -> None:
        version = record.app_version
        only = [f"volume {name}" for name in version.backed_up_volumes()]
        request = RestoreRequest("node", force=True, only=only, app=version.name, snapshots=snapshots)
        result = node_restore.run(self.session, node, request)
        self.say(*restores.describe(node, result))
        if failed := restores.failures(result):
            raise NodeError(f"this was not restored: {', '.join(failed)}", "see above")

    # -- the master's records ------------------------------------------------------------------------------

    def read_records(self) -> dict[str, DeploymentRecord]:
        return records.read(self.session)

    def read_record(self, name: str) -> DeploymentRecord | None:
        return records.read(self.session, name).get(name)

    def save_earlier_record(self, app: str, record: DeploymentRecord) -> None:
        self.call(self.session.site.master.name, record_store.save_earlier, layout.SECRETS, app, record)

    def save_record(self, name: str, record: DeploymentRecord) -> None:
        records.save(self.session, name, record)

    def read_earlier_record(self, app: str, version_id: str) -> DeploymentRecord | None:
        return self.query(self.session.site.master.name, record_store.read_earlier, layout.SECRETS, app, version_id)

    def read_history(self, app: str) -> list[history.HistoryEntry]:
        return self.query(self.session.site.master.name, history.read, layout.SECRETS, app)

    def add_to_history(self, app: str, entry: history.HistoryEntry, current: str) -> None:
        self.call(self.session.site.master.name, history.append, layout.SECRETS, app, entry, current)

    @contextlib.contextmanager
    def lock(self, name: str, timeout: float) -> Iterator[None]:
        with lock.hold(self.session, name, timeout) as self._lock:
            if not self.dry_run:
                vars(self).pop("swarm", None)
            try:
                yield
            finally:
                self._lock = None

    def delete_earlier_records(self, name: str) -> None:
        self.call(self.session.site.master.name, record_store.delete_history, layout.SECRETS, name)

    # -- Swarm services, through a manager's transaction ---------------------------------------------------

    def deploy_supervisor(self, app: str, record: DeploymentRecord, wait: bool) -> None:
        self._deploy_services(app, record, wait)

    def deploy_stack(self, name: str, record: DeploymentRecord) -> None:
        started = time.monotonic()
        hint = "Unless the deployment was complete, the manager rolls it back: `rpiomega ps` shows the result."
        with on_interrupt("Nothing was changed." if self.dry_run else hint):
            result = self._deploy_services(name, record, wait=True)
        changes = result["changes"]
        self.say(*_change_lines(changes, details=self.dry_run))
        if self.dry_run:
            self.say(f"stack {name} would be deployed" if changes else f"stack {name} is up to date")
            return

        endpoints = Endpoints()
        states = {}
        for key, service in result["services"].items():
            if service["nodes"]:
                states[key] = f"on {node_list(service['nodes'])}"
                self._add_endpoints(endpoints, key, service)
            else:
                states[key] = "no running task"
        endpoints.request(self, self.manager)
        outcome = f"was deployed in {time.monotonic() - started:.0f} s" if changes else "is up to date"
        self.say(f"stack {name} {outcome}", *endpoints.service_lines(states))
        self._report_new_data(changes)
        endpoints.require_answers()
        endpoints.require_acceptance(endpoints.routes)

    def _deploy_services(self, name: str, record: DeploymentRecord, wait: bool) -> dict[str, Any]:
        """Return the result of `swarm.deploy_stack`. Raise Refused (``not_deployed``) if it has failed."""
        arguments = {"name": name, "record": record.to_text(), "test": self.dry_run, "wait": wait}
        manager = records.transaction(self.session, name, record)
        result = manager.call("swarm.deploy_stack", arguments, read_only=self.dry_run)
        if "error" in result:
            raise not_deployed(self, result["error"], result["outcome"], result["logs"])
        for warning in result["warnings"]:
            self.warn(f"warning: {warning}")
        return result

    def _add_endpoints(self, endpoints: Endpoints, name: str, service: dict[str, Any]) -> None:
        for url in service["routes"]:
            endpoints.routes[url] = name
        for port in service["ports"]:
            # The routing mesh answers on every node; a port in host mode only where a task runs.
            nodes = service["nodes"] if port.get("PublishMode") == "host" else [self.manager]
            for node in nodes:
                if node in self.session.site.home_nodes:
                    address = self.site.addresses[node]
                    endpoints.add_port(name, address, port["PublishedPort"], port["TargetPort"], port["Protocol"])

    def _report_new_data(self, changes: dict[str, dict[str, Any]]) -> None:
        prefix = f"{BIND} mount "
        for node in self.site.addresses:
            placed = [key for key, change in changes.items() if key.startswith(prefix) and change.get("new") == node]
            if placed:
                paths = [key.removeprefix(prefix) for key in placed]
                ReportBackup(node, paths, volumes=paths).run(self)

    def preview_removal(self, name: str) -> dict[str, Any]:
        """Return what `swarm.remove_stack` would do. Raise CallError (``not_found``)."""
        manager = records.transaction(self.session, name, None)
        return manager.call("swarm.remove_stack", name=name, test=True, read_only=True)

    def remove_stack(self, name: str, timeout: int) -> None:
        manager = records.transaction(self.session, name, None)
        manager.call("swarm.remove_stack", {"name": name, "timeout": timeout})

    # -- the user ------------------------------------------------------------------------------------------

    def say(self, *lines: str) -> None:
        self.session.say(*lines)

    def warn(self, *lines: str) -> None:
        self.session.warn(*lines)

    def ask(self, question: str, default: bool) -> bool:
        if self.dry_run or self.session.yes or not sys.stdin.isatty():
            return default
        self.say(question)
        answer = input(f"[{'Y/n' if default else 'y/N'}] ").strip().lower()
        return answer in ("y", "yes") if answer else default

    def agrees(self, statement: str) -> bool:
        if self.session.yes or not sys.stdin.isatty():  # a script must not wait for an answer
            return False
        return consent.agrees(self.session, statement, "", default=False)

    def show_logs(self, lines: list[str]) -> None:
        self.session.warn(*lines)

    def describe_permissions(self, record: DeploymentRecord, node: str) -> list[str]:
        return permissions.lines(record.permissions, self.session.site, node)


def _change_lines(changes: dict[str, dict[str, Any]], details: bool) -> Iterator[str]:
    """Yield a line for each changed object of a stack; with `details` also one for each changed field."""
    for name, change in sorted(changes.items()):
        if "new" not in change:
            yield f"~ {name}"
            if details:
                for key, values in change.items():
                    yield f"    {key}: {json.dumps(values['old'])} -> {json.dumps(values['new'])}"
        elif change["new"] is None:
            yield f"- {name}"
        elif change["new"] == "present":
            yield f"+ {name}"
        else:
            yield f"+ {name} ({change['new']})"
