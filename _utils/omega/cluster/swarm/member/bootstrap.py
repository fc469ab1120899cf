"""Steps of `swarm.member` that initialise the swarm, record it in Consul, and publish its token and membership."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from omega.cluster.consul.client import ConsulError
from omega.cluster.swarm import ca, settings, tokens
from omega.cluster.swarm.api import MANAGER, WORKER, SwarmError
from omega.cluster.swarm.member import plan
from omega.cluster.swarm.record import INITIALIZING, READY, VACANT, SwarmRecord
from omega.cluster.swarm.waits import LOCK_ATTEMPT_TIMEOUT, StepFailed, best_effort, wait_for_leader

if TYPE_CHECKING:
    from omega.cluster.consul.lock import Lock
    from omega.cluster.swarm.member.facts import MemberFacts, MemberStep
    from omega.cluster.swarm.member.run import MemberRun


def bootstrap(run: MemberRun, facts: MemberFacts, _step: MemberStep) -> None:
    """Initialise the swarm under the election lock, recording the intent before and the result afterwards."""
    run.preflight(facts)
    try:
        with run.store.hold(LOCK_ATTEMPT_TIMEOUT) as lock:
            record = run.store.record()
            if _is_final_or_foreign(record, facts):
                return
            record = run.store.write_record(lock, INITIALIZING, before=record)
            lock.check()
            _init(run, lock, record)
            _set_certificate_lifetime(run)
            _finish(run, lock, record, "initialised")
    except ConsulError as error:
        if error.kind != "timeout" or run.timed_out("wait_bootstrap", run.timeouts.bootstrap):
            raise


def _is_final_or_foreign(record: SwarmRecord | None, facts: MemberFacts) -> bool:
    """Return whether the record is final or belongs to another node's attempt."""
    return record is not None and (record.state == READY or record.state == INITIALIZING and record.by != facts.node)


def _init(run: MemberRun, lock: Lock, record: SwarmRecord) -> None:
    try:
        run.engine.init(run.spec.address, run.spec.availability, run.spec.address_pool)
    except SwarmError as error:
        if error.kind != "api":  # no response: the engine may still initialise the swarm, so the intent must stay
            raise
        if run.engine.local().state != "inactive":
            raise SwarmError("conflict", str(error)) from None  # an earlier request has succeeded
        run.store.write_record(lock, VACANT, before=record)
        raise


def _set_certificate_lifetime(run: MemberRun) -> None:
    """
    Give a new swarm the site's `cert_expiry`, before any node joins.

    The first manager's certificate lasts 90 days, whatever `swarm init` is told (measured on 20.10). Only a rotation of
    the CA replaces it early.
    """
    if not run.spec.cert_expiry:
        return
    wait_for_leader(run.engine, run.timeouts.join, "swarm init", StepFailed)
    desired = {"cert_expiry": run.spec.cert_expiry}
    run.engine.update_swarm(lambda spec: ca.with_new_ca(settings.merged(spec, desired)))
    ca.wait(run.engine, run.timeouts.join)


def _finish(run: MemberRun, lock: Lock, record: SwarmRecord | None, how: str) -> None:
    """Record this node's swarm as ready and publish the first worker token, both under the election lock."""
    local = wait_for_leader(run.engine, run.timeouts.join, "swarm init", StepFailed)
    run.store.write_record(lock, READY, local.cluster_id, record)
    run.changes["swarm"] = {"old": "inactive", "new": f"manager of {local.cluster_id}, {how} here"}
    run.shared.bootstrapped_at = time.monotonic()
    run.store.write_token(run.engine.worker_token(), local.cluster_id)
    with best_effort("rotating the manager token"):
        run.engine.rotate_token(MANAGER)


def complete(run: MemberRun, facts: MemberFacts, _step: MemberStep) -> None:
    """Complete the record of a swarm that an interrupted run on this node initialised."""
    _record_own(run, facts, "initialised before")


def adopt(run: MemberRun, facts: MemberFacts, _step: MemberStep) -> None:
    """Record in Consul the swarm that this node already manages."""
    _record_own(run, facts, "found")


def _record_own(run: MemberRun, facts: MemberFacts, how: str) -> None:
    with run.store.hold(run.timeouts.bootstrap) as lock:
        record = run.store.record()
        if not _is_final_or_foreign(record, facts):
            _finish(run, lock, record, how)


def publish_token(run: MemberRun, facts: MemberFacts, _step: MemberStep) -> None:
    """Publish the worker token, because Consul has none or joining managers are waiting for a valid one."""
    tokens.publish(run.engine, run.store, facts.known_record.cluster_id)
    run.changes["worker token"] = {"old": facts.token_cluster or None, "new": f"of {facts.known_record.cluster_id}"}


def publish(run: MemberRun, facts: MemberFacts, _step: MemberStep) -> None:
    """Write this node's membership to Consul."""
    entry = plan.membership_of(facts)
    run.store.publish(entry)
    before = facts.own.role_now or run.first_role
    old = run.changes.get("published", {"old": before})["old"]
    run.changes["published"] = {"old": old, "new": entry.role_now}
    if facts.local.role == MANAGER and facts.own.role_now == WORKER:
        run.changes["role"] = {"old": WORKER, "new": MANAGER}
