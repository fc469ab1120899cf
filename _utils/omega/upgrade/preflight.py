"""Whether an upgrade may go on with a node: pure functions of what is seen. Each returns problems as (cause, hint)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from omega.core import quorum

FREE = 500  # MB that must be free for packages; the engine's images have a limit of their own, swarm.min_free_mb
HOUR = 3600


@dataclass(frozen=True)
class Seen:
    """A node as the others see it; ill: what is wrong with it, such as ``is down``, "" for nothing."""

    name: str
    ill: str = ""


Problem = tuple[str, str]


def fit(name: str, facts: dict[str, Any], now: float, backup: bool = True) -> Iterator[Problem]:
    """Yield why a node must not be upgraded, whatever the others do.

    :param facts: of `omega.upgrade.facts.node`
    :param now: seconds since the epoch, of this machine
    :param backup: whether a good backup is asked for, where the node makes any
    """
    if facts["free"] < FREE:
        cause = f"{name} has {facts['free']} MB free, {FREE} are needed for packages"
        yield cause, f"free some on {name} (`df -h`, `apt-get clean`)"
    saved = facts["backup"]
    if not saved or not backup:
        return
    age = (now - saved["success"]) / HOUR if saved["success"] else None
    if age is None or age > saved["max_age"]:
        when = "was never backed up" if age is None else f"was backed up {age:.0f} h ago"
        cause = f"{name} {when}, backup.max_age is {saved['max_age']} h"
        yield cause, f"`rpiomega backup now {name}`, or go on without with --no-backup"


def spared(name: str, what: str, voters: list[Seen], skipped: tuple[str, ...] = ()) -> Iterator[Problem]:
    """Yield why the swarm or Consul cannot do without a node now: another voter is ill, or the quorum would be lost.

    With one or two voters the quorum is always lost for a moment. That is allowed if no voter is ill: no data is lost.

    :param name: the node whose turn it is
    :param what: ``the swarm`` or ``Consul``
    :param skipped: nodes that the user leaves out (--skip): they may be missing as long as a majority is left
    """
    ill = [voter for voter in voters if voter.ill and voter.name != name]
    unknown = next((voter for voter in ill if voter.name not in skipped), None)
    if unknown:
        yield f"{unknown.name} {unknown.ill}, and votes in {what}", _back(unknown.name)
        return
    votes = name in [voter.name for voter in voters]
    if ill and not quorum.has_quorum(len(voters) - len(ill) - votes, len(voters)):
        missing = ", ".join(voter.name for voter in ill)
        cause = f"{what} would lose its quorum: {missing} is missing, and {name} would be, too"
        yield cause, f"bring {ill[0].name} back first; --skip does not help here"


def present(name: str, members: list[Seen], skipped: tuple[str, ...] = ()) -> Iterator[Problem]:
    """Yield which other node of the swarm is down or in maintenance: no two at once. Arguments: as of `spared`."""
    for member in members:
        if member.ill and member.name != name and member.name not in skipped:
            yield f"{member.name} {member.ill}", _back(member.name)


def _back(name: str) -> str:
    return f"bring it back (`rpiomega status`), or go on without it: --skip {name}"
