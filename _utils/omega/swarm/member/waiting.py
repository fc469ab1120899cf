"""What a run of `swarm.member` does while it waits, and once the timeout of a wait has passed."""

from __future__ import annotations

from typing import TYPE_CHECKING, NoReturn, Protocol

from omega.swarm import check, clock
from omega.swarm.api import MANAGER
from omega.swarm.member import plan
from omega.swarm.member.facts import Facts, Step
from omega.swarm.member.repair_plan import DEMOTION
from omega.swarm.waits import CONTEND, Failed, logged

if TYPE_CHECKING:
    from collections.abc import Callable

    from omega.swarm.member.run import Run


class Bounded(Protocol):
    """What is used here of a `steps.Wait`; that module imports this one."""

    @property
    def hint(self) -> Callable[[Run, Facts], str]:
        """Returns what to do next."""

    def seconds(self, run: Run) -> float:
        """Return the timeout in this run."""


# -- while it waits: (run, facts, step, first) --------------------------------------------------------------


def request_managers(run: Run, facts: Facts, _step: Step, first: bool) -> None:
    """Ask the master, once, to call the managers."""
    if first:
        with logged("notifying the master that this node waits for a manager"):
            run.notify(facts.node)


def request_demotion(run: Run, facts: Facts, step: Step, first: bool) -> None:
    """Publish that this node waits to be demoted; managers serve only those whose run they see."""
    if not (facts.own.wish and facts.own.present):
        run.store.show_presence()  # a manager that the site calls a worker now has not done so yet
        run.store.publish(plan.entry_of(facts, DEMOTION))
    request_managers(run, facts, step, first)


def leave_if_unaccepted(run: Run, facts: Facts, _step: Step, _first: bool) -> None:
    """Give up a join that hangs on one manager: the engine has no identity yet, so nothing is lost."""
    if facts.local.unaccepted and run.over("pending", 2 * CONTEND):
        run.since.pop("pending")
        run.engine.leave()


def remember_expected(run: Run, facts: Facts, step: Step, _first: bool) -> None:
    """Keep the names of the managers-to-be that are waited for, for the comment."""
    run.expected.update(facts.expected.intersection(step.names))


# -- once the timeout has passed: (run, facts, step, wait); a Step that is returned ends the run --------------


def fail(run: Run, facts: Facts, step: Step, wait: Bounded) -> NoReturn:
    """Raise Failed with what was waited for and what to do next."""
    raise Failed(f"{step.reason} ({wait.seconds(run):g} s have passed)", wait.hint(run, facts), facts.node)


def trust_clock(run: Run, facts: Facts, step: Step, wait: Bounded) -> None:
    """Go on with a clock that nobody has confirmed, unless another node has written to Consul at a later time."""
    if clock.later(facts):
        fail(run, facts, step, wait)
    run.clock_trusted = True
    run.notes.append(f"its clock is not synchronised ({facts.clock}; {wait.seconds(run):g} s have passed)")


def decide_without_successors(run: Run, _facts: Facts, _step: Step, _wait: Bounded) -> None:
    """Go on without the managers that were to replace this one."""
    run.successors_late = True


def end_without_managers(_run: Run, facts: Facts, step: Step, _wait: Bounded) -> Step:
    """End the run with success: this node itself is as it should be."""
    return Step("done", "; ".join([f"still missing: {', '.join(step.names)}", *plan.held_back(facts)]))


# -- what to do next: (run, facts) --------------------------------------------------------------------------

SEE_ENGINE = "see `journalctl -u docker`"


def others_unreachable(run: Run) -> dict[str, str]:
    """Return {address: why it cannot be reached, or ""} of the site's other managers."""
    return check.managers_unreachable([check.with_port(address) for address in run.want.others.values()])


def see_connections(run: Run, facts: Facts) -> str:
    """Return which managers this node cannot reach; if it reaches all, the command that shows the engine's log."""
    broken = facts.local.state == "error"
    problems = others_unreachable(run) if broken else check.managers_unreachable(facts.local.managers)
    return "; ".join(filter(None, problems.values())) or SEE_ENGINE


def set_clock(_run: Run, _facts: Facts) -> str:
    """How the clock is set."""
    return "set it (`sudo timedatectl set-time`, or a time server the node reaches: `time.servers`), run again"


def be_promoted(run: Run, facts: Facts) -> str:
    """Who can promote this node, and which managers it cannot reach."""
    known = [check.with_port(entry.address) for entry in facts.published.values() if entry.role_now == MANAGER]
    closed = "; ".join(filter(None, check.managers_unreachable(known).values()))
    closed = f"; from this node {closed}" if closed else ""
    return f"it has joined as a worker; apply the state on {run.want.other_names}, that promotes it{closed}"


def be_demoted(run: Run, _facts: Facts) -> str:
    """Who can demote this node."""
    return f"apply the state on {run.want.other_names} at the same time, that demotes it"
