"""
Marks of the services that are stopped while volumes move, and how an interrupted move goes on: pure decisions.

While the last changes of the volumes are copied their services are at 0 replicas, each with a mark in its own spec,
written in the same update. All of them get the state READY before the first is started on the new node. So the marks
alone say how to go on after an interruption: if one is STOPPED, none has started there, and all go back.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from omega.core import dockerd
from omega.docker import marks
from omega.swarm import maintenance
from omega.swarm.api import SwarmError

LABEL = marks.MOVE
STOPPED, READY = "stopped", "ready"


@dataclass(frozen=True)
class Mark:
    """Why a service is at 0 replicas. before, after: its constraints on the old node and on the new one;
    source, target: NodeIDs of these nodes.
    """

    volumes: tuple[str, ...]  # all that move together
    run: int  # the fence of the lock under which it was written
    replicas: int
    until: float  # seconds since 1970: the managers start it again then, even without Consul
    before: tuple[str, ...] = ()
    after: tuple[str, ...] = ()
    state: str = STOPPED
    source: str = ""
    target: str = ""


def mark_of(spec: Mapping[str, Any]) -> Mark | None:
    """Return the mark in a service's spec, None if there is none. Raise SwarmError if somebody has changed it."""
    text = (spec.get("Labels") or {}).get(LABEL)
    if text is None:
        return None
    try:
        found = json.loads(text)
        lists = {key: tuple(found[key]) for key in ("volumes", "before", "after")}
        return Mark(**{**found, **lists})
    except (ValueError, LookupError, TypeError):
        hint = f"set its replicas, then `docker service update --label-rm {LABEL} {spec.get('Name')}`"
        raise SwarmError("refused", f"service {spec.get('Name')}: its label {LABEL} cannot be read", hint) from None


def stopped(mark: Mark) -> Callable[[dict[str, Any]], dict[str, Any]]:
    """Return the change of a service's spec to 0 replicas, with the mark."""
    return lambda spec: {**_marked(spec, mark), "Mode": {"Replicated": {"Replicas": 0}}}


def turned(mark: Mark, state: str) -> Callable[[dict[str, Any]], dict[str, Any]]:
    """Return the change of a marked service's spec to another state."""

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        _own(spec, mark)
        if state == READY and dockerd.replicas(spec):
            raise _changed(spec)
        return _marked(spec, replace(mark, state=state))

    return change


def started(mark: Mark, constraints: Sequence[str]) -> Callable[[dict[str, Any]], dict[str, Any]]:
    """Return the change that takes the mark away, and gives a service these constraints and its replicas.

    A count other than 0 is its owner's and stays.
    """

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        _own(spec, mark)
        labels = {key: value for key, value in spec["Labels"].items() if key != LABEL}
        mode = {"Replicated": {"Replicas": dockerd.replicas(spec) or mark.replicas}}
        return {**maintenance.with_constraints(spec, list(constraints)), "Labels": labels, "Mode": mode}

    return change


def _marked(spec: dict[str, Any], mark: Mark) -> dict[str, Any]:
    return {**spec, "Labels": {**(spec.get("Labels") or {}), LABEL: json.dumps(asdict(mark), sort_keys=True)}}


def _own(spec: dict[str, Any], mark: Mark) -> None:
    if mark_of(spec) != mark:
        raise _changed(spec)


def _changed(spec: dict[str, Any]) -> SwarmError:
    """Return the error for a service that another manager or its owner was first to change."""
    return SwarmError("refused", f"service {spec['Name']} was started again by somebody else meanwhile")


def forward(marks: Iterable[Mark]) -> bool:
    """Return whether the marked services of one move go on to the new node, and not back to the old one."""
    return all(mark.state == READY for mark in marks)
