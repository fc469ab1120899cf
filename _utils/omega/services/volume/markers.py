"""
The marker on a service that is stopped for a volume move, and the spec changes that use it. Pure functions.

During the final copy the services have 0 replicas. Each has a marker in a label, written by the same update. All
markers are set to READY before the first service starts on the target node. So after a crash the markers alone decide:
if any is STOPPED, no service has started on the target, and all return to the source node.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from omega.core import dockerd
from omega.docker import marks
from omega.swarm import maintenance
from omega.swarm.api import Change, SwarmError

LABEL = marks.MOVE
STOPPED, READY = "stopped", "ready"


@dataclass(frozen=True)
class MoveMarker:
    """Everything that a manager needs to restart a stopped service on either node."""

    volumes: tuple[str, ...]  # all volumes of the move
    fence: int  # of the move's lock; distinguishes the markers of two moves
    replicas: int
    deadline: float  # seconds since 1970; afterwards the managers restart the service even if Consul is down
    source_constraints: tuple[str, ...] = ()
    target_constraints: tuple[str, ...] = ()
    state: str = STOPPED
    source: str = ""  # NodeID
    target: str = ""  # NodeID


def read(spec: Mapping[str, Any]) -> MoveMarker | None:
    """Return the marker in a service's spec, or None. Raise SwarmError if the label is invalid."""
    text = (spec.get("Labels") or {}).get(LABEL)
    if text is None:
        return None
    try:
        fields = json.loads(text)
        tuples = {key: tuple(fields[key]) for key in ("volumes", "source_constraints", "target_constraints")}
        return MoveMarker(**{**fields, **tuples})
    except (ValueError, LookupError, TypeError):
        hint = f"set its replicas, then run `docker service update --label-rm {LABEL} {spec.get('Name')}`"
        raise SwarmError("refused", f"service {spec.get('Name')}: the label {LABEL} is invalid", hint) from None


def stop(marker: MoveMarker) -> Change:
    """Return the change that scales a service to 0 and adds the marker."""
    return lambda spec: {**_with_marker(spec, marker), "Mode": {"Replicated": {"Replicas": 0}}}


def set_state(marker: MoveMarker, state: str) -> Change:
    """Return the change that sets the marker's state. It raises SwarmError if the service was restarted meanwhile."""

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        if read(spec) != marker or (state == READY and dockerd.replicas(spec)):
            raise _restarted(spec)
        return _with_marker(spec, replace(marker, state=state))

    return change


def start(marker: MoveMarker, constraints: Sequence[str]) -> Change:
    """
    Return the change that removes the marker, sets the constraints and restores the replicas.

    A number of replicas that the user has set meanwhile is kept. The change raises SwarmError if the marker differs.
    """

    def change(spec: dict[str, Any]) -> dict[str, Any]:
        if read(spec) != marker:
            raise _restarted(spec)
        labels = {key: value for key, value in spec["Labels"].items() if key != LABEL}
        mode = {"Replicated": {"Replicas": dockerd.replicas(spec) or marker.replicas}}
        return {**maintenance.with_constraints(spec, list(constraints)), "Labels": labels, "Mode": mode}

    return change


def is_committed(markers: Iterable[MoveMarker]) -> bool:
    """Return whether the marked services of a move must start on the target node instead of the source node."""
    return all(marker.state == READY for marker in markers)


def _with_marker(spec: dict[str, Any], marker: MoveMarker) -> dict[str, Any]:
    return {**spec, "Labels": {**(spec.get("Labels") or {}), LABEL: json.dumps(asdict(marker), sort_keys=True)}}


def _restarted(spec: dict[str, Any]) -> SwarmError:
    return SwarmError("refused", f"service {spec['Name']} was restarted by another manager or by the user")
