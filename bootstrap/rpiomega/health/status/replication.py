"""Findings about replicated apps and the managers' pools."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from omega.apps.run import replicas
from omega.apps.run.replicas import Loss, PoolState, ReplicaState
from omega.system import layout, limits
from rpiomega.health.doctor import storage
from rpiomega.health.status.view import ClusterView
from rpiomega.output.finding import Finding
from rpiomega.output.report import short_age

RECENT = 86400  # seconds for which a failover is reported
GUIDE = storage.REPLICATION_GUIDE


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
        yield from storage.pool(node, pool)
        for app, name in [(app, name) for app, state in pool.apps.items() for name in state.kept]:
            path = f"{layout.POOL}/{app}/{name}"
            hint = f"see `rpiomega help replication kept-snapshots`; to delete them: rpiomega kept rm {app} {name}"
            yield Finding(node, "replica-kept", "note", f"writes that {app} may lack are kept in {path}", hint)
    for app, state in replicas.newest(pools).items():
        if state.leased and state.override:
            message = f"{app} runs on {state.primary} without a quorum, and is not copied"
            hint = f"switch another manager on, and leave {state.primary} on"
            yield Finding(state.primary, "replica-override", "warning", message, hint)
        elif state.leased:
            for finding in _running(app, state):
                yield replace(finding, cause=state.standby)  # after a failover, that is the old primary
        else:
            yield _down(cluster, app, state)
        if failover := last_failover(cluster, app):
            yield failover


def _running(app: str, state: ReplicaState) -> Iterator[Finding]:
    cause = f": {state.problem}" if state.problem else ""
    age = state.copy_age
    if not state.standby:
        yield Finding(state.primary, "replica-standby", "warning", f"{app} has no standby{cause}", GUIDE)
    elif state.problem or (age or 0) > limits.COPY_AGE:
        copied = f"was last copied {short_age(age)} ago" if age is not None else "is not being copied"
        yield Finding(state.primary, "replica-behind", "warning", f"{app} {copied}{cause}", GUIDE)


def last_failover(cluster: ClusterView, app: str) -> Finding | None:
    """Return what an app's failover has lost, and how to get that; None unless it has failed over recently."""
    pools = pools_of(cluster)
    state = replicas.newest(pools).get(app, ReplicaState())
    if state.failover_age is None or state.failover_age >= RECENT:
        return None
    if state.loss:
        outcome = state.loss.describe()
        hint = _loss_hint(app, state.loss, pools.get(state.loss.node))
    else:
        outcome = replicas.NOTHING_MISSING
        hint = "nothing to do: it stays there"
    message = f"{app} failed over to {state.primary} {short_age(state.failover_age)} ago: {outcome}"
    return Finding(state.primary, "replica-failover", "note", message, hint)


def _loss_hint(app: str, loss: Loss, former: PoolState | None) -> str:
    if not former or former.problem:
        return loss.hint(app)
    if former.apps.get(app, ReplicaState()).kept:
        return f"{loss.node} has kept writes: rpiomega kept ls {app}"
    return f"{loss.node} lists no such changes so far; once it works again: rpiomega kept ls {app}"


def forecast(cluster: ClusterView, app: str) -> str:
    """Return when an app will be back, as a phrase; "" unless it is failing over by itself."""
    pools = pools_of(cluster)
    state = replicas.newest(pools).get(app)
    if not state or _lacks_quorum(cluster):
        return ""
    if state.takeover_in == 0:
        return "" if cluster.app_on(state.primary, app).problem else state.forecast
    if state.leased or _lacks_consul(cluster, state.standby):
        return ""
    return replicas.on_standby(pools, app).forecast


def _lacks_quorum(cluster: ClusterView) -> bool:
    return any(quorum.total and not quorum.is_met for quorum in (cluster.consul, cluster.swarm))


def _lacks_consul(cluster: ClusterView, node: str) -> bool:
    return node in cluster.facts and not cluster.facts[node].consul.members


def _down(cluster: ClusterView, app: str, state: ReplicaState) -> Finding:
    outlook, hint = _outlook(cluster, app, state)
    on_primary = pools_of(cluster).get(state.primary, PoolState()).apps.get(app, ReplicaState())
    cause = f" ({on_primary.problem})" if on_primary.problem else ""
    message = f"{app} is down: its primary {state.primary} does not run it{cause}; {outlook}"
    return Finding(state.primary, "replica-down", "error", message, hint)


def _outlook(cluster: ClusterView, app: str, state: ReplicaState) -> tuple[str, str]:
    """Return whether the standby takes an app over, or else why not; and the hint."""
    on_standby = replicas.on_standby(pools_of(cluster), app)
    roles = [node for node in (state.primary, state.standby) if node]
    managers = [node.name for node in cluster.site.managers]
    if back := forecast(cluster, app):
        return f"it will be {back}", "wait: it fails over by itself"
    if survivor := _survivor(cluster, state, on_standby):
        others = " or ".join(name for name in managers if name not in pools_of(cluster))
        hint = f"switch {others} on; or, if they stay off: rpiomega start {app} --without-quorum"
        return f"{survivor}, but no quorum", hint
    if on_standby.copy_age is None:
        return "no copy is available", f"{_repair_hint(cluster, roles)}; {GUIDE}"
    copy = f"{state.standby} has its data as of {short_age(on_standby.copy_age)} ago"
    if _lacks_quorum(cluster):
        return f"{copy}, but cannot take over without a quorum", _repair_hint(cluster, managers)
    if _lacks_consul(cluster, state.standby):
        return f"{copy}, but cannot take over, because its Consul is down", _repair_hint(cluster, [state.standby])
    if on_standby.problem:
        move = f"without the later writes: rpiomega move {app} --to {state.standby}"
        hint = f"{_repair_hint(cluster, [state.primary])}; or {move}"
        return f"{copy}, but does not take over by itself, because {on_standby.problem}", hint
    hint = f"run `rpiomega status` again in a minute; if this remains: rpiomega doctor {' '.join(roles)}"
    return f"{copy}, but has not announced a takeover", hint


def _survivor(cluster: ClusterView, state: ReplicaState, on_standby: ReplicaState) -> str:
    """Return which data of an app the last manager has, as a phrase; "" if none, or if it is not the last."""
    if not _lacks_quorum(cluster):
        return ""
    responding = list(pools_of(cluster))
    if responding == [state.primary]:
        return f"{state.primary} has its data"
    if responding == [state.standby] and on_standby.copy_age is not None:
        return f"{state.standby} has its data as of {short_age(on_standby.copy_age)} ago"
    return ""


def _repair_hint(cluster: ClusterView, nodes: list[str]) -> str:
    off = [node for node in nodes if node in cluster.switched_off]
    return f"switch {' and '.join(off)} on" if off else f"rpiomega doctor {' '.join(nodes)}"
