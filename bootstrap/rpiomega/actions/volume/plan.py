"""Finds the source node of a volume move, checks the move, and describes it. Pure functions."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from omega.apps.naming import APP_LABEL
from omega.core import consul_agent
from rpiomega.errors import BadInput, Refused
from rpiomega.node.volume.local import VolumeState
from rpiomega.node.volume.pipe import RESERVE
from rpiomega.remote.report import size

VolumeFacts = Mapping[str, dict[str, VolumeState]]  # {node: {volume name: state}}


@dataclass(frozen=True)
class MoveRequest:
    """The arguments of `rpiomega volume move`.

    :param source: the node that has the volumes; empty: find it
    :param pause: maximum downtime of the services, in seconds
    """

    volumes: tuple[str, ...]
    target: str
    source: str = ""
    pause: int = 1800


def find_source(name: str, request: MoveRequest, facts: VolumeFacts, unreachable: Collection[str] = ()) -> str:
    """Return the node that has the valid data of a volume. Raise BadInput unless that is exactly one known node."""
    if name == consul_agent.VOLUME:
        raise BadInput(f"{name} cannot be moved: each node's Consul agent has its own")
    states = {node: volumes[name] for node, volumes in facts.items()}
    with_data = [node for node, state in states.items() if state.has_data]
    for node in with_data:
        origin = states[node].copied_from
        if origin in unreachable:
            cause = f"{node} has only a copy of volume {name}, and the original on {origin} is unreachable"
            raise BadInput(cause, f"rpiomega doctor {origin}")
    copies = [node for node in with_data if states[node].copied_from in with_data]
    for node in copies:
        if node != request.target:
            hint = f"finish that move first: rpiomega volume move {' '.join(request.volumes)} --to {node}"
            raise BadInput(f"a move of volume {name} to {node} is unfinished", hint)
    # Without any data, several nodes may have an empty volume: one remains wherever the service has run.
    candidates = (
        [node for node in with_data if node not in copies]
        or [node for node, state in states.items() if state.mounted]
        or [node for node, state in states.items() if state.exists]
    )
    if request.source:
        if request.source not in candidates:
            hint = f"the volume is on {', '.join(candidates) or 'no node'}"
            raise BadInput(f"{request.source} has no data of volume {name}", hint)
        return request.source
    if not candidates:
        raise BadInput(f"no node has a volume {name}", "`docker volume ls` on a node lists its volumes")
    if len(candidates) > 1:
        raise BadInput(f"volume {name} exists on {', '.join(candidates)}", f"choose one: --from {candidates[0]}")
    return candidates[0]


def check_move(request: MoveRequest, facts: VolumeFacts, plan: Mapping[str, Any]) -> None:
    """Raise Refused unless the volumes can move now.

    The message lists all problems; the kind is that of the first: ``driver``, ``service``, ``in_use``, ``target_data``
    or ``space``.

    :param request: with its `source`
    :param plan: the result of `swarm.volume_plan`
    """
    source = request.source
    target = request.target
    problems = [("service", f"service {service}: {reason}") for service, reason in plan["refused"].items()]
    needed = RESERVE
    for name in request.volumes:
        original = facts[source][name]
        copy = facts[target][name]
        for node, state in ((source, original), (target, copy)):
            if state.exists and (state.driver != "local" or state.options):
                cause = f"volume {name} on {node} is not stored in Docker's data directory"
                app = state.labels.get(APP_LABEL)
                raise Refused(
                    "driver", cause, "`rpiomega move` moves an app" if app else f"see `docker volume inspect {name}`"
                )
            if state.standalone:
                containers = ", ".join(state.standalone)
                problems.append(("in_use", f"standalone containers on {node} use {name}, stop them: {containers}"))
        copied = copy.copied_from == source
        if copy.has_data and not (copied and (plan["on_target"] or not copy.modified)):
            problems.append(("target_data", f"{target} already has a volume {name} with other data: remove it first"))
        needed += original.size - copy.staged - (copy.size if copied else 0)
    free = facts[target][request.volumes[0]].free
    if free < needed:
        problems.append(("space", f"{target} has {size(free)} free, but {size(needed)} are needed"))
    if problems:
        cause = "; ".join(text for _, text in problems)
        raise Refused(problems[0][0], cause, "fix the cause, then run the same command again")


def describe_move(request: MoveRequest, facts: VolumeFacts, plan: Mapping[str, Any]) -> list[str]:
    """Return the lines that describe the move to the user. The arguments are those of `check_move`."""
    source = request.source
    lines = [f"{name}: {size(facts[source][name].size)}, {source} -> {request.target}" for name in request.volumes]
    for name in request.volumes:
        if dropped := facts[source][name].labels.keys() - plan["labels"][name].keys():
            lines.append(f"{name}: labels that no service defines are not copied: {', '.join(sorted(dropped))}")
    if plan["moves"]:
        lines.append(f"services to stop for the final copy: {', '.join(plan['moves'])}")
    if plan["bind_mounts"]:
        lines.append(f"bind mounts that stay on {source}: {', '.join(sorted(set(plan['bind_mounts'])))}")
    lines.append("the source volumes will be kept under another name")
    return lines
