"""
Whether this node's clock can be trusted before its engine makes or takes certificates.

Swarm certificates begin an hour before they are made (swarmkit ca/certificates.go: CertBackdate), so a clock that is
further behind refuses them. A Raspberry Pi has no battery: it starts with the time of its last shutdown.
"""

from __future__ import annotations

import datetime
from collections.abc import Mapping
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from omega.swarm.member.facts import Facts

TOLERANCE = datetime.timedelta(minutes=30)  # well below the hour by which certificates are backdated


def behind(now: datetime.datetime, seen: Mapping[str, str]) -> str:
    """
    Return a clause on the latest time in `seen`, if it is more than TOLERANCE ahead of this node's clock, else "".

    :param now: this node's time, with a time zone
    :param seen: {node: ISO 8601 time at which it wrote to Consul}; invalid times are skipped
    """
    late = {who: when for who, when in ((who, _moment(text)) for who, text in seen.items()) if when}
    if not late:
        return ""
    who, when = max(late.items(), key=lambda item: item[1])
    return f"{who} wrote to Consul at {when:%Y-%m-%d %H:%M:%S} UTC" if when - now > TOLERANCE else ""


def later(facts: Facts) -> str:
    """Return a clause on what another node wrote to Consul at a time ahead of this clock's, "" if nothing is."""
    seen = {name: entry.at for name, entry in facts.published.items() if name != facts.node}
    if facts.record and facts.record.by != facts.node:
        seen = {facts.record.by: facts.record.at, **seen}
    return behind(cast(datetime.datetime, facts.now), seen)  # each look at the node sets it


def doubt(facts: Facts, confirmed: bool | None) -> str:
    """
    Return why this node's clock cannot be trusted, "" if it can.

    :param confirmed: as omega.core.clock.synchronised returns it; a synchronised clock is always trusted
    """
    if confirmed:
        return ""
    late, says = later(facts), f"it says {facts.now:%Y-%m-%d %H:%M:%S} UTC"
    if late:
        return f"{says}, and {late}"
    return f"{says}, and no time server has confirmed that" if confirmed is False else ""


def _moment(text: str) -> datetime.datetime | None:
    try:
        found = datetime.datetime.fromisoformat(text)
    except ValueError:
        return None
    return found.astimezone(datetime.timezone.utc) if found.tzinfo else None
