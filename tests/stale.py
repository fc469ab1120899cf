"""`make test-stale` and `make test-changed`: run as many of the slow suites as fit in the given time.

Those whose last green run is oldest come first.
"""

import argparse
import subprocess
import sys
from dataclasses import dataclass

from tests import code_paths, last_green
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
LAB_FILE_ESTIMATE = 720  # seconds: each file in tests/lab has a cluster of its own


def all_suites():
    """Return the names of all suites."""
    files = last_green.git("grep", "-l", r"mark\.long", "--", "tests/*/test_*.py").stdout.split()
    return [
        *(f"long:{file}" for file in files),
        *(f"fault:{row}" for row in results.table()),
        *(f"story:{name}" for name in code_paths.STORIES),
    ]


def touched_suites(base, runs):
    """Return the long files and fault rows whose code or own file has changed since `base` and their last green run.

    `make test-cluster` chooses among the stories.
    """
    rows = results.table()
    touched = []
    for suite in all_suites():
        kind, _, name = suite.partition(":")
        if kind == "long":
            pathspecs = [name, *code_paths.of_long_file(name)]
        elif kind == "fault":
            pathspecs = [f"tests/faults/{rows[name]['test']}", *code_paths.FAULT_LAYERS[rows[name]["layer"]]]
        else:
            continue
        if code_paths.is_touched(pathspecs, base, runs.get(suite, last_green.NEVER).commit):
            touched.append(suite)
    return touched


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


def describe(suites, selected, runs):
    """Return the lines of the plan: the suites that run, and those that are left out."""
    lines = []
    for suite in selected:
        last = f"{runs[suite].commit}, {runs[suite].time}" if suite in runs else "not recorded"
        lines.append(f"{suite:<56} last green: {last}")
    lines.append(f"{len(selected)} of {len(suites)} suites, about {duration(selected, runs) / 60:.0f} minutes")
    if left_out := [suite for suite in suites if suite not in selected]:
        minutes = duration(left_out, runs) / 60
        lines.append(f"Left out for lack of time, about {minutes:.0f} minutes: {', '.join(left_out)}")
    return lines


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=20, help="for the plan; no test is interrupted")
    parser.add_argument("--changed", action="store_true", help="only the suites that the change touches")
    parser.add_argument("--base", help="the commit before the change; default: see code_paths.default_base")
    parser.add_argument("--dry-run", action="store_true", help="only print the plan")
    options = parser.parse_args(arguments)
    if options.base and last_green.git("rev-parse", "--verify", f"{options.base}^{{commit}}").returncode:
        sys.exit(f"{options.base} is not a commit: correct BASE.")
    runs = last_green.load()
    if options.changed:
        base = options.base or code_paths.default_base()
        suites = touched_suites(base, runs)
        print(f"The change since {base[:12] or 'the first commit'} touches {len(suites)} suites that have yet to pass.")
        if not suites:
            return
    else:
        suites = all_suites()
    selected = plan(suites, runs, options.minutes * 60)
    print(*describe(suites, selected, runs), sep="\n", flush=True)
    if not selected:
        sys.exit(f"No suite fits in {options.minutes:g} minutes: raise MINUTES.")
    if options.dry_run:
        return

    exit_codes = [subprocess.call(command, cwd=last_green.ROOT) for command in commands(selected)]
    print(describe(suites, selected, runs)[-1])  # again, because the tests' output has buried the plan
    sys.exit(any(exit_codes))


if __name__ == "__main__":
    main()
