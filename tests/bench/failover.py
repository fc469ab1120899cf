"""The section `failover` of `make bench`: a replicated app with the product's intervals."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor

from omega.apps.run import lease, replicas
from omega.replication.protocol import Timing
from omega.system.polling import until
from rpiomega_lab import diary, engine, pi, sitefile
from rpiomega_lab.diary import APP
from rpiomega_lab.engine import LabError
from tests.bench.meter import Meter

PRIMARY = "rpiomega-2"


def measure(meter: Meter) -> dict[str, float]:
    """Return the seconds of a replicated app's `restart`, of its `failover`, and of the writes that are `lost`."""
    until(lambda: meter.rpiomega("status"), 300, "a healthy cluster", LabError, pause=5)  # after the section `power`
    sitefile.update(meter.lab, {"replication": {"size": "1G"}})
    meter.rpiomega("apply")
    meter.rpiomega("deploy", diary.prepare(meter.lab), "--node", PRIMARY)
    client = diary.Client(meter.lab)
    try:
        restart = _downtime(meter, "restart", APP)
        return {"restart": restart, **_failover(meter, client)}
    finally:
        client.stop()


def _downtime(meter: Meter, *command: str) -> float:
    """Return the longest time between two answers by HTTPS during a command."""
    answers = [time.monotonic()]

    def probe() -> bool:
        is_over = running.done()
        diary.answers_by_name(meter.lab)
        answers.append(time.monotonic())
        return is_over

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(meter.rpiomega, *command)
        until(probe, 300, diary.HOST_NAME, LabError, pause=0.1)
    running.result()
    return max(after - before for before, after in zip(answers, answers[1:]))


def _failover(meter: Meter, client: diary.Client) -> dict[str, float]:
    """Cut the primary's power just before its next copy."""
    writing_since = client.await_write().time

    def next_copy_is_due() -> bool:
        written, status = json.loads(meter.on(PRIMARY, f"cat {replicas.STATUS}"))
        recorded_age = status["apps"][APP]["copy_age"]
        if recorded_age is None:
            return False
        age = recorded_age + lease.now() - written
        # The client must have written ever since the last copy, or the loss would look smaller.
        return Timing().copy - 2 < age < time.monotonic() - writing_since

    until(next_copy_is_due, 4 * Timing().copy, "the next copy")
    board = pi.find(engine.connect(), meter.lab, PRIMARY)
    pi.kill(board)
    cut = time.monotonic()
    try:
        until(lambda: diary.answers_by_name(meter.lab), 300, "the failover", LabError)
        seconds, missing = time.monotonic() - cut, client.missing()
        return {"failover": seconds, "lost": cut - missing[0].time if missing else 0}
    finally:
        board.start()
        pi.wait_booted(meter.lab, PRIMARY, board)
