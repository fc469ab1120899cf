"""What a manager does next for the nodes that want services stopped. Pure: facts in, steps out.

A node asks under a lock in Consul. The managers write an answer, which goes through these states::

    waiting -> accepted -> stopping -> stopped -> ending -> over
       `-> refused

The replicas are in the answer before anything is scaled, and in the service from the moment it is at 0. A service is
at 0 only while the lock is held, its time is not over and the answer is in one of ACTIVE; in each other case the next
look of any manager scales it back.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from omega.backup.stopping.services import Mark, Service

ACTIVE = ("accepted", "stopping", "stopped")
FINAL = ("refused", "over")
LONGEST = 900  # seconds that a request can have a service stopped
# If a service is to stay at 0 for longer than this, a clock was wrong: that of a board without a battery starts in the
# past. The service is started then.
WRONG = 3600  # seconds
DAILY = 3600  # seconds a day for which one node can have the same service stopped


@dataclass(frozen=True)
class Request:
    """What a node asks for. It counts only while the node holds its lock with the same fence."""

    node: str
    fence: int
    volumes: tuple[str, ...] = ()
    services: tuple[str, ...] = ()  # IDs, of the containers that use the volumes there
    seconds: float = LONGEST


@dataclass(frozen=True)
class Answer:
    """What the managers did for the request with this fence."""

    fence: int
    state: str
    cause: str = ""
    hint: str = ""
    names: dict[str, str] = field(default_factory=dict)  # {service ID: name}
    replicas: dict[str, int] = field(default_factory=dict)  # {service ID: before}
    since: float = 0.0
    until: float = 0.0
    ended: float = 0.0
    day: str = ""  # of `spent`
    spent: dict[str, float] = field(default_factory=dict)  # {service ID: seconds on that day}

    @classmethod
    def of(cls, found: Any) -> Answer | None:
        """Return the Answer of a decoded value, None if it is none."""
        try:
            return cls(**{key: found[key] for key in cls.__dataclass_fields__ if key in found})
        except TypeError:
            return None

    def plain(self) -> dict[str, Any]:
        """Return it as a mapping for JSON."""
        return asdict(self)


@dataclass(frozen=True)
class Facts:
    """All that `steps` decides from."""

    now: float
    services: tuple[Service, ...] = ()
    requests: Mapping[str, Request] | None = None  # by node; None: Consul does not answer
    answers: Mapping[str, Answer] = field(default_factory=dict)


@dataclass(frozen=True)
class Restore:
    """Scale a marked service back and remove the mark."""

    service: Service


@dataclass(frozen=True)
class Stop:
    """Scale a service to 0 with a mark."""

    service: Service
    mark: Mark


@dataclass(frozen=True)
class Say:
    """Write the answer to a node."""

    node: str
    answer: Answer


def steps(facts: Facts) -> list[Restore | Stop | Say]:
    """Return what to do now. Nothing depends on which manager does it, or on how many do."""
    found: list[Restore | Stop | Say] = [
        Restore(service) for service in facts.services if service.mark and not _kept(service.mark, facts)
    ]
    if facts.requests is None:
        return found
    for node, answer in facts.answers.items():
        request = facts.requests.get(node)
        if answer.state not in FINAL and (request is None or request.fence != answer.fence):
            found += _end(node, answer, facts)
    for node, request in facts.requests.items():
        known = facts.answers.get(node)
        if known and known.fence != request.fence and known.state not in FINAL:
            continue  # ended above, first
        found += _serve(request, known, facts)
    return found


def _kept(mark: Mark, facts: Facts) -> bool:
    """Return whether a service stays at 0."""
    if not facts.now < mark.until <= facts.now + WRONG:
        return False
    if facts.requests is None:
        return True
    request, answer = facts.requests.get(mark.node), facts.answers.get(mark.node)
    return bool(request and answer and request.fence == answer.fence == mark.fence and answer.state in ACTIVE)


def _serve(request: Request, known: Answer | None, facts: Facts) -> list[Restore | Stop | Say]:
    """Return the next steps for a request whose lock is held."""
    if known is None or known.fence != request.fence or known.state == "waiting":
        answer = _judge(request, known, facts)
        return [Say(request.node, answer)] if answer != known else []
    if known.state in FINAL:
        return []
    if known.state not in ACTIVE:
        return _end(request.node, known, facts)
    here = {service.id: service for service in facts.services}
    services = [here[identity] for identity in known.replicas if identity in here]
    if not facts.now < known.until <= facts.now + WRONG:
        timeout = f"{known.until - known.since:.0f} s"
        return [_ending(request.node, known, f"the backup took longer than the {timeout} that services may be stopped")]
    others = [service for service in services if service.mark and not _ours(service.mark, request)]
    if known.state == "accepted":
        left = [service for service in services if service.replicas and not service.mark]
        if others or any(service.replicas != known.replicas[service.id] for service in left):
            # Another node's request was first, or the owner has just scaled it.
            return [Say(request.node, _judge(request, known, facts))]
        marks = [Mark(request.node, request.fence, service.replicas, known.until) for service in left]
        if left:
            return [Stop(service, mark) for service, mark in zip(left, marks)]
        return [Say(request.node, replace(known, state="stopping"))]
    started = [service for service in services if service.replicas] + others
    if started:
        return [_ending(request.node, known, f"somebody else started service {started[0].name} meanwhile")]
    running = [f"{service.name} on {', '.join(service.alive)}" for service in services if service.alive]
    cause = f"tasks have not ended: {'; '.join(running)}" if running else ""
    state = known.state if running else "stopped"
    answer = replace(known, state=state, cause=cause)
    return [Say(request.node, answer)] if answer != known else []


def _ours(mark: Mark, request: Request) -> bool:
    return (mark.node, mark.fence) == (request.node, request.fence)


def _ending(node: str, answer: Answer, cause: str) -> Say:
    return Say(node, replace(answer, state="ending", cause=cause))


def _end(node: str, answer: Answer, facts: Facts) -> list[Restore | Stop | Say]:
    """Return the last answer, once no service is at 0 for it."""
    if any(s.mark and (s.mark.node, s.mark.fence) == (node, answer.fence) for s in facts.services):
        return []
    spent = _spent(answer, facts.now)
    if answer.since:
        spent = {key: round(spent.get(key, 0.0) + facts.now - answer.since, 1) for key in answer.replicas} | {
            key: value for key, value in spent.items() if key not in answer.replicas
        }
    return [Say(node, replace(answer, state="over", ended=facts.now, day=_day(facts.now), spent=spent))]


def _judge(request: Request, known: Answer | None, facts: Facts) -> Answer:
    """Return the first answer to a request: refused, waiting or accepted."""
    spent = _spent(known, facts.now)
    base = Answer(request.fence, "refused", day=_day(facts.now), spent=spent)
    services = [one for one in facts.services if one.id in request.services or {*one.volumes} & {*request.volumes}]
    asking = [service for service in services if service.asks]
    if not asking:
        cause = "no service of the swarm that uses it asks for the mode `stop`"
        return replace(base, cause=cause, hint="set `pause`, or add the label rpiomega.backup=stop to the service")
    for service in asking:
        cause, hint = _refusal(service)
        if not cause and spent.get(service.id, 0.0) >= DAILY:
            cause, hint = f"service {service.name} was stopped for {DAILY // 60} minutes today", "wait until tomorrow"
        if cause:
            return replace(base, cause=cause, hint=hint)
    names = {service.id: service.name for service in asking}
    for service in asking:
        if service.updating or service.mark:
            what = "is being updated" if service.updating else "is stopped for another backup"
            return replace(base, state="waiting", cause=f"service {service.name} {what}", names=names)
    seconds = min(max(request.seconds, 0.0), LONGEST)
    replicas = {service.id: service.replicas for service in asking}
    return replace(base, state="accepted", names=names, replicas=replicas, since=facts.now, until=facts.now + seconds)


def _refusal(service: Service) -> tuple[str, str]:
    """Return (cause, hint) if a service can never be stopped, ("", "") if it can be."""
    if service.kind != "replicated":
        what = "is global" if service.kind == "global" else "is a job"
        return f"service {service.name} {what} and cannot be scaled", "set `pause` for it"
    if service.replicas and service.elsewhere:
        # Its new task would begin with an empty volume there.
        where = ", ".join(service.elsewhere)
        hint = "add a placement constraint, such as `node.hostname == NODE`, or set `pause`"
        return f"service {service.name} could start again on {where}, without this node's volume", hint
    return "", ""


def _spent(answer: Answer | None, now: float) -> dict[str, float]:
    return dict(answer.spent) if answer and answer.day == _day(now) else {}


def _day(now: float) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(now))
