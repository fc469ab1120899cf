"""The workstation's `Cluster`: it runs the plans of `omega.plans` over SSH."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator, Mapping
from functools import cached_property
from typing import Any

from omega.agent import rpc
from omega.apps.migrate.rsync import RECEIVE, SEND, CopyPass
from omega.apps.records import record_store
from omega.apps.records.record_store import DeploymentRecord
from omega.apps.run.placement import Placement
from omega.plans.base import Plan
from omega.plans.cluster import Cluster, SiteFacts
from omega.plans.transport import SaltCall, Transport, User
from rpiomega.apps import lock, records
from rpiomega.apps.lock import DeploymentLock
from rpiomega.apps.overview import SwarmOverview, read_swarm
from rpiomega.errors import Stopped, about_node, on_interrupt
from rpiomega.remote import titles
from rpiomega.remote.bulk import Row
from rpiomega.remote.managers import connect, connect_master
from rpiomega.remote.node import Event, Node
from rpiomega.remote.relay import Peer, relay
from rpiomega.remote.session import Session
from rpiomega.site import Site


class SshCluster(Cluster):
    """The cluster of a session. It shares its readings of the swarm and the records with `ps`, `logs` and `config`.

    :param hosts: {name: connection} of machines that are no nodes, such as the old host of an import
    """

    def __init__(self, session: Session, hosts: Mapping[str, Node] | None = None) -> None:
        transport = SshTransport(session, hosts)
        super().__init__(site_facts(session.site), transport, TerminalUser(session), session.dry_run)
        self.session = session
        self.relay = transport.copy

    @cached_property
    def swarm(self) -> SwarmOverview:
        """The services and nodes when the command first asked. They include the placement, which saves a query."""
        return read_swarm(self.session)

    def _query_managers(self) -> tuple[str, Placement]:
        return self.swarm.manager.name, self.swarm.placement

    def _forget_swarm(self) -> None:
        super()._forget_swarm()
        vars(self).pop("swarm", None)

    def read_records(self) -> dict[str, DeploymentRecord]:
        return records.read(self.session)  # with the files of stacks, they may exceed the size of a call's answer

    def read_record(self, name: str) -> DeploymentRecord | None:
        return records.read(self.session, name).get(name) if record_store.NAME.fullmatch(name) else None


def site_facts(site: Site) -> SiteFacts:
    """Return what the plans need of a site."""
    has_only_disk = site.backup.disk and not site.backup.bucket
    return SiteFacts(
        addresses={name: node.address for name, node in site.nodes.items()},
        managers=[node.name for node in site.managers],
        remote=[name for name, node in site.nodes.items() if node.is_remote],
        backed_up=list(site.backed_up) if site.backup.enabled else [],
        ingress=site.ingress.address,
        domain=site.ingress.domain,
        has_pools=bool(site.replication.size),
        master=site.master.name,
        only_backup_disk=(site.backup_node, site.backup.disk) if has_only_disk else None,
    )


class SshTransport(Transport):
    """The SSH connections of a session. The base class documents the methods."""

    def __init__(self, session: Session, hosts: Mapping[str, Node] | None = None) -> None:
        self._session = session
        self._connections = dict(hosts or {})
        self._locks: list[DeploymentLock] = []

    def _connect(self, node: str) -> Node:
        if node not in self._connections:
            if node == self._session.site.master.name:
                connect_master(self._session)  # does not wait for a master that the swarm has lost too
            self._connections[node] = connect(self._session, node)
        return self._connections[node]

    def send(self, node: str, request: rpc.Request, read_only: bool) -> Any:
        with about_node(node):
            connection = self._connect(node)
            with self._waiting(node, request.function.rpartition(".")[2]):
                return connection.send(request, read_only)

    def _waiting(self, node: str, function: str) -> contextlib.AbstractContextManager[None]:
        return self._session.waiting(f"{node}: {titles.step(function)}")

    def send_all(self, nodes: Collection[str], request: rpc.Request, skip_failed: bool) -> dict[str, Any]:
        answers = {}

        def query(row: Row) -> None:
            node = self._session.node(row.name, row, wait=0 if skip_failed else None)
            answers[row.name] = node.send(request, read_only=True)

        bulk = self._session.run(nodes, query, quiet=True)
        if not skip_failed:
            bulk.check()
        return answers

    def call_salt(self, node: str, call: SaltCall) -> Any:
        connection = self._connect(node)

        def on_event(event: Event) -> None:
            if call.on_commit and event["event"] == "progress" and event.get("commit"):
                call.on_commit()
            else:
                connection.on_event(event)

        with self._waiting(node, call.function):
            manager = Node(connection.remote, on_event, connection.wait)
            return manager.call(call.function, call.arguments, read_only=call.read_only)

    def copy(self, source: str, target: str, copy_pass: CopyPass, roles: tuple[str, str] = (SEND, RECEIVE)) -> int:
        with (
            contextlib.closing(Peer(self._connect(source).remote, source, roles[0], copy_pass)) as sender,
            contextlib.closing(Peer(self._connect(target).remote, target, roles[1], copy_pass)) as receiver,
            self._session.waiting(f"copying from {source} to {target}", sender.amounts),
        ):
            relay(sender, receiver)
        return sender.sent

    @contextlib.contextmanager
    def lock(self, name: str, timeout: float) -> Iterator[None]:
        with lock.hold(self._session, name, timeout) as held:
            self._locks.append(held)
            try:
                yield
            finally:
                self._locks.remove(held)

    def resume_after(self, error: BaseException) -> bool:
        if self._session.pool.refusal or not isinstance(error, KeyboardInterrupt | Stopped):
            return False
        self._session.pool.stop.clear()
        return True

    def require_locks(self) -> None:
        for held in self._locks:
            held.require_held()


class TerminalUser(User):
    """The user of a session. The base class documents the methods."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def say(self, *lines: str) -> None:
        self._session.say(*lines)

    def say_once(self, line: str) -> None:
        self._session.say_once(line)

    def warn(self, *lines: str) -> None:
        self._session.warn(*lines)

    def show_logs(self, lines: list[str]) -> None:
        self._session.warn(*lines)

    def confirm(self, plan: Plan) -> bool:
        if not self._session.yes:
            self.show_plan(plan)
        return self._session.confirm()

    def ask(self, question: str, default: bool) -> bool:
        return self._session.ask(question, default)

    def on_interrupt(self, hint: str) -> contextlib.AbstractContextManager[None]:
        return on_interrupt(hint)
