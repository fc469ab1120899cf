"""What remains to be done until a new board has taken the place of a dead one. Pure."""

from __future__ import annotations

import json
from dataclasses import dataclass

from rpiomega.backup.master import alone
from rpiomega.errors import NodeError
from rpiomega.node.mark import Mark
from rpiomega.node.steps.membership import Membership
from rpiomega.site import Site

# The record on the board that it is becoming the replacement of a node, by which an interrupted run is resumed.
RECORD = "/etc/rpiomega/replacing.json"
# Seconds for which a record is valid: with a forgotten one an old backup could replace newer data of a working node.
COUNTS = 86400

TEXTS = {
    "clear": "end the dead board's Consul token, secrets and Salt key",
    "trust": "remember the new board's host key here, in place of the dead one's",
    "secrets": "bring the master its secrets, its keys and those of its minions",
    "bootstrap": "prepare the board: name, address, boot flags, Salt; it is rebooted if it has to be",
    "accept": "accept its Salt key, by its fingerprint",
    "connect": "let the other nodes find their master again",
    "cluster": "restore from its last backup what no other node has: Consul's data, the swarm's state",
    "apply": "apply the states on it and on the managers: it joins, its labels come back",
    "restore": "restore its folders and volumes from its last backup",
    "services": "wait until the services run",
}


@dataclass(frozen=True)
class Facts:
    """`at`: where the board answers; `standing`: what it belongs to; `record`: text of its RECORD;
    `now`: seconds since 1970.
    """

    name: str
    at: str
    standing: Membership
    record: str
    now: float


def steps(site: Site, facts: Facts) -> list[str]:
    """Return the steps that remain, names of TEXTS, in their order.

    :raises NodeError: the board is neither blank nor one that a run before this one began with
    """
    begun = resumed(site, facts)
    used = "" if begun else _used(facts.standing)
    if used:
        raise _refusal(site, facts, used)
    master = facts.name == site.master.name
    wanted = ["trust", "secrets", "bootstrap", "connect"] if master else ["clear", "trust", "bootstrap", "accept"]
    # Before the board is in the swarm: no task may start before its data is back.
    wanted += ["restore"] * bool(site.backup.bucket)
    if master and alone(site) and site.backup.bucket:
        wanted.append("cluster")
    # After `clear`, secrets and keys under this name are those of the new board.
    wanted = [step for step in wanted if not (begun and step == "clear")]
    return [*wanted, "apply", *["services"] * site.swarm.enabled]


def record(site: Site, name: str, now: float) -> str:
    """Return the text of RECORD."""
    return json.dumps({"cluster": site.cluster, "node": name, "begun": int(now)}) + "\n"


def resumed(site: Site, facts: Facts) -> bool:
    """Return whether an earlier run has begun to make this very board the node."""
    try:
        found = json.loads(facts.record)
        same = (found["cluster"], found["node"]) == (site.cluster, facts.name)
        return same and -COUNTS < facts.now - found["begun"] < COUNTS
    except (ValueError, KeyError, TypeError):
        return False


def _used(standing: Membership) -> str:
    """Return what the board is, "" if it is blank."""
    if standing.node:
        return f"{standing.node}" + f" of cluster {standing.cluster}" * bool(standing.cluster)
    if standing.site or standing.master_finger:
        return "a Salt master"
    if standing.swarm:
        return "a member of a swarm"
    return "the minion of another master" if standing.cached_master else ""


def _refusal(site: Site, facts: Facts, used: str) -> NodeError:
    found = facts.standing
    if Mark(found.node, found.cluster, found.master).of(site, facts.name):
        cause = f"the board that answers is {facts.name} itself, and no blank one"
        return NodeError(
            cause, f"`rpiomega doctor {facts.name}` says what is wrong with it; a new board: --host ADDRESS"
        )
    cause = f"the board that answers is not blank: it is {used}"
    return NodeError(cause, "write a new system to its card, or name the address of the blank board with --host")
