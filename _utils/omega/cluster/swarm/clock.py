"""
Check this node's clock before its engine issues or receives certificates.

Swarm certificates are backdated by one hour (swarmkit ca/certificates.go, CertBackdate), so a node whose clock is
further behind rejects them. A Raspberry Pi has no real-time clock: it boots with the time of its last shutdown.
"""

from __future__ import annotations

import datetime
from collections.abc import Mapping
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from omega.cluster.swarm.member.facts import MemberFacts

TOLERANCE = datetime.timedelta(minutes=30)  # well below the hour by which certificates are backdated


def behind(now: datetime.datetime, seen: Mapping[str, str]) -> str:
    """
    Describe the latest timestamp in `seen` if it is more than TOLERANCE ahead of `now`; otherwise return "".

    :param now: this node's time, with a time zone
    :param seen: {node: ISO 8601 time of its last write to Consul}; invalid times are ignored
    """
    late = {who: when for who, when in ((who, _parse_time(text)) for who, text in seen.items()) if when}
    if not late:
        return ""
    who, when = max(late.items(), key=lambda item: item[1])
    return f"{who} wrote to Consul at {when:%Y-%m-%d %H:%M:%S} UTC" if when - now > TOLERANCE else ""


def evidence_of_lag(facts: MemberFacts) -> str:
    """Describe another manager's write to Consul that lies in this clock's future; return "" if there is none."""
    seen = {name: entry.at for name, entry in facts.published.items() if name != facts.node and name in facts.managers}
    if facts.record and facts.record.by != facts.node:
        seen = {facts.record.by: facts.record.at, **seen}
    return behind(cast(datetime.datetime, facts.now), seen)  # gather_facts always sets `now`


def problem(facts: MemberFacts, synchronised: bool | None) -> str:
    """
    Return why this node's clock cannot be trusted, or "".

    :param synchronised: result of omega.system.clock.synchronised; a synchronised clock is always trusted
    """
    if synchronised:
        return ""
    evidence = evidence_of_lag(facts)
    reading = f"the local time is {facts.now:%Y-%m-%d %H:%M:%S} UTC"
    if evidence:
        return f"{reading}, but {evidence}"
    return f"{reading}, not confirmed by a time server" if synchronised is False else ""


def _parse_time(text: str) -> datetime.datetime | None:
    try:
        found = datetime.datetime.fromisoformat(text)
    except ValueError:
        return None
    return found.astimezone(datetime.timezone.utc) if found.tzinfo else None
