"""`rpiomega upgrade`: call `upgrade.run` on the Salt master, show its progress, and reboot the master if required.

The upgrade itself is `omega.upgrade`, which needs no workstation. The call is not detached, so after Ctrl-C or a lost
connection the upgrade stops before its next step. The same command resumes it.
"""

from __future__ import annotations

import functools
import re
import time
from collections.abc import Iterable
from concurrent.futures import Future
from dataclasses import asdict, dataclass
from typing import Any

from omega.core import layout
from rpiomega.errors import BadInput, CallError, ChecksFailed, NodeError, Stopped, about_node
from rpiomega.node import schema
from rpiomega.node.steps.formula import SiteFile
from rpiomega.provision import preflight
from rpiomega.provision.bootstrap import Bootstrap
from rpiomega.provision.reboot import reboot
from rpiomega.remote import report
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Event, Node
from rpiomega.remote.phases import Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.site.load import unknown_node

# A dry run does not send the site file. If the master's differs, these sections override it.
VERSION_SECTIONS = {"docker", "consul", "b2"}


@dataclass(frozen=True)
class UpgradeOptions:
    """The arguments of `upgrade.run`, which describes them. `components` may also be ``salt``."""

    components: str = "all"
    canary: str = ""
    skip: tuple[str, ...] = ()
    reboot: bool = True
    backup: bool = True


@dataclass(frozen=True)
class PlannedStep:
    """A step in the master's plan; see `omega.upgrade.plan.UpgradeStep`."""

    action: str
    node: str
    reason: str
    downtime: dict[str, str]


@dataclass(frozen=True)
class PreflightProblem:
    """A failed preflight check in the result of a dry run."""

    kind: str
    message: str
    hint: str


@dataclass(frozen=True)
class UpgradeResult:
    """The return value of `upgrade.run`."""

    status: str
    steps: list[PlannedStep]
    problems: list[PreflightProblem]
    hint: str


def upgrade(session: Session, options: UpgradeOptions) -> None:
    """Upgrade the nodes, or print the plan in a dry run.

    :raises BadInput: the options name an unknown node or contradict each other
    :raises NodeError, NodesFailed: a preflight check or a step failed; ChecksFailed in a dry run
    """
    if problem := unknown_node(session.site, filter(None, (options.canary, *options.skip))):
        raise BadInput(problem)
    if options.canary in options.skip:
        raise BadInput(f"--canary and --skip both name {options.canary}")
    if options.components == "salt":
        run_phases(session, _salt_phases(session, options))
    else:
        run_phases(session, ClusterUpgrade(session, options).phases())


class ClusterUpgrade:
    """The phases of an upgrade of Docker, Consul, b2 or the system packages."""

    def __init__(self, session: Session, options: UpgradeOptions):
        self._session, self._options = session, options
        self._master = session.site.master.name

    def phases(self) -> list[Phase]:
        """Return the phases. A dry run has its own, because the master plans again when the upgrade starts."""
        check = Phase("Check the master", self._check_master, read_only=True)
        if self._session.dry_run:
            return [check, Phase("Plan the upgrade", self._print_plan, read_only=True)]
        return [check, Phase("Send the site file", self._send_site_file), Phase("Upgrade the nodes", self._upgrade)]

    def _check_master(self) -> None:
        """Connect to the master, and refuse a site file that belongs to another cluster."""
        with about_node(self._master):
            self._node = self._session.master()
            membership = preflight.membership(self._node.remote)
            for error, _ in preflight.refusals(self._session.site, {self._master: membership}).values():
                raise error

    def _send_site_file(self) -> bool:
        """Write the site file on the master, except in a dry run; return whether the master's file differed."""
        step = SiteFile(self._session.site_file.read_text(encoding="utf-8"))
        with about_node(self._master):
            return bool(self._node.steps([step], self._session.dry_run)[SiteFile].diff)

    def _print_plan(self) -> None:
        session = self._session
        site = session.site.model_dump(mode="json", include=VERSION_SECTIONS) if self._send_site_file() else None
        with about_node(self._master):
            result = self._call(self._node, test=True, site=site, read_only=True)
        session.say(*format_plan(result.steps, [name for name in session.site.nodes if name not in self._options.skip]))
        for problem in result.problems:
            session.warn(f"cannot start: {problem.message}", f"  next: {problem.hint}")
        if result.problems:
            raise ChecksFailed

    def _upgrade(self) -> None:
        """Run the upgrade in the worker of the master's row. The other workers only wait for their node's outcome."""
        session = self._session
        bulk = session.bulk(session.select(), all_at_once=True)
        progress = _Progress(bulk.rows, self._master)

        def work(row: Row) -> None:
            if row.name == self._master:
                try:
                    self._run_to_completion(row, progress)
                except Exception as error:  # noqa: BLE001 - `wait` raises it in the row of the node that failed
                    progress.fail(error)
                else:
                    progress.complete()
            progress.wait(row.name)

        bulk.run(work, session.pool.cancel)
        session.say(*(f"note: {note}" for note in bulk.rows[self._master].notes))
        bulk.check()
        session.say(f"log: {layout.UPGRADE_LOG} on {self._master}")

    def _run_to_completion(self, row: Row, progress: _Progress) -> None:
        """Call `upgrade.run`, and call it again after the reboot of the master that it asks for."""
        site = self._session.site
        remote = self._session.node(self._master, row).remote
        while True:
            row.start("plan")
            result = self._call(Node(remote, progress.handle))
            if result.status == "completed":
                return
            if result.status != "reboot_required":
                raise Stopped
            started = time.monotonic()
            remote = reboot(remote, site.master, site.network.manage)
            progress.step_finished(self._master, "reboot", round(time.monotonic() - started, 1))

    def _call(self, node: Node, **keywords: Any) -> UpgradeResult:
        arguments = {**asdict(self._options), "skip": ",".join(self._options.skip), "by": self._session.user}
        value = node.call("upgrade.run", arguments, **keywords)
        try:
            return schema.decode(UpgradeResult, value, "upgrade.run")
        except ValueError as error:
            hint = "run `rpiomega apply`"
            raise NodeError(f"the master sent an invalid result: {error}", hint) from None


