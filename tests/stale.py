"""`make test-stale`: run the suites whose last green run is oldest, as many as fit in the given time."""

import argparse
import subprocess
import sys
from dataclasses import dataclass

from tests import last_green, stories
from tests.faults import results


@dataclass(frozen=True)
class Kind:
    """How the suites of one kind are run.

    :param arguments: of `make`; the suites' names are appended to the last one, joined by `separator`
    :param set_up: estimated seconds for the lab that the suites share
    :param estimate: seconds for a suite that has never passed
    """

    arguments: tuple[str, ...]
    separator: str
    set_up: int
    estimate: int


# The faults come last, because their lab keeps running.
KINDS = {
    "long": Kind(("test-long", "WORKERS=0", "TESTS="), " ", set_up=0, estimate=120),
    "story": Kind(("test-story", "STORY="), ",", set_up=1320, estimate=360),
    "fault": Kind(("faults", "ONLY="), ",", set_up=480, estimate=180),
}
LAB_FILE_ESTIMATE = 900  # seconds: each file in tests/lab sets up its own cluster


def all_suites():
    """Return the names of all suites."""
    files = last_green.git("grep", "-l", r"mark\.long", "--", "tests/*/test_*.py").stdout.split()
    return [
        *(f"long:{file}" for file in files),
        *(f"fault:{row}" for row in results.table()),
        *(f"story:{name}" for name in stories.CODE),
    ]


def kind_of(suite):
    return KINDS[suite.partition(":")[0]]


def duration(suites, runs):
    """Return the expected seconds for running these suites together."""
    seconds = sum(kind.set_up for kind in set(map(kind_of, suites)))
    for suite in suites:
        if suite in runs:
            seconds += runs[suite].seconds
        elif suite.startswith("long:tests/lab/"):
            seconds += LAB_FILE_ESTIMATE
        else:
            seconds += kind_of(suite).estimate
    return seconds


def plan(suites, runs, seconds):
    """Return the oldest suites that fit in `seconds`. Those that have never passed come first."""
    selected = []
    for suite in sorted(suites, key=lambda suite: runs.get(suite, last_green.NEVER).time):
        if duration([*selected, suite], runs) <= seconds:
            selected.append(suite)
    return selected


def commands(suites):
    """Yield the `make` commands that run these suites."""
    for kind in KINDS.values():
        if names := [suite.partition(":")[2] for suite in suites if kind_of(suite) is kind]:
            *arguments, variable = kind.arguments
            yield ["make", "--no-print-directory", *arguments, variable + kind.separator.join(names)]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=20, help="for the plan; no test is interrupted")
    parser.add_argument("--dry-run", action="store_true", help="only print the plan")
    options = parser.parse_args()
    seconds = options.minutes * 60
    suites = all_suites()
    runs = last_green.load()
    selected = plan(suites, runs, seconds)
    if not selected:
        sys.exit(f"No suite fits in {options.minutes:g} minutes: raise MINUTES.")

    for suite in selected:
        last = f"{runs[suite].commit}, {runs[suite].time}" if suite in runs else "not recorded"
        print(f"{suite:<56} last green: {last}")
    if too_long := [suite for suite in suites if duration([suite], runs) > seconds]:
        print(f"Too long for MINUTES={options.minutes:g}: {', '.join(too_long)}")
    print(f"{len(selected)} of {len(suites)} suites, about {duration(selected, runs) / 60:.0f} minutes", flush=True)
    if not options.dry_run:
        exit_codes = [subprocess.call(command, cwd=last_green.ROOT) for command in commands(selected)]
        sys.exit(any(exit_codes))


if __name__ == "__main__":
    main()
