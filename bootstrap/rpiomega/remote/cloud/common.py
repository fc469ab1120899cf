"""Code that the drivers share: the names of the tags, error messages, and polling."""

from __future__ import annotations

import re
import textwrap
import time
from collections.abc import Callable, Mapping
from email.utils import parsedate_to_datetime
from typing import Any

from omega.system import polling
from rpiomega.remote.cloud.driver import MIN_MEMORY_MB, CloudError, InstanceSpec

CLUSTER_TAG = "rpiomega-cluster"
NODE_TAG = "rpiomega-node"
EXPIRES_TAG = "rpiomega-expires"
HOST_KEY_TAG = "rpiomega-host-key"
DEBIAN_RELEASE = 13
WAIT_TIMEOUT = 300  # seconds for an instance to start or to be deleted
MAX_CLOCK_SKEW = 300  # seconds; AWS rejects a signature beyond this
HINTS = {
    "clock": "set this computer's clock",
    "unreachable": "check this computer's internet connection, then run the command again",
    "image": "choose another location or instance type in the site file",
    "capacity": "try again later, or choose another type or location, or `spot: false`",
    "timeout": "see `rpiomega cloud list`, then run the command again",
    "api": "see `rpiomega cloud list`, then run the command again",
}


def tags(cluster: str, spec: InstanceSpec) -> dict[str, str]:
    """Return the tags (AWS) or labels (Google Cloud) of an instance and its disk."""
    return {CLUSTER_TAG: cluster, NODE_TAG: spec.node, EXPIRES_TAG: str(int(spec.expires))}


def expiry(tags: Mapping[str, str]) -> float:
    """Return the end of an instance's lifetime in seconds since 1970; 0 for `forever`, or if the tag was edited."""
    value = tags.get(EXPIRES_TAG, "")
    return float(value) if value.isdecimal() else 0.0


def summary(message: str) -> str:
    """Return a provider's message as one line. A rejected request may be quoted in it, so a script is cut off."""
    return textwrap.shorten(re.sub(r"(#!|-----BEGIN).*", "...", message, flags=re.DOTALL), 400).rstrip(".")


def clock_is_wrong(date_header: str | None) -> bool:
    """Return whether this computer's clock is too far from the Date header of a provider's response."""
    try:
        return abs(parsedate_to_datetime(date_header or "").timestamp() - time.time()) > MAX_CLOCK_SKEW
    except ValueError:
        return False


def check_memory(instance_type: str, memory_mb: int) -> None:
    """Raise CloudError (``type``) if an instance type is too small for a node."""
    if memory_mb < MIN_MEMORY_MB:
        raise CloudError(
            "type", f"{instance_type} has only {memory_mb} MB of memory", "choose a type with 1 GB or more"
        )


def wait(
    probe: Callable[[], Any],
    description: str,
    sleep: Callable[[float], object],
    retry_on: Callable[[Exception], bool] = lambda error: False,
) -> Any:
    """Call `probe` until it returns a true value, and return that value.

    :param retry_on: returns whether an exception of `probe` means "not yet"
    :raises CloudError: ``timeout``
    """

    def failure(_: polling.TimedOut) -> CloudError:
        return CloudError("timeout", f"waited {WAIT_TIMEOUT} s for {description}", HINTS["timeout"])

    return polling.until(probe, WAIT_TIMEOUT, retry_on=retry_on, pause=2, failure=failure, sleep=sleep, extend=False)
