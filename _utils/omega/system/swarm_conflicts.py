"""
Retries a read-modify-write of a Swarm node or service, or of the swarm itself.

An update names the version that it has read, and Swarm rejects it if the object has changed since. No lock of ours can
prevent that, because Swarm changes the objects too, as with the status of a node or of a rolling update.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import TypeVar

from omega.system.errors import Failure

MESSAGE = "update out of sequence"  # swarmkit, manager/state/store/memory.go: ErrSequenceConflict
ATTEMPTS = 10
BACKOFF = 0.1  # seconds, times the number of the attempt

Result = TypeVar("Result")


def retry(update: Callable[[], Result]) -> Result:
    """Return the result of `update`, which must read the object again. Raise its last conflict, or any other error."""
    for attempt in range(1, ATTEMPTS):
        try:
            return update()
        except Failure as error:
            if MESSAGE not in error.message:
                raise
        # Random, so that two writers do not collide again.
        time.sleep(random.uniform(0, BACKOFF * attempt))
    return update()
