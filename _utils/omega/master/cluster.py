"""Runs plans on the Salt master, without the workstation. See _modules/app.py."""

from __future__ import annotations

import contextlib
import logging
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from omega.agent import rpc
from omega.apps.migrate.rsync import RECEIVE, SEND, CopyPass
from omega.apps.records import in_progress
from omega.apps.records.record_store import FAILURE_LOG
from omega.master import channel
from omega.master.channel import Command, NodeChannel
from omega.plans.base import Plan
from omega.plans.cluster import Cluster, SiteFacts
from omega.plans.facts import read_app_record
from omega.plans.transport import SaltCall, Transport, User
from omega.plans.update import UpdateOptions, gather_app, plan_update
from omega.system import files, job
from omega.system.errors import BadInput, Failure, NodeError, Refused

log = logging.getLogger(__name__)

MAX_MESSAGES = 1000  # of one app
UNCONFIRMED = "unconfirmed"  # the kind of an error
RECORD_FUNCTIONS = "omega.apps.records."


class Minions(Protocol):
    """Salt's jobs; see `omega.master.upgrade.minions`."""

    def start(self, name: str, function: str) -> None:
        """Start a function on a node."""

    def call(self, name: str, function: str) -> Any:
        """Return the result of a function on a node. Raise Failure."""


@dataclass
class AppOutcome:
    """
    The result for one app.

    :param result: as for a Salt state: False after a failure, None if a test run has found something to do
    :param plan: what was to be done; empty if nothing
    :param comment: what the command would have printed
    """

    result: bool | None
    plan: list[str] = field(default_factory=list)
    comment: list[str] = field(default_factory=list)


class PlanRunner:
    """A Salt function on the master that runs plans. `force` confirms them. Call `close` at the end."""

    def __init__(self, site: SiteFacts, minions: Minions, test: bool, force: bool = False) -> None:
        self._user = SaltUser(site.master, force)
        self._transport = TlsTransport(site, minions, self._user.say)
        self.cluster = Cluster(site, self._transport, self._user, dry_run=test)

    def close(self) -> None:
        """End the nodes' jobs."""
        self._transport.close()

    def run(
        self,
        app: str,
        timeout: float,
        prepare: Callable[[Cluster], Plan],
        lock: Callable[[Cluster, str, float], contextlib.AbstractContextManager[None]] = Cluster.lock,
    ) -> AppOutcome:
        """
        Prepare and execute a plan under an app's lock.

        :param timeout: seconds to wait for another command
        :param lock: for a plan that changes other apps too
        :raises Failure: the plan was refused or lacks `force`, and nothing was changed
        """
        with lock(self.cluster, app, timeout):
            plan = prepare(self.cluster)
            outcome = AppOutcome(True, plan.phrases())
            try:
                if not self.cluster.execute(plan) and not plan.is_empty:
                    outcome.result = None
            except Failure as error:
                if error.kind == UNCONFIRMED:
                    raise
                outcome.result = False
                self._user.warn(str(error), *getattr(error, "__notes__", ()))
        outcome.comment = self._user.take_messages()
        return outcome

    def update(self, names: Sequence[str], options: UpdateOptions) -> dict[str, AppOutcome]:
        """Update these apps, or all, one after the other. Raise BadInput for a name that is no app."""
        apps = list(self.cluster.read_app_records())
        for name in names:
            if name not in apps:
                hint = "`salt '*' app.list` lists them; for a stack: rpiomega update"
                raise BadInput(f"there is no app {name}", hint)
        return {name: self._update(name, options) for name in names or apps}

    def _update(self, app: str, options: UpdateOptions) -> AppOutcome:
        def prepare(cluster: Cluster) -> Plan:
            return plan_update(gather_app(cluster, app, read_app_record(cluster, app), options), options)

        try:
            return self.run(app, options.timeout, prepare)
        except Failure as error:
            return AppOutcome(False, comment=[*self._user.take_messages(), str(error)])


class TlsTransport(Transport):
    """The master's connections. `report` receives the nodes' status. The base class documents the methods."""

    fails_fast = False  # a minion that is off looks like a slow one

    def __init__(self, site: SiteFacts, minions: Minions, report: Callable[[str], object]) -> None:
        self._master = site.master
        self._minions = minions
        self._report = report
        self._listener = channel.Listener(site.addresses[site.master])
        self._channels: dict[str, NodeChannel] = {}

    def close(self) -> None:
        """End the nodes' jobs, and stop listening."""
        for node_channel in self._channels.values():
            node_channel.close()
        self._listener.close()

    def _channel(self, node: str) -> NodeChannel:
        if node not in self._channels or not self._channels[node].is_open:
            self._minions.start(node, "app.serve")
            self._channels[node] = NodeChannel(node, self._listener.accept(node), self._report)
        return self._channels[node]

    def send(self, node: str, request: rpc.Request, read_only: bool) -> Any:
        if node == self._master and request.function.startswith(RECORD_FUNCTIONS):
            return self._execute_here(request)  # at a commit, the master's own channel is busy with the transaction
        node_channel = self._channel(node)
        node_channel.send(Command(request=request))
        return node_channel.result()

    def _execute_here(self, request: rpc.Request) -> Any:
        try:
            return rpc.execute(request, job.Caller(lambda event: self._report(job.text_of(event))))
        except OSError as error:
            raise NodeError(f"cannot access the records: {error}", "see `df -h`", subject=self._master) from None

    def call_salt(self, node: str, call: SaltCall) -> Any:
        node_channel = self._channel(node)
        node_channel.send(Command(salt=rpc.Request(call.function, dict(call.arguments))))
        return node_channel.result(call.on_commit)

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

    def lock(self, name: str, timeout: float) -> contextlib.AbstractContextManager[None]:
        return in_progress.hold(name, timeout)


class SaltUser(User):
    """Collects the lines of a job's result, and answers no question. The base class documents the methods."""

    def __init__(self, master: str, force: bool) -> None:
        self._master = master
        self._force = force
        self._messages: deque[str] = deque(maxlen=MAX_MESSAGES)
        self._failure_log: list[str] = []

    def say(self, *lines: str) -> None:
        for text in lines:
            log.info("%a", text)
            self._messages.append(text)

    def show_plan(self, plan: Plan) -> None:
        """Do nothing: each `AppOutcome` has its plan."""

    def confirm(self, plan: Plan) -> bool:
        if not self._force:
            cause = "; ".join([*self.take_messages(), *[f"would {phrase}" for phrase in plan.phrases()]])
            raise Refused(UNCONFIRMED, cause, "to do that, add force=True")
        return True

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
