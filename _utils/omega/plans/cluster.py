"""The cluster, as a plan sees it. The workstation and Salt differ only in what `omega.plans.transport` describes."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, TypeVar

from omega.agent import rpc
from omega.apps.records import history, record_store
from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.apps.run import crashes, listing, placement
from omega.apps.run.placement import Placement
from omega.apps.run.replicas import Replicas
from omega.plans import backup_summary, permission_summary
from omega.plans.transport import SaltCall, Transport, User
from omega.system import layout
from omega.system.errors import BadInput, Failure, Refused

if TYPE_CHECKING:
    from typing import ParamSpec

    from omega.apps.migrate.rsync import CopyPass
    from omega.plans.base import Plan

    P = ParamSpec("P")
    Result = TypeVar("Result")

ROLLED_BACK = "not_deployed"  # the kind of an error


@dataclass(frozen=True)
class SiteFacts:
    """
    What the plans need of the site file.

    :param addresses: of all nodes, by name
    :param remote: the nodes outside the home network
    :param backed_up: the nodes that have backups
    :param ingress: its address; "" without an ingress
    :param has_pools: the managers are set up for replication
    :param master: the name of the Salt master
    :param only_backup_disk: (node, path) of the backup disk, if there is no bucket as well
    """

    addresses: Mapping[str, str]
    managers: Collection[str]
    remote: Collection[str] = ()
    backed_up: Collection[str] = ()
    ingress: str = ""
    domain: str = ""
    has_pools: bool = False
    master: str = ""
    only_backup_disk: tuple[str, str] | None = None


class Cluster:
    """
    The nodes, the master's records, and the user. All methods may raise Failure.

    :param dry_run: nothing may be changed, not even by a pull
    """

    def __init__(self, site: SiteFacts, transport: Transport, user: User, dry_run: bool = False) -> None:
        self.site = site
        self.transport = transport
        self.user = user
        self.dry_run = dry_run
        self._swarm: tuple[str, Placement] | None = None

    @contextlib.contextmanager
    def lock(self, name: str, timeout: float) -> Iterator[None]:
        """
        Keep other commands from changing an app or stack. Gather facts inside the block: `placement` is read again.

        A dry run takes no lock. Raise Refused (``locked``) after `timeout` seconds.
        """
        if not record_store.NAME.fullmatch(name):  # it becomes a path
            raise BadInput(f"invalid name {name!r}", "a name has lower-case letters, digits, - and _")
        if self.dry_run:
            yield
            return
        with self.transport.lock(name, timeout):
            self._forget_swarm()
            yield

    def execute(self, plan: Plan) -> bool:
        """Run a plan, after a confirmation if it needs one; in a dry run, show it. Return whether it has run."""
        self.say(*plan.notes)
        if plan.is_empty:
            return False
        if self.dry_run:
            self.user.show_plan(plan)
            return False
        if plan.needs_confirmation and not self.user.confirm(plan):
            return False
        self.transport.require_locks()
        with self.user.on_interrupt(plan.interrupt_hint):
            plan.run(self)
        return True

    # -- nodes ---------------------------------------------------------------------------------------------

    def call(self, node: str, function: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs) -> Result:
        """Run a function of `omega.agent.rpc_functions` on a node, and return its validated result."""
        request = rpc.Request.of(function, *args, **kwargs)
        return decode_answer(node, function, self.transport.send(node, request, read_only=False))

    def query(self, node: str, function: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs) -> Result:
        """Like `call`, for a short function that changes nothing."""
        request = rpc.Request.of(function, *args, **kwargs)
        return decode_answer(node, function, self.transport.send(node, request, read_only=True))

    def query_all(
        self, nodes: Collection[str], function: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs
    ) -> dict[str, Result]:
        """Return the result of `query` for each node."""
        answers = self.transport.send_all(nodes, rpc.Request.of(function, *args, **kwargs), skip_failed=False)
        return {node: decode_answer(node, function, answer) for node, answer in answers.items()}

    def query_available(
        self, nodes: Collection[str], function: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs
    ) -> dict[str, Result]:
        """Like `query_all`, but leave out the nodes that are down, fail, or send an invalid answer."""
        if not self.transport.fails_fast:
            nodes = [node for node in nodes if not self.placement.is_down(node)]
        answers = self.transport.send_all(nodes, rpc.Request.of(function, *args, **kwargs), skip_failed=True)
        results = {}
        for node, answer in answers.items():
            with contextlib.suppress(Refused):
                results[node] = decode_answer(node, function, answer)
        return results

    def copy(self, source: str, target: str, copy_pass: CopyPass) -> int:
        """Call `Transport.copy`."""
        return self.transport.copy(source, target, copy_pass)

    def describe_backup(self, node: str, volumes: list[str]) -> list[str]:
        """Return lines that say how a node's backups treat these volume names and bind mounts."""
        lines = backup_summary.read(self, node, volumes)
        return lines + backup_summary.same_disk_warnings(self.site, node, volumes)

    # -- where the apps are --------------------------------------------------------------------------------

    @property
    def manager(self) -> str:
        """The name of a manager that has a leader."""
        return self._read_swarm()[0]

    @property
    def placement(self) -> Placement:
        """Where the apps were when the command first asked."""
        return self._read_swarm()[1]

    def _read_swarm(self) -> tuple[str, Placement]:
        if not self._swarm:
            self._swarm = self._query_managers()
        return self._swarm

    def _forget_swarm(self) -> None:
        self._swarm = None

    def _query_managers(self) -> tuple[str, Placement]:
        """Return the first manager that has a leader, and its view. Raise Refused (``no_manager``)."""
        problems = []
        for node in sorted(self.site.managers, key=lambda node: node != self.site.master):
            try:
                return node, Placement(self.site.addresses, self.query(node, placement.read))
            except Failure as error:
                problems.append(f"{node}: {error.message}")
        raise Refused("no_manager", f"no swarm manager is available: {'; '.join(problems)}", "rpiomega status")

    def read_replicas(self) -> Replicas:
        """Return the status of replication on the managers that respond."""
        if not self.site.has_pools:
            return Replicas()
        pools = self.query_available(self.site.managers, listing.read_pool)
        return Replicas({node: pool for node, pool in pools.items() if pool})

    # -- the master's records ------------------------------------------------------------------------------

    def read_records(self) -> dict[str, DeploymentRecord]:
        """Return the records of all apps and stacks. Raise as `record_store.parse`."""
        return record_store.parse_all(self.query(self.site.master, record_store.read_all, layout.SECRETS))

    def read_record(self, name: str) -> DeploymentRecord | None:
        """Return the record of an app or stack; None if there is none. The other records may be damaged."""
        text = self.query(self.site.master, record_store.read_all, layout.SECRETS).get(name)
        return None if text is None else record_store.parse(text, name)

    def read_app_records(self) -> dict[str, AppRecord]:
        """Return `read_records` without those of stacks."""
        return record_store.only_apps(self.read_records())

    def save_record(self, name: str, record: DeploymentRecord | None) -> None:
        """Replace a record whose Swarm services need no change. None deletes it."""
        self.call(self.site.master, record_store.save, layout.SECRETS, name, record.to_text() if record else None)

    def save_earlier_record(self, app: str, record: AppRecord) -> None:
        """Keep a record for `read_earlier_record`, without making it the current one."""
        self.call(self.site.master, record_store.save_earlier, layout.SECRETS, app, record)

    def read_earlier_record(self, app: str, version_id: str) -> AppRecord | None:
        """Return the record of an app's version; None if the master no longer has it. The ID is untrusted."""
        return self.query(self.site.master, record_store.read_earlier, layout.SECRETS, app, version_id)

    def delete_earlier_records(self, name: str) -> None:
        """Delete the records of all earlier versions of an app or stack."""
        self.call(self.site.master, record_store.delete_history, layout.SECRETS, name)

    def read_history(self, app: str) -> list[history.HistoryEntry]:
        """Return `history.read`."""
        return self.query(self.site.master, history.read, layout.SECRETS, app)

    def add_to_history(self, app: str, entry: history.HistoryEntry, current: str) -> None:
        """Call `history.append`, with the user of this command as the author."""
        entry = replace(entry, author=history.author())
        self.call(self.site.master, history.append, layout.SECRETS, app, entry, current)

    # -- Swarm services, through a manager's transaction ---------------------------------------------------

    def deploy_supervisor(self, app: str, record: AppRecord, wait: bool) -> None:
        """Have a manager deploy an app's supervisor, and save the record. `wait`: until the supervisor runs."""
        self.deploy_services(app, record, wait)

    def deploy_services(self, name: str, record: DeploymentRecord, wait: bool) -> dict[str, Any]:
        """Return the result of `swarm.deploy_stack`, which saves the record. Raise Refused (``not_deployed``)."""
        arguments = {"name": name, "record": record.to_text(), "test": self.dry_run, "wait": wait}
        call = SaltCall(
            "swarm.deploy_stack", arguments, read_only=self.dry_run, on_commit=lambda: self.save_record(name, record)
        )
        result = self.transport.call_salt(self.manager, call)
        if "error" in result:
            raise not_deployed(self, result["error"], result["outcome"], result["logs"])
        for warning in result["warnings"]:
            self.warn(f"warning: {warning}")
        return result

    def preview_removal(self, name: str) -> dict[str, Any]:
        """Return what `swarm.remove_stack` would do. Raise Failure (``not_found``)."""
        call = SaltCall("swarm.remove_stack", {"name": name, "test": True}, read_only=True)
        return self.transport.call_salt(self.manager, call)

    def remove_stack(self, name: str, timeout: int) -> None:
        """Have a manager remove the record and the Swarm services of an app or stack, within `timeout` seconds."""
        arguments = {"name": name, "timeout": timeout}
        call = SaltCall("swarm.remove_stack", arguments, on_commit=lambda: self.save_record(name, None))
        self.transport.call_salt(self.manager, call)

    # -- the user ------------------------------------------------------------------------------------------

    def say(self, *lines: str) -> None:
        """Call `User.say`."""
        self.user.say(*lines)

    def warn(self, *lines: str) -> None:
        """Call `User.warn`."""
        self.user.warn(*lines)

    def ask(self, question: str, default: bool) -> bool:
        """Return `User.ask`; in a dry run, `default`."""
        if self.dry_run:
            return default
        answer = self.user.ask(question, default)
        self.transport.require_locks()  # the workstation may have slept at the question
        return answer

    def show_service_logs(self, logs: Mapping[str, list[str]]) -> None:
        """Call `User.show_logs` for {service: its last lines}."""
        shown = []
        for service, lines in logs.items():
            shown.append(f"last log lines of {service}:")
            shown += [f"  {line}" for line in lines]
        if shown:
            self.user.show_logs(shown)

    def describe_permissions(self, record: DeploymentRecord, node: str) -> list[str]:
        """Return a line for each permission that an app would have on a node."""
        return permission_summary.lines(record.permissions, self.site, node)


def decode_answer(node: str, function: Callable[..., Result], answer: Any) -> Result:
    """Return `rpc.decode_result`. Raise Refused (``invalid_answer``)."""
    try:
        return rpc.decode_result(function, answer)
    except ValueError as error:
        hint = "run `rpiomega apply` in case its modules are outdated; if it persists, the node may be compromised"
        raise Refused("invalid_answer", f"the node sent an invalid answer: {error}", hint, node) from None


def not_deployed(
    cluster: Cluster, cause: str, outcome: str, logs: dict[str, list[str]], kind: str = ROLLED_BACK
) -> Refused:
    """Show {failing service: its last log lines}, and return the error of a failed app or stack."""
    hint = ""
    for service, lines in logs.items():
        if known := crashes.find_cause(lines):
            hint = crashes.KNOWN_CAUSES[known].hint.format(node=f"the node of {service}")
    cluster.show_service_logs(logs)
    error = Refused(kind, cause, hint)
    error.add_note(outcome)
    return error
