"""
Decisions for a node whose membership is damaged: locked, certificate expired, address changed, quorum lost, given up.

Facts of the engine (measured on 20.10 unless a source is named):

- The advertised address is fixed when a node joins (swarmkit#642). A manager that restarts with another one never
  finds the leader again: it says "no leader" of itself, while the others see it as ready (its agent still reaches
  them) and as unreachable (they still dial the old address). So others have to demote it.
- A manager that moves without a restart does not even learn that it was demoted: its agent asks its own manager, which
  has no leader. After a restart of the engine it does.
- With an expired certificate the engine's state is "error" and stays so: the engine's own message says to leave and
  join again (moby#42660).
"""

from __future__ import annotations

import ipaddress
import re
from datetime import datetime
from typing import cast

from omega.core import quorum
from omega.swarm import owner
from omega.swarm.api import MANAGER, Local, demotion_problem, describe
from omega.swarm.member.facts import Facts, Step
from omega.swarm.record import READY

DEMOTION = "demotion"  # what a node can ask for in its published entry (`wish`)
MANUAL = "docs/operations.md"


# -- locked -------------------------------------------------------------------------------------------------


def locked(facts: Facts) -> Step:
    """Step of a manager whose swarm state is locked."""
    if facts.unlock == "ready":
        return Step("unlock", "unlock the swarm state with the kept unlock key")
    return Step("refuse", "; ".join(filter(None, [describe(facts.local), facts.unlock])))


# -- broken -------------------------------------------------------------------------------------------------

NO_LEADER = "does not have a leader"  # what managers answer to one that asks to be taken into Raft again
# A worker that is promoted asks a manager to take it into Raft; that manager may just have stepped down.
_UNREACHED = re.compile(r"connection (refused|reset)|no route to host|unreachable|i/o timeout|deadline exceeded")
_BY_CLOCK = re.compile(r"not valid (before|after)|not yet valid|has expired")  # swarmkit ca/certificates.go, Go's x509


def by_clock(text: str) -> bool:
    """Whether an error is about a certificate that a clock finds not valid."""
    return bool(_BY_CLOCK.search(text))


def unanswered(text: str) -> bool:
    """Whether an error is about a manager that did not answer."""
    return bool(_UNREACHED.search(text))


def broken(facts: Facts) -> Step:
    """
    Step of a node whose engine reports its swarm state as broken, with a certificate that is valid now or none.

    A join goes on in the background after 20 s. If it fails there, the engine keeps this state until it leaves, even
    though no manager has accepted the node. An engine that found its certificate not valid when it started does not
    look again either.
    """
    local = facts.local
    if local.unaccepted:
        return Step("abandon", f"give up a join that has failed ({local.error or 'the engine does not say why'})")
    if not local.error:
        # Its part in the swarm has ended without an error, as that of a worker that becomes a manager may; the engine
        # starts it again within 30 s (moby: daemon/cluster/noderunner.go, enableReconnectWatcher).
        return Step("settle", "the engine starts its part of the swarm again")
    if NO_LEADER in local.error:
        # A manager of which the others have just lost the quorum; the engine tries again as above.
        return Step("settle", f"waiting until the swarm has a leader: bring managers back ({local.error})")
    if unanswered(local.error):
        if keeps_old_address(facts) and local.cluster_id == facts.known_record.cluster_id:
            return with_old_address(facts)  # the managers cannot dial it back at the address that it advertises
        return Step("settle", f"the engine asks the managers again, for one did not answer ({local.error})")
    if by_clock(local.error) and local.expires and not facts.restarted:
        return Step(
            "restart",
            f"restart the engine: it started with another clock, and the certificate of {facts.node} is valid by this "
            f"node's clock, {_time(cast(datetime, facts.now))}",
        )
    return Step("refuse", describe(local))


# -- certificate --------------------------------------------------------------------------------------------


def out_of_date(facts: Facts) -> bool:
    """Whether the node's certificate is not valid by this node's clock."""
    local = facts.local
    if local.state == "inactive" or facts.now is None or local.begins is None or local.expires is None:
        return False
    return not local.begins <= facts.now <= local.expires


