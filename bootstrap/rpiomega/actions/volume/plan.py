"""Finds the node that has the volumes, what prevents their move, and what it would do. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from rpiomega.errors import BadInput
from rpiomega.node.volume.place import Volume
from rpiomega.remote.report import size

SPARE = 100_000_000  # bytes that have to be free on the new node besides
CONSUL = "rpiomega-consul"  # of rpiomega's own agent


@dataclass(frozen=True)
class Wanted:
    """`source`: the node that has them, "" to find out; `pause`: seconds that services may be stopped at most;
    `preview`: change nothing.
    """

    volumes: tuple[str, ...]
    target: str
    source: str = ""
    pause: int = 1800
    delete_old: bool = False
    preview: bool = False


Looks = Mapping[str, dict[str, Volume]]  # {node: {name of a volume: what the node has of it}}


def source_of(name: str, wanted: Wanted, looks: Looks, silent: Collection[str] = ()) -> str:
    """
    Return the node that has the volume with the data to move.

    :param silent: nodes that do not answer
    :raises BadInput: none has it, or more than one
    """
    if name == CONSUL:
        hint = "it stays where it is"
        raise BadInput(f"{name} belongs to rpiomega's own Consul agent, and each node has one", hint)
    found = {node: look[name] for node, look in looks.items()}
    having = [node for node, look in found.items() if look.data]
    for node in having:
        if found[node].copy in silent:
            cause = f"{node} has only a copy of volume {name}, and {found[node].copy} does not answer"
            raise BadInput(cause, f"rpiomega doctor {found[node].copy}")
    copies = [node for node in having if found[node].copy in having]
    others = [node for node in copies if node != wanted.target]
    if others:
        hint = f"finish that first: rpiomega volume move {' '.join(wanted.volumes)} --to {others[0]}"
        raise BadInput(f"volume {name} is on its way to {others[0]}", hint)
    own = [node for node in having if node not in copies]
    # If no node has data: several may have an empty volume, which stays where a service ran before.
    own = own or [node for node, look in found.items() if look.mounted]
    own = own or [node for node, look in found.items() if look.exists]
    if wanted.source:
        if wanted.source not in own:
            raise BadInput(f"{wanted.source} has no data of volume {name}", f"it is on {', '.join(own) or 'no node'}")
        return wanted.source
    if not own:
        raise BadInput(f"no node has a volume {name}", "`docker volume ls` on a node lists its volumes")
    if len(own) > 1:
        raise BadInput(f"{', '.join(own)} have a volume {name} each", f"say which one moves: --from {own[0]}")
    return own[0]


def problems(wanted: Wanted, source: str, looks: Looks, plan: Mapping[str, Any]) -> list[str]:
    """Return why the volumes cannot move now.

    :param plan: of `swarm.volume_plan`
    """
    found = [f"service {service}: {why}" for service, why in plan["refused"].items()]
    room, needed = 0, SPARE
    for name in wanted.volumes:
        here, there = looks[source][name], looks[wanted.target][name]
        if here.driver != "local" or here.options:
            return [f"volume {name} is not in Docker's own folder on {source} (`docker volume inspect {name}`)"]
        for node, look in ((source, here), (wanted.target, there)):
            if look.plain:
                found.append(f"{node}: no service started {', '.join(look.plain)}, which use {name}: stop them")
        copied = there.copy == source
        if there.data and not (copied and (plan["arrived"] or not there.used)):
            found.append(f"{wanted.target} has a volume {name} with data of its own: remove that first")
        room += there.staged + (there.bytes if copied else 0)
        needed += here.bytes
    free = looks[wanted.target][wanted.volumes[0]].free
    if free + room < needed:
        found.append(f"{wanted.target} has {size(free)} free, {size(needed - room)} are needed")
    return found


def lines(wanted: Wanted, source: str, looks: Looks, plan: Mapping[str, Any]) -> list[str]:
    """Return what would be done."""
    found = [f"{name}: {size(looks[source][name].bytes)}, {source} -> {wanted.target}" for name in wanted.volumes]
    if plan["moves"]:
        found.append(f"stopped while the last changes are copied: {', '.join(plan['moves'])}")
    if plan["folders"]:
        found.append(f"used by them, and not moved: {', '.join(sorted({*plan['folders']}))} of {source}")
    old = "removed" if wanted.delete_old else "kept under another name"
    return [*found, f"the old data is {old} at the end"]
