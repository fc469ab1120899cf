"""The node's side of mode `stop`: asks the managers to stop the services of some volumes during a backup."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from omega.backup.stopping.plan import StopAnswer
from omega.consul import lock as consul_lock
from omega.consul.client import Client, ConsulError
from omega.consul.policies import STOP, STOPPED
from omega.core.errors import Failure
from omega.core.polling import NotYet, TimedOut, until

ANSWER_TIMEOUT = 60  # seconds for a manager to answer the request
QUEUE_TIMEOUT = 1200  # seconds to wait for services that are being updated or are stopped for another node
STOP_TIMEOUT = 240  # seconds for the last task to exit
RESUME_TIMEOUT = 60  # seconds for the services to be scaled up again
_MANAGER_HINT = "see `systemctl status rpiomega-stopping` on the managers"


class StopError(Failure):
    """The services could not be stopped. They are running, or the managers will start them again."""


@dataclass
class StopResult:
    """The outcome of `services_stopped`. Complete after the block exits."""

    names: list[str] = field(default_factory=list)
    seconds: float = 0.0  # time spent at 0 replicas
    problem: str = ""  # why the data may be inconsistent; "" if it is consistent


@contextlib.contextmanager
def services_stopped(
    client: Client, node: str, volumes: Sequence[str], services: Sequence[str], seconds: float
) -> Iterator[StopResult]:
    """Keep the services that use these volumes at 0 replicas for the duration of the block.

    They are scaled up again when the block exits, when this process or node dies, or when the time limit expires.

    :param client: Consul client with this node's token
    :param node: this node's name
    :param volumes: volume names
    :param services: IDs of additional services to stop
    :param seconds: time limit for the block
    :raises StopError: the services cannot be stopped
    :raises ConsulError: Consul does not respond or the lock was lost; the services are no longer stopped
    """
    result = StopResult()
    with consul_lock.hold(client, STOP + node, node) as lock:
        key = f"{STOP}{node}/request"
        previous = client.get(key)
        request = {
            "fence": lock.fence,
            "volumes": [*volumes],
            "services": [*services],
            "seconds": seconds + STOP_TIMEOUT,
        }
        lock.write(key, request, previous.modify_index if previous else 0)
        answer = _wait_until_stopped(client, node, lock)
        result.names = sorted(answer.names[service_id] for service_id, count in answer.replicas.items() if count)
        yield result
        result.problem = _detect_restart(client, node, lock) if result.names else ""
    _wait_until_resumed(client, node, lock.fence, result)


def _read_answer(client: Client, node: str, fence: int | None) -> StopAnswer | None:
    entry = client.get(STOPPED + node)
    answer = StopAnswer.of(entry.json()) if entry else None
    return answer if answer and answer.fence == fence else None


def _wait_until_stopped(client: Client, node: str, lock: consul_lock.Lock) -> StopAnswer:
    """Wait until all tasks have exited, and return the managers' answer."""
    start, since = time.monotonic(), 0.0

    def probe() -> StopAnswer | None:
        nonlocal since
        lock.check()
        answer = _read_answer(client, node, lock.fence)
        now = time.monotonic()
        if answer is None:
            if now - start > ANSWER_TIMEOUT:
                raise StopError(f"no swarm manager answered the stop request within {ANSWER_TIMEOUT} s", _MANAGER_HINT)
            return None
        if answer.state in ("refused", "ending", "over"):
            raise StopError(answer.message or "the managers cancelled the request", answer.hint)
        if answer.state == "stopped":
            return answer
        since = 0.0 if answer.state == "waiting" else since or now
        if since and now - since > STOP_TIMEOUT:
            raise StopError(
                f"after {STOP_TIMEOUT} s {answer.message}", "see `docker service ps SERVICE`, or use mode `pause`"
            )
        raise NotYet(answer.message)

    def timed_out(error: TimedOut) -> StopError:
        return StopError(f"after {QUEUE_TIMEOUT} s {error.seen or 'no answer'}", "see `docker service ls`")

    confirmed: StopAnswer = until(probe, QUEUE_TIMEOUT, "the services to stop", pause=0.2, failure=timed_out)
    return confirmed


def _detect_restart(client: Client, node: str, lock: consul_lock.Lock) -> str:
    """Return a message if the services may have run during the backup, otherwise ""."""
    try:
        lock.verify()
        answer = _read_answer(client, node, lock.fence)
    except ConsulError as error:
        return f"the services may have been started during the backup: {error}"
    if answer and answer.state == "stopped":
        return ""
    return answer.message if answer and answer.message else "the services were started during the backup"


def _wait_until_resumed(client: Client, node: str, fence: int | None, result: StopResult) -> None:
    """Wait until the managers have scaled the services up again, and record the downtime in `result`."""

    def final_answer() -> StopAnswer | None:
        answer = _read_answer(client, node, fence)
        return answer if answer and answer.state == "over" else None

    try:
        answer = until(final_answer, RESUME_TIMEOUT, "the services to start")
        result.seconds = round(answer.ended - answer.since, 1) if answer.since else 0.0
    except (ConsulError, TimedOut) as error:
        result.problem = result.problem or f"cannot confirm that {', '.join(result.names)} was started again: {error}"
