"""
Decide which manager may run a replicated app. Pure functions; tests/unit/test_replication_protocol.py searches all
their interleavings.

The app's `Record` is a key in Consul, which is read consistently and written only by check-and-set. The primary renews
its lease by such a read, or by an answer of the standby. A standby that hears nothing claims the record, stops
answering, and takes over after the lease must have ended. Only durations are compared, never the clocks of two nodes.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from omega.apps.replicas import MAX_LAG


@dataclass(frozen=True)
class Timing:
    """
    The intervals in seconds. All managers need the same values; only tests change them.

    :param tick: between two reads of the records, and between two pings
    :param silence: without a ping, before the standby claims the record
    :param takeover: from the claim to the takeover. What it has more than `lease` is the time for the fence
    :param reboot: added to `silence` after a clean shutdown
    :param copy: between two copies
    :param replace_standby: for which a standby may fail before another manager gets a copy
    """

    tick: float = 5
    lease: float = 30
    silence: float = 45
    takeover: float = 45
    reboot: float = 120
    copy: float = 60
    max_lag: float = MAX_LAG
    replace_standby: float = 600


@dataclass(frozen=True)
class Record:
    """
    The roles of an app.

    :param epoch: increases with each change of the primary
    :param primary: "" after replication was switched off
    :param standby: is named only after it has a copy
    :param token: new with each write
    :param base: the snapshot from which the primary has created its subvolume
    :param failed_over: the Unix time of the takeover that began this epoch; 0 for a planned move
    :param index: Consul's ModifyIndex; 0 if the key does not exist
    """

    epoch: int = 0
    primary: str = ""
    standby: str = ""
    claimed: bool = False
    token: str = ""
    base: str = ""
    failed_over: float = 0.0
    index: int = 0


@dataclass(frozen=True)
class View:
    """
    What a manager knows of an app. A restart of the daemon forgets it.

    :param record: of the last read; None before the first
    :param since: when this node first saw that record
    :param token: of the last write that this node has attempted, whatever its outcome
    :param heard: when the primary's last ping arrived
    """

    node: str
    record: Record | None = None
    since: float = 0.0
    token: str | None = None
    heard: float = -math.inf


def observe(view: View, record: Record, now: float) -> View:
    """Return the view after a consistent read whose response arrived at `now`."""
    return view if record == view.record else replace(view, record=record, since=now)


def is_primary(view: View) -> bool:
    """
    Return whether the record names this node, and is the result of its last write.

    A write whose response was lost may take effect later: a handover, or the name of a new standby. Until a read shows
    the newest token, neither the record nor the former standby's answers may renew the lease.
    """
    return bool(view.record and view.record.primary == view.node and view.record.token == view.token)


def renewal(view: View, token: str, asked: float, timing: Timing) -> float | None:
    """
    Return the end of the lease that a read or an answered ping grants; None if it grants none.

    :param token: of the record that was read, or of the ping
    :param asked: when the request was sent. The response may have been delayed for any time
    """
    return asked + timing.lease if is_primary(view) and token == view.token else None


def answers(view: View, token: str) -> bool:
    """Return whether this node, as the standby, may answer a ping, and so promises not to take over yet."""
    record = view.record
    return bool(record and record.standby == view.node and record.token == token and not record.claimed)


def next_record(view: View, now: float, timing: Timing, copy: str, may_claim: bool) -> Record | None:
    """
    Return the record that a healthy node writes next, with a new token; None if it writes nothing.

    :param copy: this node's newest snapshot, or ""
    :param may_claim: see `failover_blocker`
    """
    record = view.record
    if record and record.primary == view.node:
        return None if is_primary(view) else replace(record, claimed=False)
    if not (record and record.standby == view.node and copy):
        return None
    if record.claimed:
        # Counted from the read, because this node has answered pings until then.
        return handed_over(record, view.node, copy) if now - view.since >= timing.takeover else None
    is_silent = now - max(view.since, view.heard) >= timing.silence
    return replace(record, claimed=True) if is_silent and may_claim else None


def with_standby(record: Record, node: str) -> Record:
    """Return the record with another standby. A claim of the former standby must not count for the new one."""
    return replace(record, standby=node, claimed=False)


def handed_over(record: Record, node: str, base: str) -> Record:
    """Return the record in which `node` is the primary. The former primary becomes the standby."""
    return Record(record.epoch + 1, node, record.primary, base=base, index=record.index)


def failover_blocker(is_manual: bool, copy_age: float | None, problem: str, timing: Timing) -> str:
    """
    Return why a standby would not take over by itself, or "".

    :param copy_age: seconds since the primary has last confirmed the copy; None if not since this daemon's start.
        After a power cut of the whole house, the primary may merely boot more slowly, and it has the newer data
    :param problem: why this node could not run the app
    """
    if is_manual:
        return "its failover is manual"
    if copy_age is None:
        return "the standby has restarted since the last copy"
    if copy_age > timing.max_lag:
        return f"the copy is more than {timing.max_lag / 60:g} minutes behind"
    if problem:
        return f"the standby cannot run it: {problem}"
    return ""
