"""The checks before a node is upgraded. Each is a pure function that yields an UpgradeError for each problem."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from omega.master.upgrade.errors import UpgradeError
from omega.system import quorum

MIN_FREE_MB = 500  # for packages; Docker's images have their own limit, swarm.min_free_mb
HOUR = 3600


@dataclass(frozen=True)
class UpgradeMember:
    """A member of the swarm or Consul. `problem` continues its name, such as ``is down``; "" if it is healthy."""

    name: str
    problem: str = ""


def check_node(name: str, facts: dict[str, Any], now: float, require_backup: bool = True) -> Iterator[UpgradeError]:
    """Check that a node has enough disk space and a recent backup.

    :param facts: from `omega.master.upgrade.facts.node`
    :param now: seconds since the epoch
    :param require_backup: check the age of the last backup, if the site has backups
    """
    if facts["free_mb"] < MIN_FREE_MB:
        cause = f"{name} has {facts['free_mb']} MB free, but packages need {MIN_FREE_MB} MB"
        yield UpgradeError("disk_space", cause, f"free some space: `rpiomega top {name}` shows how")
    backup = facts["backup"]
    if not backup or not require_backup:
        return
    hint = f"run `rpiomega backup now {name}`, or add --no-backup"
    if not backup["success"]:
        yield UpgradeError("backup_outdated", f"{name} has never been backed up", hint)
    elif (age := (now - backup["success"]) / HOUR) > backup["max_age"]:
        cause = f"the last backup of {name} is {age:.0f} h old, but backup.max_age is {backup['max_age']} h"
        yield UpgradeError("backup_outdated", cause, hint)


def check_quorum(
    name: str, cluster: str, voters: list[UpgradeMember], skipped: tuple[str, ...] = ()
) -> Iterator[UpgradeError]:
    """Check that the other voters are healthy, and keep the quorum while a node is down.

    A cluster of one or two voters always loses its quorum briefly. That is allowed if all voters are healthy, because
    no data is lost.

    :param name: the node to upgrade
    :param cluster: ``the swarm`` or ``Consul``
    :param skipped: nodes named by --skip, which may be unhealthy as long as a majority remains
    """
    unhealthy = [voter for voter in voters if voter.problem and voter.name != name]
    for voter in unhealthy:
        if voter.name not in skipped:
            yield _unavailable(voter.name, f"{voter.name}, a voter in {cluster}, {voter.problem}")
            return
    available = [voter for voter in voters if not voter.problem and voter.name != name]
    if unhealthy and not quorum.has_quorum(len(available), len(voters)):
        missing = ", ".join(voter.name for voter in unhealthy)
        cause = f"{cluster} would lose its quorum without {missing} and {name}"
        yield UpgradeError("quorum", cause, f"repair {unhealthy[0].name} first; --skip does not help here")


def check_members(name: str, members: list[UpgradeMember], skipped: tuple[str, ...] = ()) -> Iterator[UpgradeError]:
    """Check that no other swarm node is down or in maintenance. The arguments are those of `check_quorum`."""
    for member in members:
        if member.problem and member.name != name and member.name not in skipped:
            yield _unavailable(member.name, f"{member.name} {member.problem}")


def _unavailable(name: str, cause: str) -> UpgradeError:
    return UpgradeError("node_unavailable", cause, f"repair {name} (`rpiomega status`), or add --skip {name}")