def expired(facts: Facts) -> Step:
    """Step of a node whose certificate is not valid."""
    # `out_of_date` has compared the three, so none is None.
    now, begins, expires = cast("tuple[datetime, ...]", (facts.now, facts.local.begins, facts.local.expires))
    local, clock = facts.local, f"this node's clock says {_time(now)}"
    if now < begins:
        return Step(
            "refuse",
            f"the node certificate of {facts.node} is valid from {_time(begins)}, but {clock}: the clock is "
            "behind; set it (`timedatectl`), run again",
        )
    text = f"the node certificate of {facts.node} expired at {_time(expires)}, {clock}"
    if not facts.rejoin:
        return Step(
            "refuse",
            f"{text}: the swarm does not take it any more; if the clock is right, let the node leave and join again: "
            f"`sudo salt {facts.node} state.single swarm.member name=swarm rejoin=True` ({MANUAL})",
        )
    return _not_rejoining(facts, text) or Step("rejoin", f"leave and join swarm {local.cluster_id} again: {text}")


def _not_rejoining(facts: Facts, text: str) -> Step | None:
    why = _may_not_rejoin(facts)
    return Step("refuse", f"{text}: {why}") if why else None


def _may_not_rejoin(facts: Facts) -> str:
    local, record = facts.local, facts.record
    if record is None or record.state != READY or facts.token_cluster != record.cluster_id:
        return "it cannot leave, because Consul has no swarm and token with which it could join again"
    if record.cluster_id != local.cluster_id:
        return f"it cannot join again: it was in swarm {local.cluster_id}, the cluster's swarm is {record.cluster_id}"
    closed = [problem for problem in (facts.reach or {}).values() if problem]
    others = len(facts.reach or {})
    if others == len(closed):
        why = "; ".join(closed) or f"it is the only manager: see {MANUAL}, Certificate of the only manager"
        return f"it stays as it is, because no other manager can be reached ({why})"
    if local.certified == MANAGER and not quorum.has_quorum(others - len(closed), others + 1):
        return (
            f"it stays as it is, because only {others - len(closed)} of {others + 1} managers would keep the swarm, "
            f"and that is no quorum ({'; '.join(closed) or 'two managers have none to lose'}); see {MANUAL}"
        )
    return ""


def _time(moment: datetime) -> str:
    return moment.strftime("%Y-%m-%d %H:%M:%S UTC")


# -- removed from the node list -----------------------------------------------------------------------------


def not_listed(facts: Facts) -> bool:
    """
    Whether this node has to give up its NodeID and join again, because the node list lacks it (`docker node rm
    --force`), because the managers can never promote it (Node.half_demoted), or because the node has had another one
    since (a card restored from an old image). The node's own engine does not notice: it says "active" until it
    restarts, "pending" from then on. False for a manager that can list the nodes: the engine removes no member of Raft,
    so the mark is an old one.
    """
    local, record = facts.local, facts.record
    marked = facts.unlisted != "" and facts.unlisted == local.node_id and local.state != "inactive"
    marked = marked or (local.state == "pending" and local.node_id in {*facts.own.previous} - {facts.own.node_id})
    here = record is not None and record.state == READY and record.cluster_id == local.cluster_id
    return marked and here and not (local.state == "active" and _can_act(local))


def removed(facts: Facts) -> Step:
    """Step of a node that the swarm's node list lacks: it gets no tasks and cannot come back under its NodeID."""
    local = facts.local
    text = f"the swarm's managers have lost the entry {local.node_id} of {facts.node}: somebody removed it, or it was "
    text += "demoted while the swarm had no leader"
    if local.control:
        return Step(
            "refuse",
            f"{text}, and its engine still has a manager's state: run `docker swarm leave --force` there (it deletes "
            "that node's copy of the swarm, the other managers keep theirs), then apply again",
        )
    return _not_rejoining(facts, text) or Step("reenter", f"leave and join swarm {local.cluster_id} again: {text}")


# -- hostname and address -----------------------------------------------------------------------------------


def other_hostname(facts: Facts) -> str:
    """Return why a node with another hostname than its name can neither join nor be promoted; "" if it has its name."""
    name, hostname = facts.node, facts.local.hostname
    if hostname in ("", name):
        return ""
    return f"its hostname is {hostname}, not {name}: run `rpiomega bootstrap {name}`, then apply again"


def address_differs(facts: Facts) -> bool:
    """Whether the swarm knows this node at another address than the site's, or the board does not have that one."""
    if facts.has_address is False:
        return True
    try:
        return ipaddress.ip_address(facts.local.address) != ipaddress.ip_address(facts.host)
    except ValueError:  # an interface's name is as good, but cannot be compared
        return False


