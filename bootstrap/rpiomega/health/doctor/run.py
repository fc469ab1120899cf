"""Runs `rpiomega doctor`: gathers the facts of the nodes, then lets them probe each other's ports."""

from __future__ import annotations

import contextlib
import threading
from dataclasses import dataclass

from omega.agent.call import Call
from omega.backup.jobs import read_backup_state
from omega.backup.status import BackupState
from omega.health.facts.doctor import BARRIER_TIMEOUT, BoardFacts, examine_board, probe_ports
from omega.health.facts.ports import Endpoint
from rpiomega.backup import findings as backup
from rpiomega.backup import target_findings
from rpiomega.errors import NodeError, Stopped, is_busy, is_silent
from rpiomega.health.doctor import ports
from rpiomega.health.doctor.evaluate import evaluate
from rpiomega.output.finding import Finding, ordered
from rpiomega.remote import boundary, reach
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Event, Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote


@dataclass(frozen=True)
class Diagnosis:
    """The findings, the most severe first; and by examined node its facts and the results of its probes."""

    findings: list[Finding]
    facts: dict[str, BoardFacts]
    probes: dict[str, dict[Endpoint, str]]


def diagnose(session: Session, names: list[str]) -> Diagnosis:
    """Examine nodes. A node that cannot be examined is a finding. Raise Stopped if interrupted."""
    site = session.site
    remotes: dict[str, Remote] = {}
    facts: dict[str, BoardFacts] = {}
    backups: dict[str, BackupState] = {}
    remote_nodes = [name for name, node in site.nodes.items() if node.is_remote]

    def examine(row: Row) -> None:
        row.start("ssh")
        remote = remotes[row.name] = reach.board(session.pool, site, site.nodes[row.name], row.log, any_mark=True)
        remote.connect(session.wait)
        proxy = site.sources.apt_proxy if row.name in site.home_nodes else ""
        is_manager = "manager" in site.nodes[row.name].roles
        behind_tunnel = remote_nodes if is_manager else []
        facts[row.name] = Node(remote, row.event).query(examine_board, proxy, behind_tunnel, site.wireguard.mtu)
        if site.backup.enabled and row.name in site.backed_up:
            backups[row.name] = Node(remote, row.event).query(read_backup_state)

    unreachable = session.run(names, examine, quiet=True, all_at_once=True).errors
    probes, untested = _probe_ports(session, remotes, facts)
    findings = [*evaluate(site, facts), *ports.evaluate(probes)]
    offline = [name for name, error in unreachable.items() if is_silent(error)]
    findings += target_findings.check(site, backups, offline)
    for name, state in backups.items():
        if state.configured:  # `doctor` also examines blank boards
            findings += backup.check(name, state, site)
    for check, errors in (("unreachable", unreachable), ("port-test", untested)):
        for name, error in errors.items():
            hint = f"{error.hint} (log: {session.log_folder / name}.log)"
            findings.append(Finding(name, "busy" if is_busy(error) else check, "error", error.message, hint))
    return Diagnosis(ordered(findings), facts, probes)


def _probe_ports(
    session: Session, remotes: dict[str, Remote], facts: dict[str, BoardFacts]
) -> tuple[dict[str, dict[Endpoint, str]], dict[str, NodeError]]:
    """Run `probe_ports` on all examined nodes at once; return the results and the errors, each by node."""
    planned = ports.plan(session.site, facts)
    if len(planned) < 2:
        return {}, {}
    barrier = threading.Barrier(len(planned), timeout=BARRIER_TIMEOUT)
    probes: dict[str, dict[Endpoint, str]] = {}

    def probe(row: Row) -> None:
        def on_event(event: Event) -> None:
            row.event(event)
            if event["event"] == "barrier":
                with contextlib.suppress(threading.BrokenBarrierError):
                    barrier.wait()

        own = planned[row.name]
        call = Call.of(probe_ports, own.address, own.inbound, own.outbound)
        call.wait_timeout = 2 * BARRIER_TIMEOUT
        try:
            results = Node(remotes[row.name], on_event).step(call, dry_run=True)
            if len(results) != len(own.outbound):
                raise boundary.invalid(f"{len(results)} results for {len(own.outbound)} ports")
        except NodeError:
            barrier.abort()
            raise
        if barrier.broken:  # the ports of that node would seem blocked
            raise NodeError("the ports were not tested: another node failed or timed out", "run the command again")
        probes[row.name] = dict(zip(own.outbound, results, strict=True))

    def interrupt() -> None:
        session.pool.cancel()
        barrier.abort()

    bulk = session.bulk(planned, quiet=True, all_at_once=True)
    if not bulk.run(probe, interrupt):
        raise Stopped
    return probes, bulk.errors