class _Progress:
    """Shows each event of `omega.upgrade.report` in the row of its node. Cluster-wide steps go to the master's row."""

    def __init__(self, rows: dict[str, Row], master: str):
        self._rows, self._master = rows, master
        self._outcomes: dict[str, Future[None]] = {name: Future() for name in rows}
        self._last_action: dict[str, str] = {}  # by node
        self._current = master  # the node of the running step

    def handle(self, event: Event) -> None:
        """Handle an event of the call."""
        if event["event"] in ("note", "log"):
            self._rows[self._master].event(event)
        elif event["event"] != "progress":
            return
        elif event["what"] == "planned":
            self._last_action = {step["node"]: step["action"] for step in event["steps"]}
            for name in self._rows.keys() - self._last_action.keys() - {self._master}:
                self._end(name)
        elif event["what"] == "started":
            self._current = event["node"] or self._master
            row = self._rows[self._current]
            if not row.step:
                row.began = time.monotonic()  # do not count the time that the node has waited for the others
            row.start(event["action"])
        elif event["what"] == "finished":
            self.step_finished(self._current, event["action"], event["seconds"])

    def step_finished(self, name: str, action: str, seconds: float) -> None:
        """Show that a step has succeeded. A node's last step ends its row, but the master's row lasts until the end."""
        done = {"event": "done", "step": action, "status": "done", "seconds": seconds, "diff": [], "notes": []}
        self._rows[name].event(done)
        self._current = self._master
        if name != self._master and action == self._last_action.get(name):
            self._end(name)

    def complete(self) -> None:
        """End all rows successfully."""
        for name in self._rows:
            self._end(name)

    def fail(self, error: Exception) -> None:
        """End the row of the running step with the error, and stop the unfinished rows."""
        if isinstance(error, CallError) and not self._outcomes[self._current].done():
            self._end(self._current, error)
        else:
            self._end(self._master, error)
        for name in self._rows:
            self._end(name, Stopped())

    def wait(self, name: str) -> None:
        """Block until a node's row has ended; raise its error."""
        self._outcomes[name].result()

    def _end(self, name: str, error: Exception | None = None) -> None:
        outcome = self._outcomes[name]
        if outcome.done():
            return
        if error:
            outcome.set_exception(error)
        else:
            outcome.set_result(None)


def format_plan(steps: list[PlannedStep], names: Iterable[str] = ()) -> list[str]:
    """Return a line for each step, followed by a line for each service that the step stops.

    :param names: the nodes that were planned for; those without a step are listed as up to date
    """
    if not steps:
        return ["nothing to do"]
    outdated = {step.node for step in steps}
    up_to_date = [name for name in names if name not in outdated]
    width = max(len(name) for name in [*outdated, *up_to_date])
    rows = []
    for step in steps:
        rows.append((step.action, step.node, step.reason))
        rows += [("", "", f"service {service} stops: {reason}") for service, reason in step.downtime.items()]
    rows += [("", name, "nothing to do") for name in up_to_date]
    return [f"{action:<9} {node:<{width}}  {text}".rstrip() for action, node, text in rows]


def _salt_phases(session: Session, options: UpgradeOptions) -> list[Phase]:
    """Return the phases of a Salt upgrade, which the bootstrap performs: master and canary, then the other nodes."""
    master = session.site.master.name
    if master in options.skip:
        raise BadInput(f"{master} cannot be skipped: no minion may run a newer Salt than the master")
    first = session.select(filter(None, [master, options.canary]))
    others = [name for name in session.site.nodes if name not in first and name not in options.skip]
    return [
        Phase(
            f"Upgrade Salt ({', '.join(names)})",
            functools.partial(_bootstrap, session, names),
            read_only=session.dry_run,  # the bootstrap has its own dry run
        )
        for names in (first, others)
        if names
    ]


def _bootstrap(session: Session, names: list[str]) -> None:
    bulk = session.bulk(names, quiet=session.dry_run)
    Bootstrap(session).run(bulk)
    if session.dry_run:
        session.say(*(f"{row.name}: {_salt_change(row)}" for row in bulk.rows.values() if row.state == "done"))
    else:
        session.say(*report.notes(bulk))
    bulk.check()


def _salt_change(row: Row) -> str:
    """Summarize how a dry run of the bootstrap would change a node's Salt."""
    if diff := row.diffs.get("salt"):
        return next((line for line in diff if re.fullmatch(r"salt \S+ -> \S+", line)), diff[0])
    if row.diffs:
        return f"Salt is up to date, but the bootstrap would change: {', '.join(row.diffs)}"
    return "nothing to do"
