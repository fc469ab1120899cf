"""
The control loop of the membership states: gather facts, decide (omega.cluster.swarm.member.plan), act, repeat.

`swarm.member` runs the loop to its end. `swarm.initialized` and `swarm.joined` stop it at an earlier goal. Every wait
has its own timeout, and a restarting engine or a Consul election is retried within it. Nothing is forced.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from omega.cluster.consul.client import ConsulError
from omega.cluster.swarm.api import MANAGER, SwarmError
from omega.cluster.swarm.member import plan
from omega.cluster.swarm.member import predict as prediction
from omega.cluster.swarm.member.gather import gather_facts
from omega.cluster.swarm.member.steps import STEPS, ActionHandler
from omega.cluster.swarm.waits import Retries, StepFailed, best_effort, missing_service

if TYPE_CHECKING:
    from omega.cluster.swarm.member.facts import MemberFacts, MemberStep
    from omega.cluster.swarm.member.run import MemberRun


def apply(run: MemberRun) -> tuple[bool, str]:
    """Take steps until the run's goal is reached; return (result, comment). `run.changes` is set even on failure."""
    try:
        return _apply(run)
    except (StepFailed, SwarmError, ConsulError) as error:
        return False, str(error)
    finally:
        with best_effort("ending this node's presence session in Consul"):
            run.store.end_presence()
        run.engine.close()


def predict(run: MemberRun) -> tuple[bool | None, str, dict[str, Any]]:
    """
    Return the (result, comment, changes) that `apply` would produce, for test=True. Writes nothing.

    :raises SwarmError, ConsulError: the engine or Consul is not running, or an error is permanent
    """
    try:
        facts = _facts_for_prediction(run)
    except StepFailed as error:
        return False, str(error), {}
    finally:
        run.engine.close()
    if reached := run.goal(facts):
        return True, f"{facts.node}: {reached}", {}
    problems, run.warnings = run.host_problems(facts)
    if problems and facts.local.state == "inactive":
        return False, f"{facts.node}: {'; '.join(problems)}", {}
    steps, predicted = prediction.simulate(facts, run.goal)
    *ahead, last = steps
    if last.kind == "refuse" and not any(isinstance(STEPS[step.kind], ActionHandler) for step in ahead):
        return False, f"{facts.node}: {last.reason}", {}
    run.shared.predicted = predicted
    changes = prediction.changes(facts, steps)
    if not changes and not run.goal(predicted):
        return True, _comment(run, last, facts), {}
    reasons = "; then ".join(step.reason for step in ahead)
    return None, f"{facts.node} would: {reasons}", changes


def _facts_for_prediction(run: MemberRun) -> MemberFacts:
    """Return the facts that the preceding state predicted, or else gather them, waiting out restarts and elections."""
    if run.shared.predicted:
        return run.shared.predicted
    retries = Retries(run.engine, run.spec.node)
    while True:
        began = time.monotonic()
        try:
            facts = gather_facts(run)
            step = plan.decide(facts)
            if run.goal(facts) or step.kind != "settle" or not facts.local.leaderless:
                return facts
            STEPS[step.kind].do(run, facts, step)  # the prediction needs the node list, and so a leader
        except (SwarmError, ConsulError) as error:
            if missing_service(error):
                raise
            retries.pause(error, began, run.timeouts.for_error(error))


def _apply(run: MemberRun) -> tuple[bool, str]:
    retries = Retries(run.engine, run.spec.node)
    while True:
        began = time.monotonic()
        try:
            facts = gather_facts(run)
            step = plan.decide(facts)
            if run.join_address and facts.local.state == "active":  # the join may have completed in the background
                new = f"member of {facts.local.cluster_id}, joined through {run.join_address}"
                run.changes.setdefault("swarm", {"old": "inactive", "new": new})
            if facts.local.state == "active" and step.kind != "settle":
                run.since.pop("settle", None)  # a later wait for the engine gets a new timeout
            if reached := run.goal(facts):
                return True, "; ".join([f"{facts.node}: {reached}", *run.notes])
            if step.kind not in STEPS:
                run.warnings += run.host_problems(facts)[1]
                run.notes += plan.missed(facts, run.expected)
                return step.kind == "done", _comment(run, step, facts)
            _show_presence(run, facts)
            last = STEPS[step.kind].do(run, facts, step)
            if last:
                return last.kind == "done", _comment(run, last, facts)
            retries.reset()
        except (SwarmError, ConsulError) as error:
            retries.pause(error, began, run.timeouts.for_error(error))


def _comment(run: MemberRun, step: MemberStep, facts: MemberFacts) -> str:
    text = f"{facts.node}: {step.reason}"
    if facts.stale:
        text += " (stale read: Consul has no leader, bring its servers back)"
    return "; ".join([text, *run.notes])


def _show_presence(run: MemberRun, facts: MemberFacts) -> None:
    """Show the managers that this candidate's run is in progress, so that they wait for it and promote it."""
    if facts.role != MANAGER or run.present:
        return
    run.store.show_presence()
    run.first_role = facts.own.role_now or None
    known = facts.local.control or facts.local.state in ("locked", "pending", "error")
    known = known and not facts.local.unaccepted
    run.store.publish(facts.own if known and facts.own.node_id else plan.membership_of(facts))
    run.present = True
