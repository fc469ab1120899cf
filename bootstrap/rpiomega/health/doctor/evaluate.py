"""Evaluates the facts of the examined nodes: pure functions that return the findings of `rpiomega doctor`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from rpiomega.health.doctor import backup, cluster, network, power, software, system
from rpiomega.health.finding import Finding
from rpiomega.site import Node, Site

# A node is evaluated only if all of these facts could be read.
REQUIRED_FACTS = ("identity", "boot", "power", "storage", "clock", "sources", "kernel", "docker", "leftovers")


def evaluate(site: Site, facts: dict[str, dict[str, Any]]) -> list[Finding]:
    """Return the findings, unsorted, for `facts`: node -> the result of its step `examine`."""
    findings = []
    complete = {}
    for name, node_facts in facts.items():
        failed = [key for key in REQUIRED_FACTS if "error" in node_facts[key]]
        for key in failed:
            message = f"cannot read the {key} facts: {node_facts[key]['error']}"
            findings.append(Finding(name, "examine", "error", message, f"see the log of {name}"))
        if not failed:
            complete[name] = node_facts
            findings += _node(site.nodes[name], node_facts, site)
    return [*findings, *cluster.check(complete)]


def _node(node: Node, facts: dict[str, Any], site: Site) -> Iterator[Finding]:
    name, swarm = node.name, site.swarm.enabled
    yield from system.cmdline(name, facts)
    yield from system.memory_cgroup(name, facts)
    yield from system.userland(name, facts)
    yield from system.memory(node, facts)
    yield from system.clock(name, facts)
    yield from system.storage(name, facts)
    yield from power.check(name, facts)
    yield from network.address(node, facts, site)
    yield from network.sources(name, facts)
    yield from network.kernel(name, facts, swarm)
    yield from software.docker(name, facts, swarm)
    yield from software.salt(node, facts, site)
    yield from software.conflicts(node, facts, site)
    yield from backup.check(name, backup.decode_facts(facts.get("backup", {})), site)
