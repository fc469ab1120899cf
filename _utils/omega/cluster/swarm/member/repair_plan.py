"""
Decisions for a damaged membership: broken state, expired certificate, changed address, lost quorum, removed node.

Engine behaviour (measured on 20.10 unless a source is given):

- The advertise address is fixed when a node joins (swarmkit#642). A manager that restarts with another address never
  finds the leader again and reports "no leader".
- With an expired certificate the engine stays in the state "error" (moby#42660), as it does with a damaged Raft log.
"""

from __future__ import annotations

import ipaddress
import re
from datetime import datetime
from typing import cast

from omega.cluster.swarm.api import MANAGER, LocalNode, describe
from omega.cluster.swarm.member.facts import MemberFacts, MemberStep
from omega.cluster.swarm.model import repair_hint
from omega.cluster.swarm.record import READY
from omega.system import quorum

# -- broken -------------------------------------------------------------------------------------------------

NO_LEADER = "does not have a leader"  # the managers' response to a node that tries to rejoin Raft
# A promoted worker asks a manager to add it to Raft, and that manager may have just stepped down.
_UNREACHED = re.compile(r"connection (refused|reset)|no route to host|unreachable|i/o timeout|deadline exceeded")
_BY_CLOCK = re.compile(r"not valid (before|after)|not yet valid|has expired")  # swarmkit ca/certificates.go, Go's x509


def is_clock_error(text: str) -> bool:
    """Return whether an error message is about a certificate outside its validity period."""
    return bool(_BY_CLOCK.search(text))


def is_connection_error(text: str) -> bool:
    """Return whether an error message is about an unreachable manager."""
    return bool(_UNREACHED.search(text))


def broken(facts: MemberFacts) -> MemberStep:
    """
    Return the step for an engine in the state "error" whose certificate is valid or missing.

    A join continues in the background after 20 s. If it then fails, the engine stays in this state until it leaves,
    although no manager has accepted the node. An engine that found its certificate invalid at startup does not check it
    again either.
    """
    local = facts.local
    if local.unaccepted:
        return MemberStep("abandon", f"abandon a failed join ({local.error or 'the engine reports no cause'})")
    if not local.error:
        # The swarm component has exited without an error, as it can during a promotion. The engine restarts it
        # within 30 s (moby daemon/cluster/noderunner.go, enableReconnectWatcher).
        return MemberStep("settle", "waiting for the engine to restart its swarm component")
    if NO_LEADER in local.error:
        # The other managers have just lost their quorum. The engine retries as above.
        return MemberStep("settle", f"waiting until the swarm has a leader: bring managers back ({local.error})")
    if is_connection_error(local.error):
        if keeps_old_address(facts) and local.cluster_id == facts.known_record.cluster_id:
            return with_old_address(facts)  # the managers cannot reach its advertise address
        return MemberStep("settle", f"waiting for the engine to retry an unreachable manager ({local.error})")
    if is_clock_error(local.error) and local.expires and not facts.restarted:
        return MemberStep(
            "restart",
            f"restart the engine, which started with a wrong clock: the certificate of {facts.node} is valid at the "
            f"current time, {_time(cast(datetime, facts.now))}",
        )
    return MemberStep("refuse", describe(local))


# -- certificate --------------------------------------------------------------------------------------------


def certificate_invalid(facts: MemberFacts) -> bool:
    """Return whether the local time is outside the validity period of the node certificate."""
    local = facts.local
    if local.state == "inactive" or facts.now is None or local.begins is None or local.expires is None:
        return False
    return not local.begins <= facts.now <= local.expires


def expired(facts: MemberFacts) -> MemberStep:
    """Return the step for a node whose certificate is expired or not valid yet."""
    # `certificate_invalid` has checked that none of the three is None.
    now, begins, expires = cast("tuple[datetime, ...]", (facts.now, facts.local.begins, facts.local.expires))
    clock = f"this node's clock says {_time(now)}"
    if now < begins:
        return MemberStep(
            "refuse",
            f"the node certificate of {facts.node} is valid from {_time(begins)}, but {clock}: the clock is "
            "behind; set it (`timedatectl`), run again",
        )
    text = f"the node certificate of {facts.node} expired at {_time(expires)}, {clock}"
    return MemberStep("refuse", f"{text}: if the clock is correct, {repair_hint(facts.local)}")


def _time(moment: datetime) -> str:
    return moment.strftime("%Y-%m-%d %H:%M:%S UTC")


# -- removed from the node list -----------------------------------------------------------------------------


def not_listed(facts: MemberFacts) -> bool:
    """
    Return whether this node must discard its NodeID and rejoin.

    That is the case if the node list lacks the NodeID (`docker node rm --force`), if the node can never be promoted
    (Node.half_demoted), or if it has had a newer NodeID since (a card restored from an old image). The engine does not
    notice: it reports "active" until it restarts, and "pending" afterwards.

    False for a working manager: the engine never removes a Raft member, so the mark must be outdated.
    """
    local = facts.local
    record = facts.record
    marked = facts.unlisted != "" and facts.unlisted == local.node_id and local.state != "inactive"
    marked = marked or (local.state == "pending" and local.node_id in {*facts.own.previous} - {facts.own.node_id})
    here = record is not None and record.state == READY and record.cluster_id == local.cluster_id
    return marked and here and not (local.state == "active" and _is_working_manager(local))


