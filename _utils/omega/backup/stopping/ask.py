"""Asks the managers to stop the services that use some volumes while this node reads these."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from omega.backup.stopping.plan import Answer
from omega.consul import lock as consul_lock
from omega.consul.client import Client, ConsulError
from omega.consul.policies import STOP, STOPPED
from omega.core.errors import Failure
from omega.core.polling import NotYet, TimedOut, until

HEARD = 60  # seconds until a manager answers the request
TURN = 1200  # seconds until services that are updated, or stopped for another node, are free
ENDING = 240  # seconds until the last task has ended
BACK = 60  # seconds until the services are scaled back
MANAGERS = "see `systemctl status rpiomega-stopping` on the managers"


class StopError(Failure):
    """The services were not stopped; they run, or the managers will start them again."""


@dataclass
class Rest:
    """What was stopped; complete after the block."""

    names: list[str] = field(default_factory=list)
    seconds: float = 0.0  # from the scaling to 0 until the scaling back
    problem: str = ""  # why the data was not at rest all the time, "" if it was


@contextlib.contextmanager
def stopped(
    client: Client, node: str, volumes: Sequence[str], services: Sequence[str], seconds: float
) -> Iterator[Rest]:
    """Keep the services of these volumes at 0 replicas while the block runs; yield a Rest.

    They are scaled back when it ends, when this process or node dies, and when `seconds` have passed.

    :param client: with this node's token
    :param node: this node's name
    :param volumes: names of volumes
    :param services: IDs of further services
    :param seconds: timeout for the block
    :raises StopError: they cannot be stopped, with the cause
    :raises ConsulError: Consul does not answer, or the lock was lost: nothing is stopped any more
    """
    rest = Rest()
    with consul_lock.hold(client, STOP + node, node) as lock:
        key = f"{STOP}{node}/request"
        before = client.get(key)
        wanted = {"fence": lock.fence, "volumes": [*volumes], "services": [*services], "seconds": seconds + ENDING}
        lock.write(key, wanted, before.modify_index if before else 0)
        answer = _stopped(client, node, lock)
        rest.names = sorted(answer.names[identity] for identity, count in answer.replicas.items() if count)
        yield rest
        rest.problem = _disturbed(client, node, lock) if rest.names else ""
    _back(client, node, lock.fence, rest)


def _answer(client: Client, node: str, fence: int | None) -> Answer | None:
    entry = client.get(STOPPED + node)
    found = Answer.of(entry.json()) if entry else None
    return found if found and found.fence == fence else None


def _stopped(client: Client, node: str, lock: consul_lock.Lock) -> Answer:
    """Wait until all tasks have ended; return the answer."""
    began, since = time.monotonic(), 0.0

    def look() -> Answer | None:
        nonlocal since
        lock.check()
        answer = _answer(client, node, lock.fence)
        now = time.monotonic()
        if answer is None:
            if now - began > HEARD:
                raise StopError(f"no manager of the swarm answered the request to stop them within {HEARD} s", MANAGERS)
            return None
        if answer.state in ("refused", "ending", "over"):
            raise StopError(answer.cause or "the managers ended it", answer.hint)
        if answer.state == "stopped":
            return answer
        since = 0.0 if answer.state == "waiting" else since or now
        if since and now - since > ENDING:
            raise StopError(f"after {ENDING} s {answer.cause}", "see `docker service ps SERVICE`, or set `pause`")
        raise NotYet(answer.cause)

    def late(error: TimedOut) -> StopError:
        return StopError(f"after {TURN} s {error.seen or 'no answer'}", "see `docker service ls`")

    found: Answer = until(look, TURN, "the end of the services", pause=0.2, failure=late)
    return found


def _disturbed(client: Client, node: str, lock: consul_lock.Lock) -> str:
    """Return why the services may have run while their data was read, "" if they did not."""
    try:
        lock.verify()
        answer = _answer(client, node, lock.fence)
    except ConsulError as error:
        return f"the services may have been started before their data was read: {error}"
    if answer and answer.state == "stopped":
        return ""
    return answer.cause if answer and answer.cause else "the services were started before their data was read"


def _back(client: Client, node: str, fence: int | None, rest: Rest) -> None:
    """Wait until the managers have scaled the services back; note the time that they were at 0."""

    def over() -> Answer | None:
        answer = _answer(client, node, fence)
        return answer if answer and answer.state == "over" else None

    try:
        answer = until(over, BACK, "the services' start")
        rest.seconds = round(answer.ended - answer.since, 1) if answer.since else 0.0
    except (ConsulError, TimedOut) as error:
        rest.problem = rest.problem or f"nobody confirms that {', '.join(rest.names)} was started again: {error}"
