"""When an unattended update may begin, and which images it installs. All functions are pure."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from omega.apps.model.state import FINISHED, RUNNING, AppState
from omega.apps.run.placement import Placement
from omega.plans.cluster import SiteFacts

DAY = 86400  # seconds
MAX_EXTRA_DAYS = 7  # beyond min_age, for a tag to stop moving
REMINDER_DAYS = 14


@dataclass(frozen=True)
class Candidate:
    """
    What the tags of an app have named at one time.

    :param pins: as `AppRecord.images`
    :param new_images: those that an update would install
    :param age: days since the cluster first saw them
    """

    pins: dict[str, str]
    new_images: Collection[str]
    age: float


@dataclass(frozen=True)
class Decision:
    """The `candidate` to install, or else the `reason` to wait. `has_failed`: the owner knows that reason."""

    candidate: Candidate | None = None
    reason: str = ""
    has_failed: bool = False


def is_in_window(window: str, time_of_day: str) -> bool:
    """Return whether HH:MM is in HH:MM-HH:MM, which may cross midnight. Its end is not part of the window."""
    start, end = window.split("-")
    if start < end:
        return start <= time_of_day < end
    return time_of_day >= start or time_of_day < end


def choose(candidates: Sequence[Candidate], failed: Collection[Collection[str]], min_age: int) -> Decision:
    """
    Choose the current images once they are `min_age` days old.

    An image that was replaced sooner may have been replaced for a reason. It is chosen only if the tags keep moving, so
    that the app would otherwise never be updated.

    :param candidates: the oldest first; the last one is current
    :param failed: the new images of each update that has failed
    """
    if not candidates:
        return Decision(reason="it runs an image that was not pulled from its registry")
    untried: list[Candidate] = []
    for candidate in candidates:
        has_failed = any(set(images) <= set(candidate.new_images) for images in failed)
        if has_failed or not candidate.new_images:
            untried.clear()
        else:
            untried.append(candidate)
    if not untried:
        return Decision(reason="its newest images have failed or were rolled back", has_failed=True)

    current = untried[-1]
    if current.age >= min_age:
        return Decision(current)
    if untried[0].age >= min_age + MAX_EXTRA_DAYS:
        old_enough = [candidate for candidate in untried if candidate.age >= min_age]
        return Decision(old_enough[-1])
    hours = math.ceil((min_age - current.age) * 24)
    return Decision(reason=f"its newest images reach updates.min_age in {hours} h")


def cluster_problem(site: SiteFacts, placement: Placement) -> str:
    """Return why the cluster is not healthy enough, or "". Remote nodes come and go, and do not count."""
    for node in site.addresses:
        if node not in site.remote and not placement.is_up(node):
            return f"{node} is down or in maintenance"
    return ""


def app_problem(state: AppState) -> str:
    """Return why an app is not healthy enough, or "". Its new version would be blamed for that."""
    if state.is_busy:
        return "a command or a backup is at work on it"
    for name, service in state.services.items():
        if service.state not in (RUNNING, FINISHED):
            return f"its service {name} is {service.state}"
    return ""


def is_reminder_due(days_waited: int, min_age: int) -> bool:
    """Return whether to tell the owner today that an app is held back."""
    return days_waited > min_age and (days_waited - min_age) % REMINDER_DAYS == 0
