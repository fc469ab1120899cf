"""Evaluates the facts of the examined nodes: pure functions that return the findings of `rpiomega doctor`."""

from __future__ import annotations

import time
from collections.abc import Iterator

from omega.health.facts.model import NodeFacts
from rpiomega.backup import findings as backup
from rpiomega.backup import target_findings
from rpiomega.health.doctor import certificates, network, storage, system
from rpiomega.output.finding import Finding
from rpiomega.site import Site, SiteNode


def evaluate(site: Site, facts: dict[str, NodeFacts]) -> Iterator[Finding]:
    """Yield the findings for the facts of each examined node."""
    for name, board in facts.items():
        yield from _node(site.nodes[name], board, site)
        yield from _clones(name, facts)


def _node(node: SiteNode, facts: NodeFacts, site: Site) -> Iterator[Finding]:
    name = node.name
    yield from system.memory_cgroup(name, facts)
    yield from system.userland(name, facts.boot)
    yield from system.memory(node, (facts.usage.memory_total or 0) >> 20, site)
    yield from system.clock(name, facts)
    yield from storage.damaged_state(name, facts.damage)
    yield from storage.damaged_files(name, facts.damaged_files)
    yield from system.software(name, facts)
    yield from system.master_settings(name, facts)
    yield from storage.file_systems(name, facts.file_systems, target_findings.disk_of(site, name))
    if facts.pool and "manager" in node.roles:
        yield from storage.pool(name, facts.pool)
    yield from certificates.check(name, facts.certificates, time.time())
    yield from storage.latency(name, facts.latency)
    for app, fault in facts.app_faults.items():
        yield Finding(name, "app-needs", "error", f"{app}: {fault.message}", fault.hint)
    if facts.backup and facts.backup.configured:  # `doctor` also examines blank boards
        yield from backup.check(name, facts.backup, site)
    yield from system.power(name, facts.power)
    yield from network.address(node, facts, site)
    yield from network.dns(name, facts)
    yield from network.firewall(name, facts.firewall, site)
    if site.swarm.enabled:
        yield from network.swarm_pool(node, site)
        yield from network.kernel(name, facts)
        yield from network.overlay_mtu(node, facts)


def _clones(name: str, facts: dict[str, NodeFacts]) -> Iterator[Finding]:
    """Yield a finding if a node shares its machine-id or an SSH host key with another node."""

    def identifiers(board: NodeFacts) -> set[str]:
        return {board.machine_id, *board.host_keys.values()} - {""}

    clones = [other for other in facts if other != name and identifiers(facts[other]) & identifiers(facts[name])]
    if clones:
        message = f"has the same machine-id or SSH host key as {', '.join(clones)}, so its card is probably a clone"
        yield Finding(name, "clone", "error", message, "rpiomega bootstrap (generates a new identity)")
