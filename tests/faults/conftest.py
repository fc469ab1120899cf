"""Fault injection tests on one lab cluster, run by `make faults`.

A test is named after its row in faults.yaml (test_f21_...). Results are written to .lab/faults-results/results.json for
the report. RPIOMEGA_FAULTS_ONLY=F21,G01 runs only these rows.
"""

from __future__ import annotations

import logging
import os
import sys
import time
from pathlib import Path

import pytest

logging.getLogger("urllib3").setLevel(logging.WARNING)
HERE = Path(__file__).parent
sys.path.insert(0, str(HERE))

# ruff: noqa: E402 - the files beside this one are found by the line above.
import invariants
import leaks
import results
import shown
from cluster import HEAL_TIMEOUT, Cluster
from inject import Injector
from nodes import TROUBLE
from repair import repair

OUTCOME, SHOWN = pytest.StashKey(), pytest.StashKey()
# The rows with a lab of their own run before the shared lab starts. Rows that destroy the swarm run last.
ORDER = {"test_replication.py": -2, "test_partial_faults.py": -1, "test_losses.py": 1, "test_forming.py": 2}


def pytest_configure(config):
    config.stash[SHOWN] = shown.Shown(config, HERE.relative_to(results.ROOT).as_posix())
    config.pluginmanager.register(config.stash[SHOWN], "faults-shown")


def pytest_collection_modifyitems(config, items):
    # Other suites have tests named after rows, too, and may be collected together with the checkers of this one.
    rows = [item for item in items if item.path.parent == HERE and "fault" in item.fixturenames]
    if not rows:
        return
    try:
        known = {results.row_of(item.name) for item in rows}
        only = results.chosen(os.environ.get("RPIOMEGA_FAULTS_ONLY", ""), known)
    except ValueError as error:
        raise pytest.UsageError(f"RPIOMEGA_FAULTS_ONLY: {error}") from None
    if not only and known == set(results.table()) and not config.option.collectonly:
        results.forget()

    def wanted(item):
        return not only or (item in rows and results.row_of(item.name) in only)

    kept = [item for item in items if wanted(item)]
    config.hook.pytest_deselected(items=[item for item in items if not wanted(item)])
    items[:] = sorted(kept, key=lambda item: ORDER.get(item.path.name, 0))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.when == "call":
        item.stash[OUTCOME] = report
    return report


@pytest.fixture(scope="session")
def say(request):
    """Prints a line of progress at once."""
    return request.config.stash[SHOWN].say


@pytest.fixture(scope="session")
def cluster(say):
    """The lab `faults`, healthy and with a service on every node. It is kept for the next run."""
    made = Cluster(say)
    made.ensure()
    leaks.watch_events(made)
    leaks.follow(made)
    return made


@pytest.fixture(scope="session")
def group(cluster):
    """Check the expensive invariants after the last row of a run (I2 everywhere, I3, I5)."""
    ran: list[str] = []
    yield ran
    if ran:
        began = time.monotonic()
        problems = invariants.check_group(cluster)
        key = f"after {', '.join(ran)}"
        entry = {"outcome": results.FAILED if problems else results.PASSED}
        entry |= {"problems": problems, "took": round(time.monotonic() - began)}
        results.save(key, entry, cluster.commit())
        assert not problems, "\n".join(problems)


class Fault(Injector):
    """The context of a row's test: the fault injector and the measurements."""

    def __init__(self, cluster, row):
        super().__init__(cluster)
        self.row, self.timeout = row, row["timeout_s"]
        self.seconds = None  # until the criterion held
        self.measured: dict = {}  # additional measurements for the report
        self.lost = "nothing"
        self.injected = ""
        self.thoroughly = False  # check the group's invariants after this row too
        self._began = None

    def begins(self, what: str) -> None:
        """Record the injected fault and start the recovery timer."""
        self.injected, self._began = what, time.monotonic()

    def since(self) -> float:
        """Seconds since the fault."""
        return time.monotonic() - self._began

    def recovers(self, what: str, look, timeout: float | None = None):
        """Wait until `look()` is true, within the row's timeout from the start of the fault; record the seconds."""
        timeout = self.timeout if timeout is None else timeout
        seen = self.cluster.wait(f"{self.row['id']}: {what}", max(0.0, timeout - self.since()), look)
        self.seconds = round(self.since(), 1)
        return seen


@pytest.fixture
def fault(request, cluster, group):
    """Yield a row's Fault on a healthy cluster; then heal it, check the invariants and record the result."""
    row = results.table()[results.row_of(request.node.name)]
    wrong = cluster.problems()
    repaired = repair(cluster, wrong, cluster.say) if wrong else []
    before = invariants.baseline(cluster)
    found = Fault(cluster, row)
    yield found
    report = request.node.stash.get(OUTCOME, None)
    problems = close(cluster, found, before)
    if report is not None and report.skipped:
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else str(report.longrepr)
        results.save(request.node.name, {"row": row["id"], "outcome": results.SKIPPED, "reason": reason})
        return
    if report is not None and report.passed:
        problems += late(found)
    passed = report is not None and report.passed and not problems
    group.extend([row["id"]] if passed and row["id"] not in group else [])
    results.save(
        request.node.name,
        {
            "row": row["id"],
            "outcome": results.PASSED if passed else results.FAILED,
            "seconds": found.seconds,
            "timeout": row["timeout_s"],
            "injected": found.injected,
            "lost": found.lost,
            "measured": found.measured,
            "repaired": repaired,
            "problems": problems + ([] if report is None or report.passed else [str(report.longrepr)[-800:]]),
        },
        cluster.commit(),
    )
    assert not problems, "\n".join(problems)


def late(found) -> list[str]:
    """Fail a row that measured no recovery time or exceeded its timeout."""
    if found.seconds is None:
        return ["the row's test has measured no time"]
    over = found.seconds > found.timeout
    return [f"it took {found.seconds:g} s of the row's {found.timeout:g} s"] if over else []


def close(cluster, found, before) -> list[str]:
    """Heal, wait until the cluster is healthy and check the invariants; return the violations."""
    try:
        problems = [f"not healed: {text}" for text in found.heal()]
        found.join_network_again()
        whole = cluster.wait_healthy(HEAL_TIMEOUT)
        found.measured.setdefault("healthy after healing, s", round(whole, 1))
        problems += invariants.check(cluster, before, found.touched, found.operator, found.timeout)
        return problems + (invariants.check_group(cluster) if found.thoroughly else [])
    except TROUBLE as error:
        return [f"after the fault: {error}"]
