"""Findings from comparing the nodes: hostnames, identities, clocks and swarms."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from rpiomega.health.finding import Finding

CLOCK_SPREAD_WARNING, CLOCK_SPREAD_ERROR = 2.0, 60.0  # seconds between two nodes' clocks

FactsByNode = dict[str, dict[str, Any]]


def check(facts: FactsByNode) -> Iterator[Finding]:
    """Yield the findings that need the facts of all examined nodes."""
    yield from _hostnames(facts)
    yield from _unique(facts, "machine-id", {node: [facts[node]["identity"]["machine_id"]] for node in facts})
    yield from _unique(facts, "host-key", {node: [*facts[node]["identity"]["host_keys"].values()] for node in facts})
    yield from _clock_spread(facts)
    yield from _split_swarm(facts)


def _hostnames(facts: FactsByNode) -> Iterator[Finding]:
    hostnames = {node: facts[node]["identity"]["hostname"] for node in facts}
    for node, hostname in hostnames.items():
        hint, configured = f"rpiomega bootstrap {node}", facts[node]["identity"]["written"]
        if hostname != node:
            yield Finding(node, "hostname", "error", f"the hostname is {hostname}", hint)
        elif configured != node:
            message = f"/etc/hostname contains {configured or 'no name'}, which takes effect at the next boot"
            yield Finding(node, "hostname", "error", message, hint)
        if others := [other for other in hostnames if other != node and hostnames[other] == hostname]:
            message = f"the hostname {hostname} is also used by {', '.join(others)}"
            yield Finding(node, "unique-name", "error", message, hint)


def _unique(facts: FactsByNode, check: str, values: dict[str, list[str]]) -> Iterator[Finding]:
    """Yield a finding for each node that has none of the `values`, or shares one with another node."""
    owners = defaultdict(set)
    for node, own in values.items():
        if not any(own):
            yield Finding(node, check, "error", f"has no {check}", f"rpiomega bootstrap {node}")
        for value in filter(None, own):
            owners[value].add(node)
    # A cloned SD card shares all of its host keys, and gets one finding.
    for clones in {frozenset(nodes) for nodes in owners.values() if len(nodes) > 1}:
        for node in clones:
            message = f"has the same {check} as {', '.join(sorted(clones - {node}))} (cloned SD card)"
            yield Finding(node, check, "error", message, _clone_hint(node, facts[node]))


def _clone_hint(node: str, facts: dict[str, Any]) -> str:
    if facts["docker"]["swarm"].get("state", "inactive") != "inactive":
        return f"rpiomega bootstrap {node} (asks for --renew-identity, because the node is in a swarm)"
    return f"rpiomega bootstrap {node} (generates a new identity)"


def _clock_spread(facts: FactsByNode) -> Iterator[Finding]:
    offsets = {node: facts[node]["clock"]["offset"] for node in facts}
    if not offsets:
        return
    behind, ahead = min(offsets, key=offsets.__getitem__), max(offsets, key=offsets.__getitem__)
    spread = offsets[ahead] - offsets[behind]
    if spread > CLOCK_SPREAD_WARNING:
        severity = "error" if spread > CLOCK_SPREAD_ERROR else "warning"
        message = f"the clock is {spread:.0f} s ahead of {behind}"
        yield Finding(ahead, "clock-spread", severity, message, f"rpiomega doctor {behind} {ahead} --fix")


def _split_swarm(facts: FactsByNode) -> Iterator[Finding]:
    """
    Yield a finding for each manager if the managers are in different swarms. Workers do not know their swarm's ID.
    """
    swarm_ids = {node: facts[node]["docker"]["swarm"].get("cluster", "") for node in facts}
    swarms = len(set(filter(None, swarm_ids.values())))
    hint = "choose the swarm to keep; on the managers of the others: docker swarm leave --force"
    for node, swarm_id in swarm_ids.items():
        if swarm_id and swarms > 1:
            yield Finding(node, "split-swarm", "error", f"manages swarm {swarm_id}, one of {swarms} swarms", hint)
