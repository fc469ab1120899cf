"""The state machine of mode `stop`: computes a manager's next steps from facts. Performs no I/O.

A node writes a request while holding a Consul lock. The managers write an answer, which moves through these states::

    waiting -> accepted -> stopping -> stopped -> ending -> over
       `-> refused

The replica count is stored in the answer before anything is scaled, and in a service label while the service is at 0. A
service stays at 0 only while the lock is held, its deadline has not passed and the answer is in an ACTIVE state.
Otherwise any manager scales it up again on its next poll.

A request is untrusted: a node can stop only services that are pinned to it, and only for DAILY_STOP_BUDGET.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from omega.backup.stopping.services import Mark, Service

ACTIVE = ("accepted", "stopping", "stopped")
FINAL = ("refused", "over")
MAX_STOP_SECONDS = 900  # per request
# A deadline further ahead than this means that a clock was wrong (a board without an RTC boots in the past), and the
# service is started again.
MAX_PLAUSIBLE_SECONDS = 3600  # seconds
DAILY_STOP_BUDGET = 3600  # seconds per day that one node may keep the same service stopped
MIN_STOP_COST = 120  # seconds of that budget that even the shortest stop uses, because a restart is downtime too


@dataclass(frozen=True)
class StopRequest:
    """A node's request. It is valid only while the node holds its lock with the same fencing token."""

    node: str
    fence: int
    volumes: tuple[str, ...] = ()
    services: tuple[str, ...] = ()  # IDs of the services whose containers use the volumes on that node
    seconds: float = MAX_STOP_SECONDS


@dataclass(frozen=True)
class StopAnswer:
    """The managers' progress on the request with this fencing token."""

    fence: int
    state: str
    message: str = ""
    hint: str = ""
    names: dict[str, str] = field(default_factory=dict)  # {service ID: name}
    replicas: dict[str, int] = field(default_factory=dict)  # {service ID: replicas before the stop}
    since: float = 0.0
    until: float = 0.0
    ended: float = 0.0
    day: str = ""  # the UTC date that `spent` refers to
    spent: dict[str, float] = field(default_factory=dict)  # {service ID: seconds stopped on that day}

    @classmethod
    def of(cls, value: Any) -> StopAnswer | None:
        """Build an answer from decoded JSON, or return None if the value is invalid."""
        try:
            return cls(**{key: value[key] for key in cls.__dataclass_fields__ if key in value})
        except TypeError:
            return None

    def as_dict(self) -> dict[str, Any]:
        """Return the answer as JSON-serializable data."""
        return asdict(self)


@dataclass(frozen=True)
class StopFacts:
    """The input of `steps`."""

    now: float
    services: tuple[Service, ...] = ()
    requests: Mapping[str, StopRequest] | None = None  # by node; None if Consul is unavailable
    answers: Mapping[str, StopAnswer] = field(default_factory=dict)
    # Nodes whose keys changed while the services were being read. They are in neither `requests` nor `answers`.
    changing: frozenset[str] = frozenset()


@dataclass(frozen=True)
class ResumeService:
    """Scale a marked service up again and remove the mark."""

    service: Service


@dataclass(frozen=True)
class StopService:
    """Scale a service to 0 and mark it."""

    service: Service
    mark: Mark


@dataclass(frozen=True)
class WriteAnswer:
    """Write the answer for a node to Consul."""

    node: str
    answer: StopAnswer


def steps(facts: StopFacts) -> list[ResumeService | StopService | WriteAnswer]:
    """Return the steps that are due. The result does not depend on which or how many managers execute them."""
    due: list[ResumeService | StopService | WriteAnswer] = [
        ResumeService(service) for service in facts.services if service.mark and not _stays_stopped(service.mark, facts)
    ]
    if facts.requests is None:
        return due
    for node, answer in facts.answers.items():
        request = facts.requests.get(node)
        if answer.state not in FINAL and (request is None or request.fence != answer.fence):
            due += _finalize(node, answer, facts)
    for node, request in facts.requests.items():
        previous = facts.answers.get(node)
        if previous and previous.fence != request.fence and previous.state not in FINAL:
            continue  # the previous request must be finalized first
        due += _advance(request, previous, facts)
    return due


def _stays_stopped(mark: Mark, facts: StopFacts) -> bool:
    """Return whether a service stays at 0."""
    if not facts.now < mark.until <= facts.now + MAX_PLAUSIBLE_SECONDS:
        return False
    if facts.requests is None or mark.node in facts.changing:
        return True
    request, answer = facts.requests.get(mark.node), facts.answers.get(mark.node)
    return bool(request and answer and request.fence == answer.fence == mark.fence and answer.state in ACTIVE)


