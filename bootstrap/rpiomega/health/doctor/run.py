"""Runs `rpiomega doctor`: gathers the facts of the nodes, then lets them probe each other's ports."""

from __future__ import annotations

import contextlib
import threading
from dataclasses import dataclass

from omega.agent.call import Call
from omega.health.facts.model import FactsRequest, NodeFacts
from omega.health.facts.node import read_facts
from omega.health.facts.ports import BARRIER_TIMEOUT, Endpoint, probe_ports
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
from rpiomega.site import Site


@dataclass(frozen=True)
class Diagnosis:
    """The findings, the most severe first; and by examined node its facts and the results of its probes."""

    findings: list[Finding]
    facts: dict[str, NodeFacts]
    probes: dict[str, dict[Endpoint, str]]


def diagnose(session: Session, names: list[str]) -> Diagnosis:
    """Examine nodes. A node that cannot be examined is a finding. Raise Stopped if interrupted."""
    site = session.site
    remotes: dict[str, Remote] = {}
    facts: dict[str, NodeFacts] = {}

    def examine(row: Row) -> None:
        row.start("ssh")
        remote = remotes[row.name] = reach.board(session.pool, site, site.nodes[row.name], row.log, any_mark=True)
        remote.connect(session.wait)
        facts[row.name] = Node(remote, row.event).query(read_facts, _request(site, row.name))

    unreachable = session.run(names, examine, quiet=True, all_at_once=True).errors
    probes, untested = _probe_ports(session, remotes, facts)
    findings = [*evaluate(site, facts), *ports.evaluate(probes)]
    offline = [name for name, error in unreachable.items() if is_silent(error)]
    backups = {name: board.backup for name, board in facts.items() if board.backup}
    findings += target_findings.check(site, backups, offline)
    for check, errors in (("unreachable", unreachable), ("port-test", untested)):
        for name, error in errors.items():
            hint = f"{error.hint} (log: {session.log_folder / name}.log)"
            findings.append(Finding(name, "busy" if is_busy(error) else check, "error", error.message, hint))
    return Diagnosis(ordered(findings), facts, probes)


def _request(site: Site, name: str) -> FactsRequest:
    is_manager = "manager" in site.nodes[name].roles
    return FactsRequest(
        ["system", "storage", "damage", "examination"],
        has_backups=site.backup.enabled and name in site.backed_up,
        apt_proxy=site.sources.apt_proxy if name in site.home_nodes else "",
        remote_nodes=[other for other, node in site.nodes.items() if is_manager and node.is_remote],
        tunnel_mtu=site.wireguard.mtu,
    )


def _probe_ports(
    session: Session, remotes: dict[str, Remote], facts: dict[str, NodeFacts]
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
