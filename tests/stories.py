"""The journey's rare stories, and the choice of the one that CI runs."""

import os

from tests import last_green

# Story -> its code, as git pathspecs, in which `*` also matches `/`. Code that the daily steps cover is not listed.
CODE = {
    "faults": [
        "_utils/omega/apps/needs.py",
        "_utils/omega/apps/watcher.py",
        "_utils/omega/core/remount.py",
        "_utils/omega/monitoring/probe*",
        "_utils/omega/replication/resignation.py",
    ],
    "cloud": [
        "bootstrap/*/cloud/*",
        "bootstrap/*/cloud.py",
        "salt/wireguard",
        "*/wireguard.py",
        "*/remote_placement.py",
    ],
    "upgrade": ["_utils/omega/upgrade", "*/upgrade.py", "_utils/omega/docker/packages.py"],
    "eviction": [
        "bootstrap/*/evict*.py",
        "bootstrap/*/actions/remove.py",
        "bootstrap/*/commands/remove.py",
        "bootstrap/*/replace*",
        "*/retired_repositories.py",
        "_utils/*/removal*",
    ],
    "restore": [
        "bootstrap/*/restore_cluster.py",
        "bootstrap/*/recovery.py",
        "bootstrap/*/master_restore.py",
        "bootstrap/*/backup/restore.py",
        "bootstrap/*/backup/targets.py",
        "_modules/cluster_restore.py",
        "_utils/*/recover*",
        "_utils/omega/restore/node.py",
    ],
}
DAY = 24 * 3600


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
    names = {"all": list(CODE), "none": []}.get(request, request.split(","))
    for name in names:
        if name not in CODE:
            raise ValueError(f"unknown story {name!r}: set STORY to all, none, auto, or one of {', '.join(CODE)}")
    return names, f"STORY={request}"


def choose(runs):
    """Return the story whose code the change touches, else the one that has waited longest; and the reason.

    CI cannot record its runs. So that the stories still rotate, each day with commits since the last recorded story
    counts as a run, and advances the queue by one.

    :param runs: as from `last_green.load`
    """
    last = {name: runs.get(f"story:{name}", last_green.NEVER) for name in CODE}
    queue = sorted(CODE, key=lambda name: last[name].time)
    touched = [name for name in queue if is_touched(name, last[name].commit)]
    recorded_day = last[queue[-1]].time.partition("T")[0]
    days = {day for day in last_green.git("log", "--format=%cs").stdout.split() if day > recorded_day}
    if touched:
        return touched[len(days) % len(touched)], f"the change touches {', '.join(touched)}"
    return queue[len(days) % len(queue)], "it has waited longest"


def is_touched(name, green_commit):
    """Return whether the change touches a story's code, and the story has not passed with that code.

    CI has no base branch, so the change is the working tree and the commits of the 24 hours up to HEAD.
    """
    head_time = int(last_green.git("log", "-1", "--format=%ct").stdout)
    base = last_green.git("rev-list", "-1", f"--min-age={head_time - DAY}", "HEAD").stdout.strip()
    return differs(name, base) and differs(name, green_commit)


def differs(name, commit):
    """Return whether a story's code differs from that of a commit; also true if git does not know the commit."""
    return last_green.git("diff", "--quiet", commit, "--", *CODE[name]).returncode != 0
