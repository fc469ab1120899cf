"""Powers off all nodes at nearly the same time, or some nodes if the others keep their quorums.

The swarm reschedules a node's tasks about 15 s after its last heartbeat. So all nodes get the command at once, and
after the next boot the services are on the same nodes.
"""

from __future__ import annotations

import contextlib
import time

from omega.apps.run.replicas import Replicas
from omega.health.facts.model import FactsRequest, NodeFacts
from omega.health.facts.node import read_facts
from omega.health.monitoring.alerts import silence_alerts
from omega.system import systemctl
from omega.system.polling import NotYet, until
from rpiomega.apps import replication
from rpiomega.errors import ChecksFailed, NodeError, Refused
from rpiomega.health.status.view import ClusterView, Quorum, compose
from rpiomega.output.report import count
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote, SshError

UNDETECTABLE = "cannot detect through the SSH ProxyCommand whether the node is off"
POWEROFF_TIMEOUT = 1800.0  # seconds, after which systemd forces it (JobTimeoutSec of poweroff.target)
SETTLE_TIME = 20.0  # seconds; once its network is down, a board still writes its caches and unmounts its disks


def shutdown(session: Session, names: list[str] | None, force: bool) -> None:
    """Power nodes off after a confirmation, and wait until they are off.

    :param names: None: the whole cluster
    :param force: also if the remaining nodes lose a quorum, or a replicated app cannot move
    :raises Refused: ``quorum``
    :raises NodesFailed, ChecksFailed: a node is not known to be off
    """
    session.require_confirmable()
    remotes: dict[str, Remote] = {}
    facts: dict[str, NodeFacts] = {}

    def query(row: Row) -> None:
        node = session.node(row.name, row)
        remotes[row.name] = node.remote
        facts[row.name] = node.query(read_facts, FactsRequest(["swarm", "consul", "storage"]))

    session.warn(f"querying {count(len(session.site.nodes), 'node')}...")
    errors = session.run(session.site.nodes, query, quiet=True, all_at_once=True).errors
    if names and not force and (cause := quorum_problem(compose(session.site, facts, errors), names)):
        hint = (
            "bring the other nodes back (`rpiomega status`), or add --force; `rpiomega shutdown` powers off all nodes"
        )
        raise Refused("quorum", f"{', '.join(names)}: not switched off: {cause}", hint)
    targets = names or list(session.site.home_nodes)
    session.say(f"to be powered off: {', '.join(targets)}")
    for line in describe_impact(facts, targets, everything=names is None):
        session.say(f"  {line}")
    for name in targets:
        if name in errors:
            session.warn(f"{name}: status unknown: {errors[name].message}")
    if moving := _replicated_apps_on(names or [], facts):
        session.say(f"  these replicated apps move to another manager first: {', '.join(moving)}")
    unreachable = [name for name in targets if name not in remotes]
    reachable = [name for name in targets if name in remotes]
    if not reachable:
        raise ChecksFailed
    if not session.confirm():
        return
    if moving:
        _move_replicated_apps(session, targets, force)
    _silence_alerts(session, remotes, reachable)
    bulk = session.run(reachable, lambda row: power_off(row, remotes[row.name]), all_at_once=True)
    summary = f"{count(len(reachable) - len(bulk.errors), 'node')} off"
    session.say(f"{summary}; not known to be off: {', '.join(unreachable)}" if unreachable else summary)
    bulk.check()
    if unreachable:
        raise ChecksFailed


def _replicated_apps_on(names: list[str], facts: dict[str, NodeFacts]) -> list[str]:
    """Return the replicated apps that run on these nodes."""
    replicas = Replicas({name: status.pool for name, status in facts.items() if status.pool})
    return [app for app in replicas.leaving(names) if replicas.apps[app].leased]


def _move_replicated_apps(session: Session, names: list[str], force: bool) -> None:
    """Move the replicated apps off these nodes. With `force`, a failure is only a warning."""
    try:
        # This queries the pools again: an app may have failed over while the confirmation was pending.
        replication.evacuate(session, names)
    except NodeError as error:
        if not force:
            error.add_note("no node was switched off; to leave the app where it is, add --force")
            raise
        session.warn(f"warning: {error.message}")


