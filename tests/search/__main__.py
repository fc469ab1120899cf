"""
`make search`: runs sequences until an invariant breaks, and prints the shortest one that still breaks it.

    make test TESTS=tests/search    # a minute of it, the known faults, a cut at each step of a restore and of a move
    make search MINUTES=30          # new sequences, with real restic and rsync; SEED=N repeats a run
    PYTHONPATH=tests .venv/bin/python -m tests.search --fast --mutation D3    # does it find a former fault?

A Hypothesis state machine (rules.py) runs the real plans, node code and backups on two nodes, with three apps whose
mounts nest and overlap. The commands include `import`, `export`, `rebuild`, and `deploy` from a second checkout.
Between them, days pass, people add and delete files, and disks come, go and fill up. Before any step of a command, a
machine may lose its power or its free space. These invariants must hold after each command:

1. Each file is in its place, or in one that the command named and `kept ls` lists, unless the owner has deleted it.
   That holds for each content of a file that a command has replaced, and however many days pass.
2. Only paths that the plan printed have changed, and no data of another app.
3. No version has started on a mixture, or unasked on older data or a newer version's. No backup has a mixture.
4. Each app runs on one node, or `status` names it. Once the disks are back, the command in its hint repairs it.
5. No app has got Docker's socket or a public route unasked, and no outdated checkout has deployed it.
6. An imported app and its original never run at once, also after a boot. The original's copied files never change. The
   side that runs has every write; only after an undo may `kept ls` have some. The same `import` again finishes.
7. A successful restore has returned each file of its backup, and an export has each file of its app. The data that
   `history` lists stays for 14 days, unless the app moves or the owner uses or deletes it; `rollback` returns it.

A violation prints its shortest sequence as Python: add that to test_known_faults.py. Never loosen a check to pass.

Each node is a mount namespace with real mounts, so the search needs root, and its tests are skipped without it. Docker,
Swarm, Salt's transport, the clock and the stream of a move are stand-ins (`World.patched`, stand_in_*.py), and so are
an import's Compose files and answers, and a rebuild's states and Consul. With `--fast`, restic and rsync are stand-ins
too, and only then does a cut interrupt them. Without it, shadow copies get placeholders from a few files on.

`make test` cuts only some steps of an import, and `make test-long` all. The search cannot find a missing `fsync`, and
has no replicated apps, dumps, links or uploaded files.
"""

import argparse
import collections
import contextlib
import itertools
import math
import random
import sys
import time
import traceback

import hypothesis
import pytest
from hypothesis.stateful import run_state_machine_as_test

from tests.search import machines
from tests.search.household import Household, household
from tests.search.mutations import MUTATIONS
from tests.search.rules import Search

# Hypothesis would replay hundreds of sequences to shrink one; `shorten` needs one for each step.
SETTINGS = hypothesis.settings(
    max_examples=1,  # for each seed: further sequences would be near copies of the first
    stateful_step_count=25,
    phases=[hypothesis.Phase.generate],
    database=None,
    deadline=None,
    suppress_health_check=list(hypothesis.HealthCheck),
    verbosity=hypothesis.Verbosity.quiet,
)


class Finished(KeyboardInterrupt):
    """Ends Hypothesis' loop, which takes any other exception for a result of the sequence."""


def search(seed, is_real, counts, is_finished):
    """Return the first `Household` that has a failure, or None."""
    latest = None

    def begin():
        nonlocal latest
        if latest and (latest.failure or is_finished()):
            raise Finished
        latest = Household(is_real, counts)
        return Search(latest)

    # Flaky: Hypothesis has wanted to replay the failure.
    with contextlib.suppress(Finished, hypothesis.errors.Flaky):
        for number in itertools.count():
            run_state_machine_as_test(hypothesis.seed(f"{seed}.{number}")(begin), settings=SETTINGS)
    assert latest.failure or is_finished(), "a sequence is not repeatable"
    return latest if latest.failure else None


def shorten(failed):
    """Return a `Household` that fails like this one, without the steps and the cuts that are not needed for it."""
    for index in reversed(range(len(failed.steps))):
        steps = failed.steps
        for step in steps[index : index + 1]:
            shorter = _replay(failed, steps[:index] + steps[index + 1 :])
            if not shorter and step.options.get("cut"):
                uncut = step._replace(options={**step.options, "cut": None})
                shorter = _replay(failed, [*steps[:index], uncut, *steps[index + 1 :]])
            failed = shorter or failed
    return failed


def _replay(failed, steps):
    with household(failed.world.is_real) as home, contextlib.suppress(Exception):
        for step in steps:
            getattr(home, step.name)(*step.arguments, **step.options)
    return home if repr(home.failure)[:24] == repr(failed.failure)[:24] else None  # the same invariant


def print_counts(counts):
    for verb in sorted({key[0] for key in counts if isinstance(key, tuple)}):
        outcomes = [f"{counts[verb, outcome]} {outcome}" for outcome in ("done", "refused or failed", "cut")]
        print(f"  {verb:13}{', '.join(outcomes)}")
    print(", ".join(f"{counts[name]} {name}" for name in ("sequences", "steps", "cuts", "hints followed")))


def main():
    parser = argparse.ArgumentParser(
        "python -m tests.search", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--steps", type=int, default=math.inf, help="end after about so many")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--fast", action="store_true", help="use the stand-ins for restic and rsync")
    parser.add_argument("--mutation", choices=MUTATIONS, help="bring a former fault back, which the search must find")
    options = parser.parse_args()
    if problem := machines.problem():
        sys.exit(problem)
    if options.mutation:
        MUTATIONS[options.mutation](pytest.MonkeyPatch())
    print(f"seed {options.seed}", flush=True)
    counts = collections.Counter()
    end = time.monotonic() + 60 * options.minutes

    def is_finished():
        return time.monotonic() > end or counts["steps"] >= options.steps

    failed = search(options.seed, not options.fast, counts, is_finished)
    print_counts(counts)
    if failed:
        print(f"{failed.failure}\nshortening its {len(failed.steps)} steps", flush=True)
        traceback.print_exception(shorten(failed).failure, limit=-6, file=sys.stdout)
        sys.exit(1)
    print("no violation")


if __name__ == "__main__":
    main()
