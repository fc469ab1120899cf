"""The steps of `swarm.member` that repair a damaged membership; the decisions are in `repair_plan`."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from omega.cluster.swarm.api import SwarmError
from omega.cluster.swarm.member import plan, waiting
from omega.cluster.swarm.member.repair_plan import is_connection_error
from omega.cluster.swarm.waits import StepFailed

if TYPE_CHECKING:
    from omega.cluster.swarm.member.facts import MemberFacts, MemberStep
    from omega.cluster.swarm.member.run import MemberRun

NEW_MEMBERSHIP = "of a new membership"


def reenter(run: MemberRun, facts: MemberFacts, _step: MemberStep) -> None:
    """Leave the swarm because this NodeID is missing from the node list; the next step rejoins."""
    _leave(run, facts)
    run.changes["NodeID"] = {"old": facts.local.node_id, "new": NEW_MEMBERSHIP}


def _leave(run: MemberRun, facts: MemberFacts) -> None:
    """Publish the NodeID, by which the managers later remove the old entry, and leave without force."""
    local = replace(facts.local, state="inactive", control=False)
    run.store.publish(plan.membership_of(replace(facts, local=local)))
    try:
        run.engine.leave()
    except SwarmError as error:
        if error.kind != "error":
            raise
        raise SwarmError("pending", str(error)) from None  # the engine is restarting its manager component


def abandon(run: MemberRun, _facts: MemberFacts, _step: MemberStep) -> None:
    """Leave after a join that has failed in the background."""
    local = run.engine.local()
    if local.state == "error" and local.unaccepted:  # check again: a manager may have accepted the node since
        run.engine.leave()
        run.changes["swarm state"] = {"old": f"failed join ({local.error})", "new": "inactive"}


def restart_if_stalled(run: MemberRun, facts: MemberFacts, step: MemberStep, wait: waiting.TimedWait) -> None:
    """
    After the timeout, restart an engine that has stopped contacting the managers although one is reachable.

    An engine whose promotion was interrupted by a restart tries only once (moby noderunner.go, handleNodeExit).
    """
    gave_up = facts.local.state == "error" and is_connection_error(facts.local.error)
    if run.restarted or not gave_up or "" not in waiting.others_unreachable(run).values():
        waiting.fail(run, facts, step, wait)
    restart(run, facts, step)
    run.since.pop(step.kind)


def restart(run: MemberRun, facts: MemberFacts, step: MemberStep) -> None:
    """Restart this node's engine, at most once per run."""
    run.restarted = True
    problem = run.restart(facts.node)
    if problem:
        hint = "run `sudo systemctl restart docker` there, then apply again"
        raise StepFailed(f"{facts.node}: {step.reason}; the restart failed ({problem}): {hint}")
    run.changes["engine"] = {"old": facts.local.error, "new": "restarted"}
