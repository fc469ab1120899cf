"""
The table of the steps of `swarm.member`: the implementation, timeout and predicted outcome of each.

`omega.cluster.swarm.member.plan` decides which step comes next. "done" and "refuse" end a run and are not in the table.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Callable

from omega.cluster.swarm.api import MANAGER, WORKER
from omega.cluster.swarm.member import bootstrap, join, outcome, repair, roles, waiting
from omega.cluster.swarm.member.outcome import NEW
from omega.cluster.swarm.waits import POLL_INTERVAL

if TYPE_CHECKING:
    from omega.cluster.swarm.member.facts import MemberFacts, MemberStep
    from omega.cluster.swarm.member.run import MemberRun


@dataclass(frozen=True)
class ActionHandler:
    """A step that changes the engine or Consul."""

    do: Callable[[MemberRun, MemberFacts, MemberStep], None]  # executes the step
    after: Callable[[MemberFacts, MemberStep], MemberFacts]  # returns the predicted facts after the step
    # Returns the changes that test=True reports, from (facts before the first step, step).
    change: Callable[[MemberFacts, MemberStep], dict[str, Any]] = lambda facts, step: {}


@dataclass(frozen=True)
class WaitHandler:
    """A step that waits for another node, for the local engine or for the clock."""

    timeout: str  # name of a field of Timeouts
    after: Callable[[MemberFacts, MemberStep], MemberFacts]  # as in ActionHandler
    change: Callable[[MemberFacts, MemberStep], dict[str, Any]] = lambda facts, step: {}  # as in ActionHandler
    hint: Callable[[MemberRun, MemberFacts], str] = lambda run, facts: ""  # returns the hint for the timeout error
    # Called at each poll before the timeout; the last argument is True at the first poll.
    on_poll: Callable[[MemberRun, MemberFacts, MemberStep, bool], None] = lambda run, facts, step, first: None
    expired: Callable[[MemberRun, MemberFacts, MemberStep, WaitHandler], MemberStep | None] = (
        waiting.fail
    )  # called once the timeout has passed

    def seconds(self, run: MemberRun) -> float:
        """Return the timeout of this step in seconds."""
        return getattr(run.timeouts, self.timeout)

    def do(self, run: MemberRun, facts: MemberFacts, step: MemberStep) -> MemberStep | None:
        """Sleep for one poll, or call `expired` after the timeout. Return None to continue, or the final step."""
        first = step.kind not in run.since
        if run.timed_out(step.kind, self.seconds(run)):
            return self.expired(run, facts, step, self)
        self.on_poll(run, facts, step, first)
        time.sleep(POLL_INTERVAL)
        return None


def _changed(key: str, old: str | None, new: str) -> dict[str, Any]:
    return {key: {"old": old, "new": new}}


def _recorded(facts: MemberFacts, _step: MemberStep) -> dict[str, Any]:
    return _changed("swarm", "not recorded", f"manager of {facts.local.cluster_id}")


STEPS: dict[str, ActionHandler | WaitHandler] = {
    # Initialising the swarm.
    "bootstrap": ActionHandler(
        bootstrap.bootstrap,
        outcome.bootstrapped,
        lambda facts, step: _changed("swarm", "inactive", f"manager of {NEW}, initialised here"),
    ),
    "complete": ActionHandler(bootstrap.complete, outcome.recorded, _recorded),
    "adopt": ActionHandler(bootstrap.adopt, outcome.recorded, _recorded),
    "publish_token": ActionHandler(
        bootstrap.publish_token,
        outcome.token_published,
        lambda facts, step: _changed("worker token", facts.token_cluster or None, "published"),
    ),
    "wait_bootstrap": WaitHandler(
        "bootstrap",
        outcome.others_bootstrapped,
        hint=lambda run, facts: "see the result of the state on the managers, then run again",
    ),
    "wait_initializer": WaitHandler("initializer", outcome.others_bootstrapped),
    # Joining.
    "await_clock": WaitHandler("clock", outcome.clock_trusted, hint=waiting.clock_hint, expired=waiting.trust_clock),
    "await_leader": WaitHandler(
        "election", outcome.consul_has_leader, hint=lambda run, facts: "bring back its servers, run again"
    ),
    "wait_token": WaitHandler("promote", outcome.token_published),
    "join": ActionHandler(
        join.join,
        outcome.joined,
        lambda facts, step: _changed("swarm", "inactive", f"member of {outcome.cluster_of(facts)}"),
    ),
    "settle": WaitHandler(
        "join",
        outcome.settled,
        hint=waiting.connection_hint,
        on_poll=waiting.leave_if_unaccepted,
        expired=repair.restart_if_stalled,
    ),
    "publish": ActionHandler(
        bootstrap.publish,
        outcome.published,
        lambda facts, step: _changed("published", facts.own.role_now or None, facts.role),
    ),
    # Roles.
    "promote": ActionHandler(roles.promote, outcome.promoted, lambda facts, step: {"promoted": list(step.names)}),
    "demote": ActionHandler(roles.demote_own, outcome.demoted, lambda facts, step: _changed("role", MANAGER, WORKER)),
    "await_promotion": WaitHandler(
        "promote",
        outcome.promoted_itself,
        lambda facts, step: _changed("role", WORKER, MANAGER),
        hint=waiting.promotion_hint,
        on_poll=waiting.request_managers,
    ),
    "await_managers": WaitHandler(
        "promote",
        outcome.managers_joined,
        on_poll=waiting.record_expected,
        expired=waiting.end_without_managers,
    ),
    "await_successor": WaitHandler("promote", outcome.successors_promoted, expired=waiting.decide_without_successors),
    # Repairs.
    "abandon": ActionHandler(
        repair.abandon,
        outcome.abandoned,
        lambda facts, step: _changed("swarm state", "failed join", "inactive"),
    ),
    "restart": ActionHandler(
        repair.restart, outcome.restarted, lambda facts, step: _changed("engine", facts.local.error, "restarted")
    ),
    "reenter": ActionHandler(
        repair.reenter, outcome.left, lambda facts, step: _changed("NodeID", facts.local.node_id, NEW)
    ),
}
