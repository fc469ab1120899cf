"""`rpiomega upgrade`: call `upgrade.run` on the Salt master, show its progress, and reboot the master if required.

The upgrade itself is `omega.master.upgrade`, which needs no workstation. The call is not detached, so after Ctrl-C or a
lost connection the upgrade stops before its next step. The same command resumes it.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from typing import Any

from omega.board.formula.site_files import SiteFiles
from rpiomega.errors import BadInput, ChecksFailed, Stopped, about_node
from rpiomega.output.report import MAX_LISTED_NODES, node_list
from rpiomega.remote import boundary
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Event, Node
from rpiomega.remote.phases import Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.setup import preflight
from rpiomega.setup.reboot import reboot
from rpiomega.setup.site_sync import SiteSync
from rpiomega.site.load import unknown_node

# A dry run does not send the site file. If the master's differs, these sections override it.
VERSION_SECTIONS = {"docker", "consul", "ingress"}


@dataclass(frozen=True)
class UpgradeOptions:
    """The arguments of `upgrade.run`, which describes them."""

    components: str = "all"
    skip: tuple[str, ...] = ()
    reboot: bool = True
    backup: bool = True


@dataclass(frozen=True)
class PlannedStep:
    """A step in the master's plan; see `omega.master.upgrade.plan.UpgradeStep`."""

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
    warnings: list[str]
    hint: str


def upgrade(session: Session, options: UpgradeOptions) -> None:
    """Upgrade the nodes, or print the plan in a dry run.

    :raises BadInput: the options name an unknown node
    :raises NodeError, NodesFailed: a preflight check or a step failed; ChecksFailed in a dry run
    """
    if problem := unknown_node(session.site, options.skip):
        raise BadInput(problem)
    run_phases(session, ClusterUpgrade(session, options).phases())


class ClusterUpgrade:
    """The phases of an upgrade of Docker, Consul, Traefik, b2 or the system packages."""

    def __init__(self, session: Session, options: UpgradeOptions):
        self._session = session
        self._options = options
        self._master = session.site.master.name

    def phases(self) -> list[Phase]:
        """Return the phases. A dry run has its own, because the master plans again when the upgrade starts."""
        check = Phase("Check the master", self._check_master, read_only=True)
        if self._session.dry_run:
            title = "Plan the upgrade: update the package lists and test the states on every node"
            return [check, Phase(title, self._print_plan, read_only=True)]
        return [check, Phase("Send the site file", self._send_site_file), Phase("Upgrade the nodes", self._upgrade)]

    def _check_master(self) -> None:
        """Connect to the master, and refuse a site file that belongs to another cluster."""
        with about_node(self._master):
            self._node = self._session.master()
            membership = preflight.check_master(self._session.site, self._node.remote)
        self._sync = SiteSync(self._session, membership, folders=False)
        self._sync.require_seen(self._node)

    def _send_site_file(self) -> bool:
        """Write the site file on the master, except in a dry run; return whether the master's file differed."""
        with about_node(self._master), self._sync.sending() as step:
            return bool(self._node.steps([step], self._session.dry_run)[SiteFiles].diff)

    def _print_plan(self) -> None:
        session = self._session
        site = session.site.model_dump(mode="json", include=VERSION_SECTIONS) if self._send_site_file() else None
        result = self._plan(site)
        session.say(*format_plan(result.steps, [name for name in session.site.nodes if name not in self._options.skip]))
        for warning in result.warnings:
            session.warn(f"warning: {warning}")
        for problem in result.problems:
            session.warn(f"cannot start: {problem.message}", f"  next: {problem.hint}")
        if result.problems:
            raise ChecksFailed

    def _plan(self, site: dict[str, Any] | None) -> UpgradeResult:
        """Return the master's plan. That can take minutes, so a progress row shows that it still runs."""

        def plan(row: Row) -> UpgradeResult:
            return self._call(Node(self._node.remote, row.event), test=True, site=site, read_only=True)

        return self._session.run_one(self._master, plan)

    def _upgrade(self) -> None:
        # In a worker, so that the master's last lines are still printed after Ctrl-C.
        self._session.run_one(self._master, self._run_to_completion)
        self._session.say("upgrade complete")

    def _run_to_completion(self, row: Row) -> None:
        """Call `upgrade.run`, and call it again after the reboot of the master that it asks for."""
        session = self._session

        def report(line: str) -> None:
            row.log(line)
            session.say(line)

        def on_event(event: Event) -> None:
            if event["event"] == "progress":
                report(str(event["what"]))
            else:
                row.event(event)

        remote = session.node(self._master, row).remote
        while (status := self._call(Node(remote, on_event)).status) == "reboot_required":
            started = time.monotonic()
            remote = reboot(remote, session.site.master, session.site.network.manage)
            report(f"reboot {self._master}: done ({time.monotonic() - started:.0f} s)")
        if status != "completed":
            raise Stopped

    def _call(self, node: Node, **keywords: Any) -> UpgradeResult:
        arguments = {**asdict(self._options), "skip": ",".join(self._options.skip), "by": self._session.user}
        value = node.call("upgrade.run", arguments, **keywords)
        return boundary.decode(UpgradeResult, value, "upgrade.run")


def format_plan(steps: list[PlannedStep], names: Iterable[str] = ()) -> list[str]:
    """Return a line for each step, followed by a line for each service that the step stops.

    :param names: the nodes that were planned for; those without a step are listed as up to date
    """
    if not steps:
        return ["nothing to do"]
    outdated = {step.node for step in steps}
    up_to_date = [name for name in names if name not in outdated]
    width = max(len(name) for name in [*outdated, *up_to_date])
    if len(outdated) + len(up_to_date) > MAX_LISTED_NODES:
        rows = _summarized_rows(steps, up_to_date)
    else:
        rows = _step_rows(steps) + [("", name, "nothing to do") for name in up_to_date]
    return [f"{action:<9} {node:<{width}}  {text}".rstrip() for action, node, text in rows]


def _step_rows(steps: Iterable[PlannedStep]) -> list[tuple[str, str, str]]:
    rows = []
    for step in steps:
        rows.append((step.action, step.node, step.reason))
        for service, reason in step.downtime.items():
            rows.append(("", "", f"service {service} stops on this node: {reason}"))
    return rows


def _summarized_rows(steps: list[PlannedStep], up_to_date: list[str]) -> list[tuple[str, str, str]]:
    """Return the rows of a large cluster, in which consecutive nodes with the same steps are listed once."""

    def without_node(own_steps: list[PlannedStep]) -> list[PlannedStep]:
        return [replace(step, node="") for step in own_steps]

    by_node = [list(own_steps) for _, own_steps in itertools.groupby(steps, lambda step: step.node)]
    rows = []
    for _, alike in itertools.groupby(by_node, without_node):
        first, *others = alike
        rows += _step_rows(first)
        if others:
            rows.append(("", "", f"then the same for {node_list(own_steps[0].node for own_steps in others)}"))
    if up_to_date:
        rows.append(("", "", f"nothing to do for {node_list(up_to_date)}"))
    return rows
