"""The steps of `swarm.member` that repair a damaged membership; the decisions are in `repair_plan`."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, cast

from omega.swarm import check
from omega.swarm.api import SwarmError
from omega.swarm.member import plan, waiting
from omega.swarm.member.gather import look
from omega.swarm.member.repair_plan import unanswered
from omega.swarm.member.roles import step_down
from omega.swarm.waits import CONTEND, Failed

if TYPE_CHECKING:
    from datetime import datetime

    from omega.swarm.member.facts import Facts, Step
    from omega.swarm.member.run import Run
    from omega.swarm.settings.key import Keyring

NEW_MEMBERSHIP = "of a new membership"


def unlock(run: Run, facts: Facts, _step: Step) -> None:
    """Unlock the swarm state with a kept key."""
    keyring = cast("Keyring", run.keyring)  # without one this step is not decided on
    refused = "no key"
    for key in keyring.keys() if keyring else ():
        try:
            run.engine.unlock(key)
        except SwarmError as error:
            if error.kind not in ("api", "locked"):
                raise
            refused = str(error)
            continue
        run.changes["swarm state"] = {"old": "locked", "new": f"unlocked with the key in {keyring.path}"}
        problem = check.gossip_closed(run.want.address)  # an unlock may leave it closed: see recover.ensure_gossip
        if problem:
            hint = "run `sudo systemctl restart docker` there, then apply again"
            run.warnings.append(f"no overlay network works on {facts.node} after the unlock ({problem}): {hint}")
        return
    raise Failed(
        f"{facts.node}: the key in {keyring.path} does not unlock the swarm state ({refused}); another "
        "manager shows the right one: `docker swarm unlock-key`; run `docker swarm unlock` on this node with it"
    )


def rejoin(run: Run, facts: Facts, _step: Step) -> None:
    """Leave with an expired certificate; the next step joins again."""
    _leave(run, facts)
    expired = cast("datetime", facts.local.expires).strftime("%Y-%m-%d %H:%M:%S UTC")
    run.changes["certificate"] = {"old": f"expired at {expired}", "new": NEW_MEMBERSHIP}


def reenter(run: Run, facts: Facts, _step: Step) -> None:
    """Leave with a NodeID that the node list lacks; the next step joins again."""
    _leave(run, facts)
    run.changes["NodeID"] = {"old": facts.local.node_id, "new": NEW_MEMBERSHIP}


def readdress(run: Run, facts: Facts, _step: Step) -> None:
    """Leave with the old address, a manager after its demotion; the next step joins again with the new one."""
    if not facts.local.control:
        _leave_old_address(run, facts)
        return
    with run.store.hold(CONTEND) as lock:  # one manager at a time: the next one sees this one missing
        facts = look(run)
        if plan.decide(facts).kind == "readdress":
            lock.check()
            step_down(run, facts)
            _leave_old_address(run, facts)


def _leave_old_address(run: Run, facts: Facts) -> None:
    _leave(run, facts)
    run.changes["address"] = {"old": facts.local.address, "new": facts.address}


def _leave(run: Run, facts: Facts) -> None:
    """Leave without force, after publishing the NodeID: by that the managers later find and remove the old entry."""
    local = replace(facts.local, state="inactive", control=False)
    run.store.publish(plan.entry_of(replace(facts, local=local)))
    try:
        run.engine.leave()
    except SwarmError as error:
        if error.kind != "error":
            raise
        raise SwarmError("pending", str(error)) from None  # its engine is just trying again to be a manager


def abandon(run: Run, _facts: Facts, _step: Step) -> None:
    """Leave after a join that has failed in the background."""
    local = run.engine.local()
    if local.state == "error" and local.unaccepted:  # not one that has been accepted since
        run.engine.leave()
        run.changes["swarm state"] = {"old": f"a join that failed ({local.error})", "new": "inactive"}


def restart_if_silent(run: Run, facts: Facts, step: Step, wait: waiting.Bounded) -> None:
    """Once the timeout has passed: restart an engine that does not ask the managers again, though one of them answers.

    One whose promotion was interrupted by a restart asks only once (moby: noderunner.go, handleNodeExit).
    """
    asked_in_vain = facts.local.state == "error" and unanswered(facts.local.error)
    if run.restarted or not asked_in_vain or "" not in waiting.others_unreachable(run).values():
        waiting.fail(run, facts, step, wait)
    restart(run, facts, step)
    run.since.pop(step.kind)


def restart(run: Run, facts: Facts, step: Step) -> None:
    """Restart this node's engine, once."""
    run.restarted = True
    problem = run.restart(facts.node)
    if problem:
        hint = "run `sudo systemctl restart docker` there, then apply again"
        raise Failed(f"{facts.node}: {step.reason}; that failed ({problem}): {hint}")
    run.changes["engine"] = {"old": facts.local.error, "new": "restarted"}
