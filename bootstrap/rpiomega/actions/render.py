"""What `rpiomega maintenance` and `rpiomega rebalance` say, in lines."""

from __future__ import annotations

from typing import Any

from rpiomega.remote.report import local


def drained(answer: dict[str, Any], containers: list[str]) -> list[str]:
    """
    Return the lines on a node that is, or would be, out of service.

    :param answer: of the execution function `swarm.drain`
    :param containers: names of those on the node that no service started
    """
    lines = [local(str(answer["comment"]))]
    if answer["moves"]:
        lines.append(f"  moved without a pause: {', '.join(answer['moves'])}")
    lines += [f"  stopped until it is back: {name}: {why}" for name, why in answer["waits"].items()]
    lines += [f"  with a pause: {name}: {why}" for name, why in answer["pauses"].items()]
    lines += [f"  not running again yet: {name}: {why}" for name, why in answer["late"].items()]
    if containers:
        lines.append(f"  not of the swarm, left running on the node: {', '.join(containers)}")
    return lines


def spread(answer: dict[str, Any]) -> list[str]:
    """Return the lines on services that were, or would be, spread: the answer of `swarm.rebalance`."""
    return [str(answer["comment"]), *(f"  left as it is: {name}: {why}" for name, why in answer["stays"].items())]


def interrupted(dry_run: bool) -> str:
    """Return the line that says what becomes of a manager's job after Ctrl-C."""
    if dry_run:
        return "interrupted; nothing was changed"
    return "interrupted here; a manager that has begun goes on with it"
