"""Gather the facts for `swarm.member` from this node, Consul and the other managers."""

from __future__ import annotations

import datetime
import os
import time
from dataclasses import replace
from typing import TYPE_CHECKING

from omega.cluster.consul.client import ConsulError
from omega.cluster.swarm import check, clock
from omega.cluster.swarm.api import MANAGER, WORKER, LocalNode
from omega.cluster.swarm.member import plan, repair_plan
from omega.cluster.swarm.member.facts import MemberFacts, MemberSpec
from omega.cluster.swarm.member.join import addresses
from omega.cluster.swarm.member.roles import not_promotable
from omega.cluster.swarm.record import INITIALIZING, StoreSnapshot
from omega.cluster.swarm.waits import StepFailed

if TYPE_CHECKING:
    from omega.cluster.swarm.member.run import MemberRun


def gather_facts(run: MemberRun) -> MemberFacts:
    """Return the current facts. This costs one /info and one Consul read, plus what the pending decision needs."""
    local = run.engine.local()
    has_address = _has_address(run, local)
    snapshot = _snapshot(run, local, has_address)
    facts = MemberFacts.of(
        run.spec,
        local,
        snapshot,
        now=datetime.datetime.now(datetime.timezone.utc),
        has_address=has_address,
        successor_timed_out=run.successor_timed_out,
        restarted=run.restarted,
    )
    return _add_optional_facts(run, _add_repair_facts(run, facts), snapshot.token)


def _has_address(run: MemberRun, local: LocalNode) -> bool | None:
    """Return whether this host has the desired address; None if the engine runs on another host."""
    if local.hostname != os.uname().nodename:
        return None
    return check.has_address(check.split(run.spec.address)[0])


def _snapshot(run: MemberRun, local: LocalNode, has_address: bool | None) -> StoreSnapshot:
    """Read Consul's keys. The agent cannot start without the node's address, so report that as the cause."""
    try:
        return run.store.snapshot(stale_allowed=local.state == "active")
    except ConsulError as error:
        if has_address is not False or error.kind != "unreachable":
            raise
        facts = MemberFacts.of(run.spec, local, StoreSnapshot(), source_address=_source_address(run.spec))
        raise StepFailed(f"{facts.node}: {repair_plan.without_address(facts).reason}; {error}") from None


def _source_address(spec: MemberSpec) -> str:
    """Return this host's source address towards the managers."""
    hosts = [check.split(address)[0] for address in spec.others.values()]
    return next(filter(None, map(check.address_towards, hosts)), "")


def _add_repair_facts(run: MemberRun, facts: MemberFacts) -> MemberFacts:
    """Add the facts that a repair needs, if the node's membership is damaged."""
    local = facts.local
    if facts.has_address is False:
        facts = replace(facts, source_address=_source_address(run.spec))
    if local.leaderless:
        managers = [peer for peer in local.managers if check.split(peer)[0] != local.address]
    elif repair_plan.not_listed(facts):
        managers = addresses(facts, run.spec) if facts.record else []
    else:
        return facts
    return replace(facts, reachability=check.managers_unreachable(managers))


def _add_optional_facts(run: MemberRun, facts: MemberFacts, token: str) -> MemberFacts:
    """Add the facts that only some decisions need."""
    local = facts.local
    record = facts.record
    consul = run.store.client
    if facts.role == MANAGER and local.role == WORKER:
        problems = [repair_plan.other_hostname(facts), *run.host_problems(facts)[0]]
        facts = replace(facts, problem="; ".join(filter(None, problems)))
    if local.state == "active" and local.control and not local.leaderless and _needs_nodes(facts):
        facts = replace(facts, nodes=tuple(run.engine.nodes()))
        facts = replace(facts, blocked=not_promotable(facts))
    if record and record.state == INITIALIZING and facts.holder != record.by != facts.node:
        facts = replace(facts, alive=frozenset(consul.alive()))
    bootstrapped_at = run.shared.bootstrapped_at
    if bootstrapped_at and time.monotonic() - bootstrapped_at < run.timeouts.gather:
        facts = replace(facts, expected=frozenset(consul.alive()))
    if plan.decide(facts).kind == "bootstrap":
        facts = replace(facts, listening=check.answering(run.spec.others))
    kind = plan.decide(facts).kind
    if kind in ("bootstrap", "join") and not run.clock_trusted:
        return replace(facts, clock=clock.problem(facts, run.synchronised()))
    # Joining managers cannot wait for `swarm.worker_token_published`, which runs only after this run has promoted them.
    if kind in ("await_managers", "promote") and facts.role == MANAGER and token:
        facts = replace(facts, token_outdated=token != run.engine.worker_token())
    return facts


def _needs_nodes(facts: MemberFacts) -> bool:
    return facts.role == WORKER or bool(plan.candidates(facts))
