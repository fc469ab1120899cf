"""Findings about nodes that have missed or failed an apply. See `omega.board.formula.revisions`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from omega.board.formula import revisions
from rpiomega.health.status.view import ClusterView
from rpiomega.output.finding import Finding, apply_hint


def check(cluster: ClusterView, name: str) -> Iterator[Finding]:
    """Yield a finding if the master or a manager has applied something that a node lacks, or its apply failed."""
    trusted = {cluster.site.master.name, *(node.name for node in cluster.site.managers)}
    peers = [facts.applied for other, facts in cluster.facts.items() if other in trusted]
    own = replace(cluster.facts[name].applied, node=name)
    if own.failures:
        message = "a state has failed in its last apply, so it may still accept a key that was revoked"
        yield Finding(name, "failed-apply", "warning", message, f"this names the state: {apply_hint(name)}")
    elif revisions.has_missed_apply(own, peers):
        message = "has missed an apply, and may still accept a key that was revoked"
        hint = f"after a boot it catches up by itself while the master is on; otherwise: {apply_hint(name)}"
        yield Finding(name, "missed-apply", "warning", message, hint)
