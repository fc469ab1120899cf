"""The journey's rare stories, and the choice of the one that CI runs."""

import os

from tests import code_paths, last_green
from tests.code_paths import STORIES


def selected():
    """Return what `select` does for RPIOMEGA_STORY, which is `all` by default."""
    return select(os.environ.get("RPIOMEGA_STORY") or "all")


def select(request):
    """Return the names of the stories to run, and the reason.

    :param request: `all`, `none`, `auto`, or names with commas between them
    :raises ValueError: for an unknown name
    """
    if request == "auto":
        name, reason = choose(last_green.load())
        return [name], reason
    names = {"all": list(STORIES), "none": []}.get(request, request.split(","))
    for name in names:
        if name not in STORIES:
            raise ValueError(f"unknown story {name!r}: set STORY to all, none, auto, or one of {', '.join(STORIES)}")
    return names, f"STORY={request}"


def choose(runs):
    """Return the story whose code the change touches, else the one that has waited longest; and the reason.

    CI cannot record its runs. So that the stories still rotate, each day with commits since the last recorded story
    counts as a run, and advances the queue by one.

    :param runs: as from `last_green.load`
    """
    last = {name: runs.get(f"story:{name}", last_green.NEVER) for name in STORIES}
    queue = sorted(STORIES, key=lambda name: last[name].time)
    base = code_paths.default_base()
    touched = [name for name in queue if code_paths.is_touched(STORIES[name], base, last[name].commit)]
    recorded_day = last[queue[-1]].time.partition("T")[0]
    days = {day for day in last_green.git("log", "--format=%cs").stdout.split() if day > recorded_day}
    if touched:
        return touched[len(days) % len(touched)], f"the change touches {', '.join(touched)}"
    return queue[len(days) % len(queue)], "it has waited longest"
