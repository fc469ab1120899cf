"""Findings about replicated apps and the managers' pools."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from omega.apps import replicas
from omega.apps.replicas import PoolState, ReplicaState
from omega.core import layout
from rpiomega.health.finding import Finding
from rpiomega.health.status.view import ClusterView
from rpiomega.remote.report import short_age

RECENT = 86400  # seconds for which a failover is reported
GUIDE = "see `rpiomega help replication troubleshooting`"


def pools_of(cluster: ClusterView) -> dict[str, PoolState]:
    """Return the status of each manager that has a pool. A worker's report is ignored."""
    facts = {node.name: cluster.facts[node.name] for node in cluster.site.managers if node.name in cluster.facts}
    return {name: status.pool for name, status in facts.items() if status.pool}


def without_primary(cluster: ClusterView) -> list[str]:
    """Return the replicated apps that no node may run at present."""
    return [app for app, state in replicas.newest(pools_of(cluster)).items() if not state.leased]


def check(cluster: ClusterView) -> Iterator[Finding]:
    """Yield the findings of the pools, then those of the apps."""
    pools = pools_of(cluster)
    for node, pool in pools.items():
        if pool.problem:
            yield Finding(node, "pool", "error", f"it takes no part in replication: {pool.problem}", GUIDE)
        elif pool.used > replicas.FULL:
            hint = "delete files of a replicated app, or increase `replication.size` and run rpiomega apply"
            yield Finding(node, "pool-full", "warning", f"its pool is {pool.used:.0%} full", hint)
        for app, name in [(app, name) for app, state in pool.apps.items() for name in state.kept]:
            path = f"{layout.POOL}/{app}/{name}"
            hint = f"copy what you need ({GUIDE}), then: rpiomega ssh {node} -- sudo btrfs subvolume delete {path}"
            yield Finding(node, "replica-kept", "note", f"writes that {app} no longer has are kept in {path}", hint)
    for app, state in replicas.newest(pools).items():
        if state.leased:
            for finding in _running(app, state):
                yield replace(finding, cause=state.standby)  # after a failover, that is the old primary
        else:
            yield _down(app, state, replicas.on_standby(pools, app))


def _running(app: str, state: ReplicaState) -> Iterator[Finding]:
    cause = f": {state.problem}" if state.problem else ""
    age = state.copy_age
    if not state.standby:
        yield Finding(state.primary, "replica-standby", "warning", f"{app} has no standby{cause}", GUIDE)
    elif state.problem or (age or 0) > replicas.MAX_LAG:
        copied = f"was last copied {short_age(age)} ago" if age is not None else "is not being copied"
        yield Finding(state.primary, "replica-behind", "warning", f"{app} {copied}{cause}", GUIDE)
    if state.failover_age is not None and state.failover_age < RECENT:
        message = f"{app} failed over to {state.primary} {short_age(state.failover_age)} ago"
        yield Finding(state.primary, "replica-failover", "note", message, "nothing to do: it stays there")


def _down(app: str, state: ReplicaState, on_standby: ReplicaState) -> Finding:
    message = f"{app} is down: its primary {state.primary} does not run it"
    if on_standby.copy_age is None:
        hint = f"switch {' and '.join(filter(None, [state.primary, state.standby]))} on; {GUIDE}"
        return Finding(state.primary, "replica-down", "error", f"{message}, and no copy is available", hint)
    copy = f"{state.standby} has its data as of {short_age(on_standby.copy_age)} ago"
    if not on_standby.problem:
        return Finding(state.primary, "replica-down", "error", f"{message}; {copy}", "wait: it fails over by itself")
    hint = f"switch {state.primary} on; or without the later writes: rpiomega move {app} --to {state.standby}"
    message += f"; {copy}, but does not take over by itself, because {on_standby.problem}"
    return Finding(state.primary, "replica-down", "error", message, hint)
