"""Callbacks of the waiting steps of `swarm.member`: at each poll, after the timeout, and for hints."""

from __future__ import annotations

from typing import TYPE_CHECKING, NoReturn, Protocol

from omega.cluster.swarm import check, clock
from omega.cluster.swarm.api import MANAGER
from omega.cluster.swarm.member import plan
from omega.cluster.swarm.member.facts import MemberFacts, MemberStep
from omega.cluster.swarm.waits import LOCK_ATTEMPT_TIMEOUT, StepFailed, best_effort

if TYPE_CHECKING:
    from collections.abc import Callable

    from omega.cluster.swarm.member.run import MemberRun


class TimedWait(Protocol):
    """The part of `steps.WaitHandler` that is used here; importing it would be circular."""

    @property
    def hint(self) -> Callable[[MemberRun, MemberFacts], str]:
        """The function that returns the hint for the timeout error."""

    def seconds(self, run: MemberRun) -> float:
        """Return the timeout of this step in seconds."""


# -- at each poll: (run, facts, step, first) -----------------------------------------------------------------


def request_managers(run: MemberRun, facts: MemberFacts, _step: MemberStep, first: bool) -> None:
    """At the first poll, send the event that makes the master's reactor call the managers."""
    if first:
        with best_effort("notifying the master that this node waits for a manager"):
            run.notify(facts.node)


def leave_if_unaccepted(run: MemberRun, facts: MemberFacts, _step: MemberStep, _first: bool) -> None:
    """Abort a join that hangs on one manager. The engine has no identity yet, so nothing is lost."""
    if facts.local.unaccepted and run.timed_out("pending", 2 * LOCK_ATTEMPT_TIMEOUT):
        run.since.pop("pending")
        run.engine.leave()


def record_expected(run: MemberRun, facts: MemberFacts, step: MemberStep, _first: bool) -> None:
    """Record which candidates the run waited for, to report those that never join."""
    run.expected.update(facts.expected.intersection(step.names))


# -- after the timeout: (run, facts, step, wait); returning a step ends the run ------------------------------


def fail(run: MemberRun, facts: MemberFacts, step: MemberStep, wait: TimedWait) -> NoReturn:
    """Raise StepFailed with the reason for the wait and its hint."""
    raise StepFailed(f"{step.reason} (timed out after {wait.seconds(run):g} s)", wait.hint(run, facts), facts.node)


def trust_clock(run: MemberRun, facts: MemberFacts, step: MemberStep, wait: TimedWait) -> None:
    """Continue with an unsynchronised clock, unless timestamps in Consul prove that it is behind."""
    if clock.evidence_of_lag(facts):
        fail(run, facts, step, wait)
    run.clock_trusted = True
    run.notes.append(f"the clock is not synchronised after {wait.seconds(run):g} s ({facts.clock})")


def decide_without_successors(run: MemberRun, _facts: MemberFacts, _step: MemberStep, _wait: TimedWait) -> None:
    """Continue without the managers that should replace this node."""
    run.successor_timed_out = True


def end_without_managers(_run: MemberRun, facts: MemberFacts, step: MemberStep, _wait: TimedWait) -> MemberStep:
    """End the run successfully: this node itself is in its desired state."""
    return MemberStep("done", "; ".join([f"still missing: {', '.join(step.names)}", *plan.promotion_problems(facts)]))


# -- hints: (run, facts) -------------------------------------------------------------------------------------

ENGINE_LOG_HINT = "see `journalctl -u docker`"


def others_unreachable(run: MemberRun) -> dict[str, str]:
    """Probe the site's other managers; return {address: why it is unreachable, or ""}."""
    return check.managers_unreachable([check.with_port(address) for address in run.spec.others.values()])


def connection_hint(run: MemberRun, facts: MemberFacts) -> str:
    """Name the unreachable managers, or point to the engine's log if all are reachable."""
    broken = facts.local.state == "error"
    problems = others_unreachable(run) if broken else check.managers_unreachable(facts.local.managers)
    return "; ".join(filter(None, problems.values())) or ENGINE_LOG_HINT


def clock_hint(_run: MemberRun, _facts: MemberFacts) -> str:
    """Explain how to set the clock."""
    return "set the clock (`sudo timedatectl set-time`) or configure a reachable server in `time.servers`, run again"


def promotion_hint(run: MemberRun, facts: MemberFacts) -> str:
    """Name the nodes that can promote this node, and the managers that are unreachable."""
    known = [check.with_port(entry.address) for entry in facts.published.values() if entry.role_now == MANAGER]
    closed = "; ".join(filter(None, check.managers_unreachable(known).values()))
    closed = f"; from this node {closed}" if closed else ""
    return f"the node has joined as a worker; apply the state on {run.spec.other_names} to promote it{closed}"