def _silence_alerts(session: Session, remotes: dict[str, Remote], names: list[str]) -> None:
    """Silence the alerts about nodes until they are back, or warn.

    The monitoring node starts no alerts for some minutes after its boot, so only its deputy needs a silence then.
    """
    site = session.site
    monitor = site.monitoring_deputy if site.monitoring_node in names else site.monitoring_node
    if not monitor:
        return
    if monitor in remotes:
        with contextlib.suppress(NodeError):
            Node(remotes[monitor]).invoke(silence_alerts, names)
            return
    session.warn(f"warning: cannot silence the alerts on {monitor}")


def quorum_problem(view: ClusterView, names: list[str]) -> str:
    """Describe the quorum that would be lost without the nodes `names`; "" if both quorums hold."""
    voters = [node.name for node in view.swarm_nodes if node.manager and node.reachable]
    servers = [name for name, member in view.members.items() if member.server and member.state == "alive"]
    for system, quorum, members in (("the swarm", view.swarm, voters), ("Consul", view.consul, servers)):
        if problem := _quorum_loss(quorum, len(set(members) & set(names))):
            return f"{system} {problem}"
    return ""


def _quorum_loss(quorum: Quorum, leaving: int) -> str:
    if not leaving or quorum.failure_tolerance >= leaving:
        return ""
    if not quorum.is_met:
        return "already has no quorum"
    left = quorum.up - leaving
    return f"would lose its quorum: {left} of {quorum.total} voters would remain, and {quorum.needed} are needed"


def describe_impact(facts: dict[str, NodeFacts], names: list[str], everything: bool) -> list[str]:
    """Return the lines that tell the user which containers and services will stop."""
    services = sorted({name for status in facts.values() for name in status.deployed})
    lines = [f"{name}: {count(facts[name].swarm.running, 'container')}" for name in names if name in facts]
    if everything and services:
        lines.append(f"services: {', '.join(services)}")
    if not everything:
        lines.append("the swarm restarts their services elsewhere, except those that data or constraints pin to them")
    return lines


def power_off(row: Row, remote: Remote) -> None:
    """Power a node off, and wait until it is off. Raise NodeError if it refuses or stays on."""
    row.start("power off")
    done = remote.run(remote.as_root(systemctl.POWEROFF))
    if done.returncode:
        last = done.stderr.decode(errors="replace").strip() or "no reason given"
        raise NodeError(f"cannot power off: {last}", "run `sudo systemctl poweroff` on the board")
    row.start("waiting for its apps to stop, and for power-off")
    _wait_until_off(remote)


def _wait_until_off(remote: Remote) -> None:
    """Wait until a board has been unreachable for SETTLE_TIME. Raise NodeError after POWEROFF_TIMEOUT seconds.

    systemd takes the network down only after Docker has ended. A refused connection proves nothing: sshd is among the
    first services to stop. Nor does a single probe without an answer, as over Wi-Fi.
    """
    last_answer = time.monotonic()

    def lasting_failure() -> str:
        nonlocal last_answer
        kind = _probe(remote)
        if kind not in ("unreachable", "timeout", "silent"):
            last_answer = time.monotonic()
            raise NotYet("the node responds")
        if time.monotonic() - last_answer < SETTLE_TIME:
            raise NotYet("the node unmounts its disks")
        return kind

    hint = "leave its power on; its console shows what the shutdown is waiting for"
    still_on = NodeError(f"the node is still on after {POWEROFF_TIMEOUT:.0f} s", hint)
    kind = until(lasting_failure, POWEROFF_TIMEOUT, pause=2.0, failure=still_on, sleep=remote.pool.rest, extend=False)
    if kind == "silent":  # Docker may still be stopping containers
        raise NodeError(UNDETECTABLE, "check the board: a Pi's green LED stays dark when it is off")


def _probe(remote: Remote) -> str:
    """Return the kind of the SshError with which a new login fails; "" if it succeeds."""
    remote.end_master()
    try:
        remote.ask("true", remote.at, 3)
    except SshError as error:
        return error.kind
    return ""
