"""
Decide which manager may run a replicated app. Pure functions; tests/unit/replication/test_replication_protocol.py
searches all their interleavings.

The app's `Record` is a key in Consul, which is read consistently and written only by check-and-set. The primary renews
its lease by such a read, or by the answer to a ping: from the standby, or else from a witness, which is any other
manager. A standby that hears nothing claims the record, stops answering, and shows the claim to the witnesses. It takes
over after the lease must have ended. Only durations are compared, never the clocks of two nodes.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Optional

from omega.system import limits


@dataclass(frozen=True)
class Timing:
    """
    The intervals in seconds. All managers need the same values; only tests change any but `copy`.

    :param tick: between two reads of the records, and between two pings
    :param silence: without a sign of life, before the standby claims the record
    :param takeover: from the claim to the takeover. What it has more than `lease` is the time for the fence, which
        includes a restart by its watchdog
    :param vouch: for which a witness answers after its last read; longer than an election of Consul (13 to 23 s were
        measured). A witness that cannot be shown the claim delays the takeover by as much
    :param reboot: added to `silence` after a clean shutdown
    :param copy: between two copies: the site's `replication.interval`
    :param check: between two checks of the node label, and of the standby's images
    :param replace_standby: for which a standby may fail before another manager gets a copy
    """

    tick: float = 5
    lease: float = 20
    silence: float = 15
    takeover: float = 28
    vouch: float = 30
    reboot: float = 170
    copy: float = 60
    check: float = 60
    max_lag: float = limits.COPY_AGE
    replace_standby: float = 600


@dataclass(frozen=True)
class Record:
    """
    The roles of an app. An older release drops the fields that it does not know, so each needs a safe default.

    :param epoch: increases with each change of the primary
    :param primary: "" after replication was switched off
    :param standby: is named only after it has a copy
    :param token: new with each write
    :param base: the snapshot from which the primary has created its subvolume; "" if it had one already
    :param failed_over: the Unix time of the takeover that began this epoch; 0 for a planned move
    :param failed_primary: the node that was taken over from
    :param missing_since: the Unix time from which `base` may lack its writes; 0 if it lacks none
    :param witnesses: the other managers. They are named here, because two nodes may differ about the site
    :param serial: increases with each write. Unlike `index`, it shows that a record is from a restored snapshot
    :param index: Consul's ModifyIndex; 0 if the key does not exist
    """

    epoch: int = 0
    primary: str = ""
    standby: str = ""
    claimed: bool = False
    token: str = ""
    base: str = ""
    failed_over: float = 0.0
    failed_primary: str = ""
    missing_since: float = 0.0
    witnesses: tuple[str, ...] = ()
    serial: int = 0
    index: int = 0


@dataclass(frozen=True)
class View:
    """
    What a manager knows of an app. A reboot forgets it.

    :param record: of the last read; None before the first
    :param since: when this node first saw that record
    :param token: of the last write that this node has attempted, whatever its outcome
    :param heard: when the primary's last sign of life arrived
    :param read_at: when the last successful read was sent
    :param witnessed: on the standby: when all witnesses had seen the claim in `record`
    :param claims: on the primary: how many it has seen since it last served the app
    """

    node: str
    record: Optional[Record] = None
    since: float = 0.0
    token: Optional[str] = None
    heard: float = 0.0
    read_at: float = 0.0
    witnessed: Optional[float] = None
    claims: int = 0


def observe(view: View, record: Record, asked: float, now: float) -> View:
    """Return the view after a consistent read that was sent at `asked`, and whose response arrived at `now`."""
    if record == view.record:
        return replace(view, read_at=asked)
    claims = view.claims
    if record.primary != view.node:
        claims = 0
    elif record.claimed:
        claims += 1
    return replace(view, record=record, since=now, read_at=asked, witnessed=None, claims=claims)


def hear(view: View, sender: str, is_serving: bool, until: float) -> View:
    """
    Return the view after a ping. A primary that cannot serve the app must not keep the standby from taking over.

    :param is_serving: the sender has the lease, and has mounted the data
    :param until: when the silence begins
    """
    is_sign_of_life = is_serving and view.record and view.record.primary == sender
    return replace(view, heard=until) if is_sign_of_life else view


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


def answers(view: View, token: str, now: float, timing: Timing) -> bool:
    """Return whether this node may answer a ping, and so promises that nobody takes over within a lease."""
    record = view.record
    if not record or record.token != token or record.claimed:
        return False
    if view.node in record.witnesses:
        return now - view.read_at < timing.vouch
    return view.node == record.standby


def confirmation(view: View, now: float, timing: Timing) -> Record | None:
    """Return the record that a healthy primary writes to get a lease again; None if it writes nothing."""
    record = view.record
    if not record or record.primary != view.node or is_primary(view):
        return None
    # Resetting the previous claim has not brought the app back. The wait ends, because the standby may die too.
    is_standbys_turn = record.claimed and view.claims > 1 and now - view.since < timing.vouch + 2 * timing.takeover
    return None if is_standbys_turn else replace(record, claimed=False)


def claim_time(view: View, timing: Timing) -> float:
    """Return when the standby may claim the record, unless it gets a sign of life before."""
    return max(view.since, view.heard) + timing.silence


def takeover_time(view: View, timing: Timing) -> float:
    """Return when the standby that has read its claim may take over."""
    # This node has answered pings until that read, and each witness until it saw the claim or its last read expired.
    last_answer = view.since + timing.vouch
    if view.witnessed is not None:
        last_answer = min(last_answer, view.witnessed)
    return last_answer + timing.takeover


def failover_step(view: View, now: float, timing: Timing, copy: str, may_claim: bool) -> Record | None:
    """
    Return the record that a healthy standby writes next: the claim or the takeover; None if it writes nothing.

    :param copy: this node's newest snapshot, or ""
    :param may_claim: see `failover_blocker`
    """
    record = view.record
    if not (record and record.standby == view.node and copy):
        return None
    if record.claimed:
        return handed_over(record, view.node, copy) if now >= takeover_time(view, timing) else None
    return replace(record, claimed=True) if may_claim and now >= claim_time(view, timing) else None


def with_witnesses(record: Record, managers: Iterable[str]) -> Record:
    """Return the record with the site's other managers as witnesses. A claim keeps those that may have answered."""
    if record.claimed:
        return record
    others = set(managers) - {record.primary, record.standby}
    return replace(record, witnesses=tuple(sorted(others)))


def with_standby(record: Record, node: str) -> Record:
    """Return the record with another standby. A claim of the former standby must not count for the new one."""
    return replace(record, standby=node, claimed=False)


def handed_over(record: Record, node: str, base: str) -> Record:
    """Return the record in which `node` is the primary. The former primary becomes the standby."""
    return Record(record.epoch + 1, node, record.primary, base=base, index=record.index)


def failover_blocker(is_manual: bool, copy_age: float | None, problem: str, timing: Timing) -> str:
    """
    Return why a standby would not take over by itself, or "".

    :param copy_age: seconds since the primary has last confirmed the copy; None if not since this node's boot.
        After a power cut of the whole house, the primary may merely boot more slowly, and it has the newer data
    :param problem: why this node could not run the app
    """
    if is_manual:
        return "its failover is manual"
    if copy_age is None:
        return "the standby has rebooted since the last copy"
    if copy_age > timing.max_lag:
        return f"the copy is more than {timing.max_lag / 60:g} minutes behind"
    if problem:
        return f"the standby cannot run it: {problem}"
    return ""
