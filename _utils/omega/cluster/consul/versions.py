"""
Consul's supported upgrade paths, and the version of an image.

HashiCorp's rules (developer.hashicorp.com/consul/docs/upgrade/instructions and its page on 2.0, read in 2026-11): an
upgrade advances at most two release lines, 1.8 and 1.9 must go through 1.10, and 2.0 requires 1.21 or 1.22. There is
no downgrade: an older server panics at every start on Raft log entries that it does not know.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

Version = tuple[int, ...]  # (1, 8, 7), or only the release line: (1, 8)

MAX_STEP = 2  # release lines in one upgrade
OLDEST_SUPPORTED = (1, 8)
OLDEST_BEFORE_2_0 = (1, 21)
INSTRUCTIONS = "developer.hashicorp.com/consul/docs/upgrade/instructions"
OVERRIDE = "`consul: {allow_unsupported_upgrade: true}`"


def upgrade_problem(running: Version, desired: Version) -> str:
    """Return why Consul must not go from `running` to `desired`, or "". Any patch of the same line is allowed."""
    if desired[:2] < running[:2]:
        return (
            f"Consul {text(desired)} is older than {text(running)}, which runs here, and cannot read its data: "
            f"the server would crash at every start. Set consul.image to release {text(running[:2])} or newer"
        )
    limit = upgrade_limit(running[:2], desired[:2])
    if limit is None:
        return f"no upgrade path from Consul {text(running)} to {text(desired)} is known: read {INSTRUCTIONS}"
    if desired[:2] > limit:
        return (
            f"Consul {text(running)} cannot be upgraded to {text(desired)} in one step: set consul.image to release "
            f"{text(limit)} first, and apply it on all nodes ({INSTRUCTIONS})"
        )
    return ""


def upgrade_limit(running: Version, desired: Version) -> Version | None:
    """Return the newest release line that one upgrade from `running` towards `desired` may reach; None if unknown."""
    if running < OLDEST_SUPPORTED or desired[0] > 2:
        return None
    if running < (1, 10):
        return (1, 10)
    if running[0] == desired[0]:
        return (running[0], running[1] + MAX_STEP)
    if running >= OLDEST_BEFORE_2_0:
        return (2, 0)
    return min((1, running[1] + MAX_STEP), OLDEST_BEFORE_2_0)


def from_tag(image: str) -> Version | None:
    """Return the version in an image's tag, such as (1, 22, 7) or (1, 22); None if the tag is not a version."""
    # At most two digits: a tag such as 2026.11 is a date.
    return _parse(re.search(r":v?(\d{1,2})\.(\d+)(?:\.(\d+))?", image.partition("@")[0].rpartition("/")[2]))


def from_image(name: str, labels: Mapping[str, str] | None) -> Version | None:
    """
    Return the Consul version of an image from its labels or its tag; None if neither has it.

    :param name: name of the image, with or without a tag
    :param labels: HashiCorp's images have the version in a label, which derived images inherit
    """
    labels = labels or {}
    # Other base images use the same label for their own version.
    if labels.get("org.opencontainers.image.title") == "consul":
        version = _parse(re.match(r"v?(\d+)\.(\d+)(?:\.(\d+))?", labels.get("org.opencontainers.image.version", "")))
        if version:
            return version
    return from_tag(name)


def text(version: Version) -> str:
    """Format a version, such as "1.22.7"."""
    return ".".join(map(str, version))


def _parse(match: re.Match[str] | None) -> Version | None:
    return tuple(int(part) for part in match.groups() if part is not None) if match else None
