"""Simulate a run of the membership states for test=True, assuming that every step succeeds."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from omega.cluster.swarm.member.facts import MemberFacts, MemberStep
from omega.cluster.swarm.member.plan import decide
from omega.cluster.swarm.member.steps import STEPS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

MAX_STEPS = 12  # more than any successful run takes


def simulate(
    facts: MemberFacts, goal: Callable[[MemberFacts], str] = lambda facts: ""
) -> tuple[list[MemberStep], MemberFacts]:
    """
    Return the steps that a run would take, ending in "done" or "refuse", and the facts after them.

    :param goal: ends the run early, as MemberRun.goal does
    """
    steps: list[MemberStep] = []
    while len(steps) < MAX_STEPS:
        reached = goal(facts)
        step = MemberStep("done", reached) if reached else decide(facts)
        steps.append(step)
        if step.kind not in STEPS:
            break
        facts = STEPS[step.kind].after(facts, step)
    return steps, facts


def changes(facts: MemberFacts, steps: Iterable[MemberStep]) -> dict[str, Any]:
    """Return the changes of the predicted steps, with the keys that a real run uses."""
    found = {}
    for step in steps:
        if step.kind in STEPS:
            found.update(STEPS[step.kind].change(facts, step))
    return found
