"""`update`, `rollback` and `move` on the Salt master, without the workstation. See _modules/app.py."""

from __future__ import annotations

import contextlib
import logging
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Protocol

from omega.apps.node import control, placement
from omega.apps.node.placement import Placement
from omega.apps.node.replicas import Replicas
from omega.apps.node.transfer.rsync import RECEIVE, SEND, CopyPass
from omega.apps.records import history, in_progress, record_store
from omega.apps.records.record_store import FAILURE_LOG, DeploymentRecord
from omega.core import files, layout, rpc
from omega.core.errors import BadInput, Failure, NodeError, Refused
from omega.master import channel
from omega.master.channel import Command, NodeChannel
from omega.plans import kept
from omega.plans import move as move_plan
from omega.plans.base import Plan
from omega.plans.cluster import Cluster, SiteFacts
from omega.plans.facts import read_app_record
from omega.plans.rollback import RollbackRequest, gather_rollback, plan_rollback
from omega.plans.update import UpdateOptions, gather_app, plan_update

log = logging.getLogger(__name__)

MAX_MESSAGES = 1000  # of one app


class Minions(Protocol):
    """Salt's jobs; see `omega.upgrade.minions`."""

    def start(self, name: str, function: str) -> None:
        """Start a function on a node."""

    def call(self, name: str, function: str) -> Any:
        """Return the result of a function on a node. Raise Failure."""


@dataclass
class Outcome:
    """
    The result for one app.

    :param result: as for a Salt state: False after a failure, None if a test run has found something to do
    :param plan: what was to be done; empty if nothing
    :param comment: what the command would have printed
    """

    result: bool | None
    plan: list[str] = field(default_factory=list)
    comment: list[str] = field(default_factory=list)


def update(cluster: MasterCluster, names: Sequence[str], options: UpdateOptions) -> dict[str, Outcome]:
    """Update these apps, or all, one after the other. Raise BadInput for a name that is no app."""
    apps = [name for name, record in cluster.read_records().items() if record.version]
    for name in names:
        if name not in apps:
            raise BadInput(f"there is no app {name}", "`salt '*' app.list` lists them; for a stack: rpiomega update")
    outcomes = {}
    for name in names or apps:
        try:
            with cluster.lock(name, options.timeout):
                facts = gather_app(cluster, name, read_app_record(cluster, name), options)
                outcomes[name] = cluster.execute(plan_update(facts, options))
        except Failure as error:
            outcomes[name] = Outcome(False, comment=[*cluster.take_messages(), str(error)])
    return outcomes


def move(cluster: MasterCluster, name: str, target: str, timeout: float, force: bool) -> Outcome:
    """
    Move an app.

    :param force: in place of the command's question, agree to a move that loses writes
    :raises Failure: the move was refused, and nothing was changed
    """
    if target not in cluster.site.addresses:
        raise BadInput(f"there is no node {target}", f"choose one of {', '.join(cluster.site.addresses)}")
    with cluster.lock(name, timeout):
        return _execute_confirmed(cluster, move_plan.prepare(cluster, name, target, timeout), force)


def restore_kept(cluster: MasterCluster, name: str, snapshot: str, timeout: int, force: bool) -> Outcome:
    """Start an app from a kept snapshot. `force` and the errors are as for `move`."""
    with cluster.lock(name, timeout):
        facts = kept.gather_restore(cluster, name, snapshot, timeout)
        if facts.target.compose != facts.current.compose:
            cause = "its version has other services or routes, which only the workstation deploys"
            raise Refused("other_routes", cause, f"rpiomega kept restore {name} {snapshot}")
        return _execute_confirmed(cluster, kept.plan_restore(facts), force)


def delete_kept(cluster: MasterCluster, name: str, snapshot: str, force: bool) -> Outcome:
    """Delete a kept snapshot. `force` and the errors are as for `move`."""
    return _execute_confirmed(cluster, kept.plan_deletion(cluster, name, snapshot), force)


def _execute_confirmed(cluster: MasterCluster, plan: Plan, force: bool) -> Outcome:
    if plan.loses_writes and not force and not cluster.dry_run:
        raise Refused("loses_writes", "; ".join(plan.notes), "to accept that, add force=True")
    return cluster.execute(plan)


def roll_back(cluster: MasterCluster, name: str, request: RollbackRequest) -> Outcome:
    """Return an app to an earlier version. Raise Failure if that was refused, and nothing was changed."""
    with cluster.lock(name, request.timeout):
        facts = gather_rollback(cluster, name, request)
        if facts.target.compose != facts.current.compose:
            cause = "that version has other services or routes, which only the workstation deploys"
            raise Refused("other_routes", cause, f"rpiomega rollback {name} {facts.entry.number}")
        return cluster.execute(plan_rollback(facts, request))