def removed(facts: MemberFacts) -> MemberStep:
    """Return the step for a node that is missing from the node list, and therefore gets no tasks."""
    local = facts.local
    text = (
        f"the entry {local.node_id} of {facts.node} was removed from the node list, or the node was demoted while "
        "the swarm had no leader"
    )
    if local.control:
        return MemberStep(
            "refuse",
            f"{text}, and its engine still has a manager's state: run `docker swarm leave --force` there (it deletes "
            "that node's copy of the swarm, the other managers keep theirs), then apply again",
        )
    if problem := _rejoin_problem(facts):
        return MemberStep("refuse", f"{text}: {problem}")
    return MemberStep("reenter", f"leave and rejoin swarm {local.cluster_id}: {text}")


def _rejoin_problem(facts: MemberFacts) -> str:
    local = facts.local
    record = facts.record
    if record is None or record.state != READY or facts.token_cluster != record.cluster_id:
        return "the node cannot rejoin, because Consul has no swarm record or no worker token"
    closed = [problem for problem in (facts.reachability or {}).values() if problem]
    others = len(facts.reachability or {})
    if others == len(closed):
        why = "; ".join(closed) or "it is the only manager: run `rpiomega rebuild`"
        return f"the node does not leave, because no other manager is reachable ({why})"
    reachable = others - len(closed)
    if local.certified == MANAGER and not quorum.has_quorum(reachable, others + 1):
        return (
            f"the node does not leave, because the remaining {reachable} of {others + 1} managers are no quorum "
            f"({'; '.join(closed) or 'a swarm of two managers needs both'}); see `rpiomega help troubleshooting`"
        )
    return ""


# -- hostname and address -----------------------------------------------------------------------------------


def other_hostname(facts: MemberFacts) -> str:
    """Return a message if the hostname differs from the node's name, which prevents joining and promotion."""
    name = facts.node
    hostname = facts.local.hostname
    if hostname in ("", name):
        return ""
    return f"its hostname is {hostname}, not {name}: run `rpiomega bootstrap {name}`, then apply again"


def address_differs(facts: MemberFacts) -> bool:
    """Return whether the advertise address differs from the site file's, or the board lacks the latter."""
    if facts.has_address is False:
        return True
    try:
        return ipaddress.ip_address(facts.local.address) != ipaddress.ip_address(facts.host)
    except ValueError:  # an interface name is a valid address, but cannot be compared
        return False


def keeps_old_address(facts: MemberFacts) -> bool:
    """Return whether the engine is a member with an outdated address, which can keep it "pending" for minutes."""
    return facts.local.joined and facts.record is not None and facts.record.state == READY and address_differs(facts)


def without_address(facts: MemberFacts) -> MemberStep:
    """Return the step for a node whose board lacks the address in the site file."""
    has = f"; it reaches the managers from {facts.source_address}" if facts.source_address else ""
    at = f", and its advertise address is {facts.local.address}" if facts.local.address else ""
    return MemberStep(
        "refuse",
        f"the site file gives {facts.node} the address {facts.address}, but no interface has that address{has}{at}; "
        f"correct the site file, or set the board's address with `rpiomega bootstrap {facts.node}`",
    )


def with_old_address(facts: MemberFacts) -> MemberStep:
    """Return the step for a member whose address has changed."""
    if facts.has_address is False:
        return without_address(facts)
    local = facts.local
    text = f"the swarm knows {facts.node} at {local.address}, but its address is now {facts.address}"
    return MemberStep("refuse", f"{text}: restore the address {local.address}, or run `rpiomega rebuild`")


def _is_working_manager(local: LocalNode) -> bool:
    return local.state == "active" and local.control and not local.leaderless


# -- quorum -------------------------------------------------------------------------------------------------


def without_leader(facts: MemberFacts) -> MemberStep:
    """
    Return the step for a manager without a leader.

    A quorum of managers elects a leader in 10 to 20 s (swarmkit manager/state/raft); fewer never do. If the node
    certificate is unreadable, the node's state is too uncertain to wait.
    """
    if facts.reachability is None:
        return MemberStep("refuse", describe(facts.local))
    closed = [problem for problem in facts.reachability.values() if problem]
    total = len(facts.reachability) + 1
    reachable = total - len(closed)
    count = f"{reachable} of {total} managers are reachable, {quorum.majority(total)} needed"
    if quorum.has_quorum(reachable, total) and facts.local.joined:
        return MemberStep("settle", f"waiting for the swarm to elect a leader; {count} ({facts.local.error})")
    text = f"{describe(facts.local)}; {count}"
    if closed:
        text += f": {'; '.join(closed)}; if they are permanently lost, see `rpiomega help troubleshooting quorum-lost`"
    return MemberStep("refuse", text)


def removed_manager(facts: MemberFacts) -> MemberStep:
    """Return the step for a former manager that `swarm.force_new_cluster` removed."""
    record = facts.known_record
    return MemberStep(
        "refuse",
        f"{facts.node} was removed as a manager when the swarm was recovered from {record.by} ({record.at}), and its "
        "outdated swarm state must be discarded: run `docker swarm leave --force` there, then apply again",
    )
