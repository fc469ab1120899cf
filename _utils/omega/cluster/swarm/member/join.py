"""The join step: fetch the worker token from Consul and try each manager in turn."""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING

from omega.cluster.swarm import check
from omega.cluster.swarm.api import MANAGER, SwarmError
from omega.cluster.swarm.member import repair_plan
from omega.cluster.swarm.waits import LOCK_ATTEMPT_TIMEOUT, POLL_INTERVAL, StepFailed, best_effort
from omega.system.polling import until_clear

if TYPE_CHECKING:
    from omega.cluster.swarm.member.facts import MemberFacts, MemberSpec, MemberStep
    from omega.cluster.swarm.member.run import MemberRun

TOKEN_RETRY_INTERVAL = 10.0  # seconds before a rejected token is retried if Consul still has no other
# Errors for an invalid token: from the manager for its secret, from the local engine for its CA digest (swarmkit
# ca/server.go, ca/certificates.go).
_REJECTED = re.compile(r"valid join token is necessary|invalid join token|remote CA does not match fingerprint")


def addresses(facts: MemberFacts, spec: MemberSpec) -> list[str]:
    """
    Return the managers' addresses with the swarm port.

    The site's managers come first, at their published addresses and then at those in the site file. Other nodes that
    publish the role come last: they may be managers that are about to step down, or workers that lie to stall a join.
    """
    published = {
        name: entry.address
        for name, entry in facts.published.items()
        if entry.role_now == MANAGER and entry.cluster_id == facts.known_record.cluster_id and name != facts.node
    }
    trusted = [address for name, address in published.items() if name in spec.others]
    hosts = dict.fromkeys(filter(None, [*trusted, *spec.others.values(), *published.values()]))
    return [check.with_port(host) for host in hosts]


def join(run: MemberRun, facts: MemberFacts, _step: MemberStep) -> None:
    """
    Fetch the worker token and try to join through each manager.

    If the attempt fails, the loop calls this step again, and the token is fetched again. A rejected token is also
    reported to the managers, which then publish the current token.

    :raises StepFailed: no manager has accepted this node within the join timeout
    """
    run.preflight(facts)
    token = run.store.token(facts.known_record.cluster_id) or ""
    if token and token == run.rejected_token and not run.timed_out("token", TOKEN_RETRY_INTERVAL, extend=False):
        time.sleep(2 * POLL_INTERVAL)
        return
    run.since.pop("token", None)
    problems: list[str] = []
    for address, closed in check.managers_unreachable(addresses(facts, run.spec) if token else []).items():
        problem = closed or _join_through(run, address, token)
        if not problem:
            if problems:
                run.notes.append(f"skipped managers: {'; '.join(problems)}")
            return
        problems.append(problem)
        if not closed and run.engine.local().state != "inactive":
            return  # the join continues in the background
        if token == run.rejected_token:
            break
    if token and token == run.rejected_token:
        with best_effort("notifying the managers that the published worker token was rejected"):
            run.notify(facts.node)
    if run.timed_out("join", run.timeouts.join):
        tried = "; ".join(problems) or "no manager's address is known"
        raise StepFailed(
            f"{facts.node}: could not join swarm {facts.known_record.cluster_id} within {run.timeouts.join:g} s: "
            f"{tried}; {_hint(run, facts, tried)}"
        )
    time.sleep(2 * POLL_INTERVAL)


def _hint(run: MemberRun, facts: MemberFacts, tried: str) -> str:
    if run.rejected_token:
        return f"apply the state on {run.spec.other_names} to publish the current token, then run again"
    if repair_plan.is_clock_error(tried):
        return f"the time on {facts.node} is {facts.now:%Y-%m-%d %H:%M:%S} UTC: set it (`timedatectl`) and run again"
    if not addresses(facts, run.spec):
        return "the only manager has lost the swarm's state: run `rpiomega rebuild`"
    return "check that a manager is running and that 2377/tcp, 7946/tcp+udp and 4789/udp are open between the nodes"


def _join_through(run: MemberRun, address: str, token: str) -> str:
    """Join through one manager; return the reason for a failure, or ""."""
    try:
        run.join_address = address
        run.engine.join(address, token, run.spec.address, run.spec.availability)
        return ""
    except SwarmError as error:
        if error.kind not in ("api", "timeout"):
            raise
        last = str(error).replace(token, "[token]")
    if _REJECTED.search(last):
        run.rejected_token = token
        last = f"{address} rejected the published worker token, which has been rotated since ({last})"
    until_clear(lambda: run.engine.local().state == "pending", 4 * LOCK_ATTEMPT_TIMEOUT, retry_on=())
    local = run.engine.local()
    if local.state in ("pending", "error") and local.unaccepted:
        run.engine.leave()
        if local.state == "pending":
            return f"{address} is reachable but does not accept this node ({last})"
        return f"{address} did not accept this node in time ({local.error or last})"
    return "" if local.state == "active" else last