class MasterCluster(Cluster):
    """The cluster as the node `master` reaches it. The base class documents the methods. Call `close` at the end."""

    def __init__(self, site: SiteFacts, master: str, minions: Minions, dry_run: bool) -> None:
        self.site = site
        self.dry_run = dry_run
        self._master = master
        self._minions = minions
        self._listener = channel.Listener(site.addresses[master])
        self._channels: dict[str, NodeChannel] = {}
        self._messages: deque[str] = deque(maxlen=MAX_MESSAGES)
        self._failure_log: list[str] = []

    def close(self) -> None:
        """End the nodes' jobs, and stop listening."""
        for node_channel in self._channels.values():
            node_channel.close()
        self._listener.close()

    def execute(self, plan: Plan) -> Outcome:
        """Run a plan, unless this is a dry run."""
        self.say(*plan.notes)
        outcome = Outcome(True, plan.phrases())
        if not self.dry_run:
            try:
                plan.run(self)
            except Failure as error:
                outcome.result = False
                self.warn(str(error), *getattr(error, "__notes__", ()))
        elif not plan.is_empty:
            outcome.result = None
        outcome.comment = self.take_messages()
        return outcome

    # -- nodes ---------------------------------------------------------------------------------------------

    def _channel(self, node: str) -> NodeChannel:
        if node not in self._channels or not self._channels[node].is_open:
            self._minions.start(node, "app.serve")
            self._channels[node] = NodeChannel(node, self._listener.accept(node), self.say)
        return self._channels[node]

    def send(self, node: str, request: rpc.Request, read_only: bool) -> Any:
        node_channel = self._channel(node)
        node_channel.send(Command(request=request))
        return node_channel.result()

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
        node_channel = self._channel(node)
        node_channel.send(Command(salt=rpc.Request(function, dict(arguments))))
        return node_channel.result()

    def copy(self, source: str, target: str, copy_pass: CopyPass) -> int:
        sender = self._channel(source)
        receiver = self._channel(target)
        try:
            sender.send(Command(copy=copy_pass, role=SEND))
            with self._listener.accept(source) as from_source:
                receiver.send(Command(copy=copy_pass, role=RECEIVE))
                sent = channel.relay(from_source, self._listener.accept(target))
        except Failure:
            # The rollback must not take the answer to this copy for its own.
            sender.close()
            receiver.close()
            raise

        errors = []
        for end in (receiver, sender):
            try:
                end.result()
            except NodeError as error:
                errors.append(str(error))
        if errors:
            raise NodeError(f"the copy failed: {'; '.join(errors)}")
        return sent

    @cached_property
    def _swarm(self) -> tuple[str, Placement]:
        """The first manager that has a leader, and its view."""
        problems = []
        for node in sorted(self.site.managers, key=lambda node: node != self._master):
            try:
                return node, Placement(self.site.addresses, self.query(node, placement.read))
            except Failure as error:
                problems.append(f"{node}: {error.message}")
        raise Refused("no_manager", f"no swarm manager is available: {'; '.join(problems)}", "rpiomega status")

    @property
    def manager(self) -> str:
        return self._swarm[0]

    @property
    def placement(self) -> Placement:
        return self._swarm[1]

    def read_replicas(self) -> Replicas:
        replicas = Replicas()
        if not self.site.has_pools:
            return replicas
        for node_id, details in self.placement.swarm.nodes.items():
            node = self.placement.node_name(node_id)
            if details.down or node not in self.site.managers:
                continue
            with contextlib.suppress(Failure):  # as on the workstation, a manager that does not respond is left out
                if pool := self.query(node, control.read_pool):
                    replicas.pools[node] = pool
        return replicas

    # -- the records ---------------------------------------------------------------------------------------

    def read_records(self) -> dict[str, DeploymentRecord]:
        """Return the records of all apps and stacks."""
        return record_store.parse_all(record_store.read_all(layout.SECRETS))

    def read_record(self, name: str) -> DeploymentRecord | None:
        return self.read_records().get(name)

    def save_earlier_record(self, app: str, record: DeploymentRecord) -> None:
        try:
            record_store.save_earlier(layout.SECRETS, app, record)
        except OSError as error:
            raise NodeError(f"cannot save a record of {app}: {error}", "see `df -h`", subject=self._master) from None

    def save_record(self, name: str, record: DeploymentRecord) -> None:
        try:
            record_store.save(layout.SECRETS, name, record)
        except OSError as error:
            raise NodeError(f"cannot save the record of {name}: {error}", "see `df -h`", subject=self._master) from None

    def read_earlier_record(self, app: str, version_id: str) -> DeploymentRecord | None:
        return record_store.read_earlier(layout.SECRETS, app, version_id)

    def read_history(self, app: str) -> list[history.HistoryEntry]:
        return history.read(layout.SECRETS, app)

    def add_to_history(self, app: str, entry: history.HistoryEntry, current: str) -> None:
        history.append(layout.SECRETS, app, entry, current)

    @contextlib.contextmanager
    def lock(self, name: str, timeout: float) -> Iterator[None]:
        if not record_store.NAME.fullmatch(name):  # it becomes a path
            raise BadInput(f"invalid name {name!r}", "`salt '*' app.list` lists the apps")
        if self.dry_run:
            yield
            return
        with in_progress.hold(name, timeout):
            vars(self).pop("_swarm", None)
            yield

    # -- the job's result ----------------------------------------------------------------------------------

    def say(self, *lines: str) -> None:
        for text in lines:
            log.info("%a", text)
            self._messages.append(text)

    def warn(self, *lines: str) -> None:
        self.say(*lines)

    def show_logs(self, lines: list[str]) -> None:
        # Not in the result, which the job cache keeps.
        self._failure_log += lines
        files.write(FAILURE_LOG, "".join(f"{text}\n" for text in self._failure_log), 0o600)
        self.say(f"its last log lines are on {self._master}: sudo less {FAILURE_LOG}")

    def take_messages(self) -> list[str]:
        """Return the lines of `say` and `warn` since the last call."""
        messages = list(self._messages)
        self._messages.clear()
        return messages