def _advance(
    request: StopRequest, previous: StopAnswer | None, facts: StopFacts
) -> list[ResumeService | StopService | WriteAnswer]:
    """Return the next steps for a request whose lock is held."""
    if previous is None or previous.fence != request.fence or previous.state == "waiting":
        answer = _evaluate(request, previous, facts)
        return [WriteAnswer(request.node, answer)] if answer != previous else []
    if previous.state in FINAL:
        return []
    if previous.state not in ACTIVE:
        return _finalize(request.node, previous, facts)
    by_id = {service.id: service for service in facts.services}
    services = [by_id[service_id] for service_id in previous.replicas if service_id in by_id]
    if not facts.now < previous.until <= facts.now + MAX_PLAUSIBLE_SECONDS:
        timeout = f"{previous.until - previous.since:.0f} s"
        return [_abort(request.node, previous, f"the backup exceeded the stop limit of {timeout}")]
    others = [service for service in services if service.mark and not _matches(service.mark, request)]
    if previous.state == "accepted":
        unstopped = [service for service in services if service.replicas and not service.mark]
        if others or any(service.replicas != previous.replicas[service.id] for service in unstopped):
            # Another node's request came first, or the user has just scaled the service.
            return [WriteAnswer(request.node, _evaluate(request, previous, facts))]
        marks = [Mark(request.node, request.fence, service.replicas, previous.until) for service in unstopped]
        if unstopped:
            return [StopService(service, mark) for service, mark in zip(unstopped, marks)]
        return [WriteAnswer(request.node, replace(previous, state="stopping"))]
    started = [service for service in services if service.replicas] + others
    if started:
        return [_abort(request.node, previous, f"service {started[0].name} was started during the backup")]
    running = [f"{service.name} on {', '.join(service.alive)}" for service in services if service.alive]
    cause = f"tasks are still running: {'; '.join(running)}" if running else ""
    state = previous.state if running else "stopped"
    answer = replace(previous, state=state, message=cause)
    return [WriteAnswer(request.node, answer)] if answer != previous else []


def _matches(mark: Mark, request: StopRequest) -> bool:
    return (mark.node, mark.fence) == (request.node, request.fence)


def _abort(node: str, answer: StopAnswer, cause: str) -> WriteAnswer:
    return WriteAnswer(node, replace(answer, state="ending", message=cause))


def _finalize(node: str, answer: StopAnswer, facts: StopFacts) -> list[ResumeService | StopService | WriteAnswer]:
    """Return the step that writes the final answer, once no service is stopped for the request."""
    if any(s.mark and (s.mark.node, s.mark.fence) == (node, answer.fence) for s in facts.services):
        return []
    spent = _spent_today(answer, facts.now)
    if answer.since:
        cost = max(facts.now - answer.since, MIN_STOP_COST)
        spent.update({key: round(spent.get(key, 0.0) + cost, 1) for key in answer.replicas})
    return [WriteAnswer(node, replace(answer, state="over", ended=facts.now, day=_day(facts.now), spent=spent))]


def _evaluate(request: StopRequest, previous: StopAnswer | None, facts: StopFacts) -> StopAnswer:
    """Return the first answer to a request: refused, waiting or accepted."""
    spent = _spent_today(previous, facts.now)
    base = StopAnswer(request.fence, "refused", day=_day(facts.now), spent=spent)
    services = [item for item in facts.services if item.id in request.services or {*item.volumes} & {*request.volumes}]
    # Another node's volume or directory of the same name is not the requester's data.
    stoppable = [item for item in services if item.stop_enabled and not _is_pinned_elsewhere(item, request.node)]
    if not stoppable:
        cause = f"no swarm service that uses the volume on {request.node} has the mode `stop`"
        return replace(
            base, message=cause, hint="use mode `pause`, or add the label rpiomega.backup=stop to the service"
        )
    for service in stoppable:
        cause, hint = _refusal(service, request.node)
        if not cause and spent.get(service.id, 0.0) >= DAILY_STOP_BUDGET:
            cause = f"service {service.name} has used up its {DAILY_STOP_BUDGET // 60} minutes of downtime for today"
            hint = "wait until tomorrow"
        if cause:
            return replace(base, message=cause, hint=hint)
    names = {service.id: service.name for service in stoppable}
    for service in stoppable:
        if service.updating or service.mark:
            reason = "is being updated" if service.updating else "is stopped for another backup"
            return replace(base, state="waiting", message=f"service {service.name} {reason}", names=names)
    budget = DAILY_STOP_BUDGET - max(spent.get(service.id, 0.0) for service in stoppable)
    seconds = min(max(request.seconds, 0.0), MAX_STOP_SECONDS, budget)
    replicas = {service.id: service.replicas for service in stoppable}
    return replace(base, state="accepted", names=names, replicas=replicas, since=facts.now, until=facts.now + seconds)


def _is_pinned_elsewhere(service: Service, node: str) -> bool:
    return len(service.eligible) == 1 and not _is_pinned_to(service, node)


def _is_pinned_to(service: Service, node: str) -> bool:
    """Return whether only `node` can run a service. No node can give its own hostname to another node's entry."""
    return {hostname.casefold() for hostname in service.eligible} == {node.casefold()}


def _refusal(service: Service, node: str) -> tuple[str, str]:
    """Return (cause, hint) if a service cannot be stopped safely for `node`, otherwise ("", "")."""
    if service.kind != "replicated":
        reason = "is global" if service.kind == "global" else "is a job"
        return f"service {service.name} {reason} and cannot be scaled", "use mode `pause`"
    if service.replicas and not _is_pinned_to(service, node):
        # A new task on another node would start with an empty volume.
        nodes = ", ".join(service.eligible) or "no node"
        hint = f"add a placement constraint, such as `node.hostname == {node}`, or use mode `pause`"
        return f"service {service.name} is not pinned to {node}: it can run on {nodes}", hint
    return "", ""


def _spent_today(answer: StopAnswer | None, now: float) -> dict[str, float]:
    return dict(answer.spent) if answer and answer.day == _day(now) else {}


def _day(now: float) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(now))
