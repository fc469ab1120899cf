"""`rpiomega shutdown`: powers off some nodes, if the others keep their quorum, or all nodes at nearly the same time.

The swarm starts the tasks of a lost node elsewhere some 15 s after its last heartbeat. So each wave begins as soon as
the boards of the one before have accepted the command: after the next start services are on the same nodes.
"""

from __future__ import annotations

from omega.core.polling import NotYet, TimedOut, until
from rpiomega.actions.waves import Seen, Turns, look, order
from rpiomega.errors import ChecksFailed, NodeError, Refused
from rpiomega.health.status.view import ClusterView, Quorum, compose
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.report import count
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, SshError

COMMAND = "systemd-run --quiet --collect --on-active=1 systemctl poweroff"
HIDDEN = "the ProxyCommand of its SSH connection does not tell whether it is off"
TIMEOUT = 150.0  # seconds until a board is off: Docker gives its containers some, systemd its units 90


def shutdown(session: Session, names: list[str] | None, force: bool) -> None:
    """Power nodes off after a confirmation, and wait until they are off.

    :param names: None: the whole cluster
    :param force: also if the remaining nodes lose a quorum
    :raises Refused: ``quorum``
    :raises NodesFailed, ChecksFailed: a node is not known to be off
    """
    session.require_confirmable()
    site, seen = session.site, look(session)
    if names and not force and (cause := refusal(compose(site, seen.facts, seen.errors), names)):
        hint = (
            "bring the other nodes back (`rpiomega status`), or add --force; `rpiomega shutdown` powers off all nodes"
        )
        raise Refused("quorum", f"{', '.join(names)}: not switched off: {cause}", hint)
    ordered = [name for wave in order(site, names or list(site.nodes), seen.leader) for name in wave]
    session.say(f"to be powered off, in this order: {', '.join(ordered)}")
    session.say(*(f"  {line}" for line in stops(seen, ordered, everything=names is None)))
    unreachable = [name for name in ordered if name in seen.errors]
    session.warn(*(f"{name}: unreachable: {seen.errors[name].cause}" for name in unreachable))
    reachable = [name for name in ordered if name in seen.remotes]
    if not reachable:
        raise ChecksFailed
    if not session.confirm():
        return
    bulk = power_off(session, reachable, seen)
    summary = f"{count(len(reachable) - len(bulk.errors), 'node')} off"
    session.say(f"{summary}; not known to be off: {', '.join(unreachable)}" if unreachable else summary)
    bulk.check()
    if unreachable:
        raise ChecksFailed


def refusal(seen: ClusterView, names: list[str]) -> str:
    """Return which quorum would be lost without the nodes `names`, "" if none."""
    voters = [node.name for node in seen.swarm_nodes if node.manager and node.reachable]
    servers = [name for name, member in seen.members.items() if member.server and member.state == "alive"]
    for what, quorum, members in (("the swarm", seen.swarm, voters), ("Consul", seen.consul, servers)):
        why = _lost(quorum, len(set(members) & set(names)))
        if why:
            return f"{what} {why}"
    return ""


def _lost(quorum: Quorum, leaving: int) -> str:
    if not leaving or quorum.failure_tolerance >= leaving:
        return ""
    if not quorum.is_met:
        return "has no quorum even now"
    left = quorum.up - leaving
    return f"would lose its quorum: {left} of {quorum.total} voters would be left, {quorum.needed} are needed"


def stops(seen: Seen, names: list[str], everything: bool) -> list[str]:
    """Return what stops, one line each."""
    services = sorted({name for fact in seen.facts.values() for name in fact.deployed})
    lines = [f"{name}: {count(seen.facts[name].swarm.running, 'container')}" for name in names if name in seen.facts]
    if everything and services:
        lines.append(f"services: {', '.join(services)}")
    if not everything:
        lines.append(
            "the swarm starts their services elsewhere, except those that are pinned to them, as by their data"
        )
    return lines


def power_off(session: Session, names: list[str], seen: Seen) -> Bulk:
    """Power nodes off in waves, and wait until they are off. Raise Stopped if interrupted."""
    turns = Turns(order(session.site, names, seen.leader), session.pool)

    def send(row: Row) -> None:
        if row.name not in seen.remotes:
            raise seen.errors[row.name]
        _send(row, seen.remotes[row.name])

    def one(row: Row) -> None:
        turns.take(row, send)
        row.start("waiting until it is off")
        _off(seen.remotes[row.name])

    return session.run(names, one, all_at_once=True)


def _send(row: Row, remote: Remote) -> None:
    row.start("power off")
    done = remote.run(remote.as_root(COMMAND), timeout=30)
    if done.returncode:
        last = done.stderr.decode(errors="replace").strip() or "no reason given"
        raise NodeError(f"it does not shut down: {last}", "run `sudo systemctl poweroff` on the board")


def _off(remote: Remote) -> None:
    """Wait until a board does not answer any more. Raise NodeError if it still does after TIMEOUT seconds.

    sshd is one of the first services to end. While Docker still stops its containers the kernel refuses connections.
    """

    def silent() -> bool:
        remote.end_master()
        try:
            remote.ask("true", remote.at, 3)
        except SshError as error:
            if error.kind in ("unreachable", "timeout"):
                return True
            if error.kind == "silent":  # Docker may still stop its containers
                raise NotYet(HIDDEN) from None
        raise NotYet("it answers")

    def late(last: TimedOut) -> NodeError:
        if last.seen == HIDDEN:
            return NodeError(HIDDEN, "look at the board: the green LED of a Pi stays dark once it is off")
        hint = "leave its power on; its screen shows what it waits for"
        return NodeError(f"it is not off after {TIMEOUT:.0f} s", hint)

    until(silent, TIMEOUT, pause=2.0, failure=late, sleep=remote.pool.rest)