def keeps_old_address(facts: Facts) -> bool:
    """Whether an engine that is "pending" is a member with another address: it may stay so for minutes."""
    return facts.local.joined and facts.record is not None and facts.record.state == READY and address_differs(facts)


def without_address(facts: Facts) -> Step:
    """Step of a node whose board does not have the site's address."""
    has = f"; towards the managers it has {facts.towards}" if facts.towards else ""
    at = f", and the swarm knows it at {facts.local.address}" if facts.local.address else ""
    return Step(
        "refuse",
        f"the site says {facts.address} for {facts.node}, but no interface of it has that address{has}{at}; correct "
        f"the address in the site file, or give the board the site's (`rpiomega bootstrap {facts.node}`)",
    )


def with_old_address(facts: Facts) -> Step:
    """Step of a member whose address changed."""
    if facts.has_address is False:
        return without_address(facts)
    local = facts.local
    text = f"the swarm knows {facts.node} at {local.address}, the site and the board say {facts.address}"
    refused = _may_readdress(facts)
    if refused:
        return Step("refuse", f"{text}: {refused}")
    if not facts.readdress:
        return Step(
            "refuse",
            f"{text}: the swarm cannot change it in place; let the node leave and join again: `sudo salt {facts.node} "
            f"state.single swarm.member name=swarm readdress=True` ({MANUAL}), or give it {local.address} back",
        )
    demoted = facts.demoted.get(facts.node, "") == local.node_id != ""
    # With its manager part ended by an error, the engine lets a node leave without force.
    if _manages(local) and not _can_act(local) and not (demoted and local.state == "error"):
        if not demoted:
            return Step("await_demotion", f"{text}: waiting to be demoted by a manager, to join again")
        if facts.unaware and not facts.restarted:
            return Step(
                "restart", f"{text}: a manager has demoted it, and its engine does not notice: restart the engine"
            )
        return Step("await_engine", f"{text}: a manager has demoted it, waiting until its engine notices")
    return Step("readdress", f"leave and join again as {facts.address}: {text}")


def _manages(local: Local) -> bool:
    return local.control or local.certified == MANAGER


def _can_act(local: Local) -> bool:
    return local.state == "active" and local.control and not local.leaderless


def _may_readdress(facts: Facts) -> str:
    local = facts.local
    if renamed := other_hostname(facts):
        return renamed
    if _manages(local) and len(local.managers) < 2 and local.state != "error":
        return (
            f"it is the only manager, so this cannot be repaired without you: give it {local.address} back, or see "
            f"{MANUAL}, address of the only manager"
        )
    if not _can_act(local):
        return ""
    reached = {owner.current(facts.published, node) or node.hostname for node in facts.nodes if node.reachable}
    missing = sorted({*facts.managers} - {facts.node} - reached)
    if missing:
        return f"it joins again only while all other managers can be reached; {', '.join(missing)} cannot, run again"
    return demotion_problem(facts.nodes, local.node_id)


# -- quorum -------------------------------------------------------------------------------------------------


def without_leader(facts: Facts) -> Step:
    """
    Step of a manager without a leader: managers that reach a quorum of each other elect one (10 to 20 s, swarmkit
    manager/state/raft), fewer never do. Without its certificate the node's state is not certain enough to wait.
    """
    if facts.reach is None:
        return Step("refuse", describe(facts.local))
    closed = [problem for problem in facts.reach.values() if problem]
    total = len(facts.reach) + 1
    there, needed = total - len(closed), quorum.majority(total)
    count = f"{there} of {total} managers can be reached, {needed} needed"
    if quorum.has_quorum(there, total) and facts.local.joined:
        return Step("settle", f"waiting for the swarm to elect a leader; {count} ({facts.local.error})")
    text = f"{describe(facts.local)}; {count}"
    if closed:
        text += f": {'; '.join(closed)}; if they are lost for ever, see {MANUAL}, quorum lost for ever"
    return Step("refuse", text)


def given_up(facts: Facts) -> Step:
    """Step of a former manager that was given up when the swarm lost its quorum for ever."""
    record = facts.known_record
    return Step(
        "refuse",
        f"{facts.node} was given up when the swarm was re-created from {record.by} ({record.at}); the "
        "state of its engine is of the time before and must not meet the swarm again: run `docker swarm leave --force` "
        "there, then apply again",
    )
