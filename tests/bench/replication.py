"""The section `replication` of `make bench`: a replicated app with the product's intervals."""

from __future__ import annotations

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from omega.apps import lease, replicas
from omega.core.polling import until
from omega.replication.protocol import Timing
from rpiomega_lab import diary, engine, pi, sitefile
from rpiomega_lab.diary import APP
from rpiomega_lab.engine import LabError
from tests.bench.meter import PROCESSES, Meter

if TYPE_CHECKING:
    from tests.bench.sections import Section

PRIMARY, STANDBY = "rpiomega-2", "rpiomega-3"
WINDOW = 2 * Timing().copy  # seconds over which writes are counted
SECTORS = "cat /sys/dev/block/$(mountpoint --fs-devno {})/stat"


def replication(meter: Meter, section: Section) -> None:
    """Measure a replicated app's card writes against ext4, its memory, a planned move, and a failover."""
    lab, values = meter.lab, section.data.setdefault("values", {})
    for node in lab.node_names():
        meter.on(node, diary.ADD_CARD)
    cards = {node: {"app_data": f"{diary.CARD}/apps"} for node in lab.node_names()}
    sitefile.update(lab, {"replication": {"size": "1G"}, "nodes": cards})
    meter.rpiomega("up")
    meter.rpiomega("ca", "--out", str(lab.ca_file))
    meter.rpiomega("deploy", diary.prepare(lab), "--node", PRIMARY, "--replicate=off")
    client = diary.Client(lab)
    try:
        values["ext4"] = _written(meter)[PRIMARY]
        meter.rpiomega("deploy", diary.prepare(lab))
        written = _written(meter)
        values |= {"primary": written[PRIMARY], "standby": written[STANDBY]}
        sizes = [
            re.findall(r"^(\d+) kB .*/rpiomega-(?:replication|fence)", meter.on(node, PROCESSES), re.M)
            for node in written
        ]
        values["memory"] = max(sum(map(int, found)) for found in sizes) / 1000
        values["restart"] = _downtime(meter, "restart", APP)
        values["move"] = _downtime(meter, "move", APP, "--to", STANDBY, "--yes")
        values |= _failover(meter, client)
    finally:
        client.stop()
    meter.rpiomega("stop", APP)
    time.sleep(WINDOW)  # for the last copy, and the deletion of its parent
    values["idle"] = sum(_written(meter).values())


def _written(meter: Meter) -> dict[str, float]:
    """Return the MB per minute that reach the cards of the primary and the standby."""

    def sectors(node: str) -> int:
        return int(meter.on(node, f"sync -f {diary.CARD}; {SECTORS.format(diary.CARD)}").split()[6])

    before = {node: sectors(node) for node in (PRIMARY, STANDBY)}
    time.sleep(WINDOW)
    return {node: (sectors(node) - start) * 512 / 1e6 / (WINDOW / 60) for node, start in before.items()}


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
    """Cut the primary's power just before its next copy. The roles have changed in the planned move."""

    def copy_age() -> float:
        written, status = json.loads(meter.on(STANDBY, f"cat {replicas.STATUS}"))
        return status["apps"][APP]["copy_age"] + lease.now() - written

    until(lambda: copy_age() > Timing().copy - 2, WINDOW, "the next copy")
    board = pi.find(engine.connect(), meter.lab, STANDBY)
    meter.on(STANDBY, diary.BREAK_CARD)
    pi.kill(board)
    cut = time.monotonic()
    try:
        until(lambda: diary.answers_by_name(meter.lab), 300, "the failover", LabError)
        seconds, missing = time.monotonic() - cut, client.missing()
        return {"failover": seconds, "lost": cut - missing[0].time if missing else 0}
    finally:
        board.start()
        pi.wait_booted(meter.lab, STANDBY, board)
