"""
The passes in which the data of a running app is copied: by `shadow` on one node, and by `plans.copier` between two.

Both `catch_up` while the app runs, and then hold it for one last pass. If that would take too long, the app resumes,
and they try again with twice the limit.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable

MAX_LIVE_PASSES = 5
MIN_GAIN = 0.3  # the share by which a pass must be shorter than the one before, for another to follow
LIMIT_FACTORS = (1, 2, 4, 8)  # one for each attempt at the last pass


def catch_up(run_pass: Callable[[], object], short: float, duration: float = math.inf) -> None:
    """
    Repeat a live pass for as long as that leaves less for the next.

    :param short: the seconds of a pass after which little is left
    :param duration: those of the pass before this call
    """
    for _ in range(MAX_LIVE_PASSES):
        if duration < short:
            break
        previous = duration
        started = time.monotonic()
        run_pass()
        duration = time.monotonic() - started
        if duration > (1 - MIN_GAIN) * previous:
            break
