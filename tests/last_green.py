"""tests/last-green.txt: the last green commit of each suite that CI does not always run.

A *suite* is the long tests of one file (`long:PATH`), a row of the fault table (`fault:ID`), or a rare story of the
journey (`story:NAME`).
"""

import collections
import fcntl
import os
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[1]
FILE = "tests/last-green.txt"
HEADER = "# Written by the tests (tests/last_green.py): suite, last green commit, time of that run, seconds.\n"


@dataclass(frozen=True)
class GreenRun:
    """A complete run of a suite without a failure. `time` is in ISO 8601 and UTC."""

    commit: str
    time: str
    seconds: int


NEVER = GreenRun("", "", 0)


def git(*arguments):
    """Run git in the checkout; return the finished process."""
    return subprocess.run(["git", "-C", str(ROOT), *arguments], capture_output=True, text=True, check=False)


def load():
    """Return suite -> GreenRun, for the suites that have ever passed."""
    runs = {}
    for line in (ROOT / FILE).read_text().splitlines():
        if line and not line.startswith("#"):
            suite, commit, ended, seconds = line.split()
            runs[suite] = GreenRun(commit, ended, int(seconds))
    return runs


def save(suite, run):
    """Store a suite's GreenRun."""
    with (ROOT / FILE).open("r+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # each worker of pytest-xdist records its own files
        runs = load() | {suite: run}
        file.write(HEADER)
        for name, entry in sorted(runs.items()):
            file.write(f"{name:<56} {entry.commit} {entry.time} {entry.seconds:>5}\n")
        file.truncate()


def suite_of(item):
    """Return the suite of a pytest item, or None."""
    if story := item.get_closest_marker("story"):
        return f"story:{story.args[0]}"
    if item.nodeid.startswith("tests/faults/") and "fault" in item.fixturenames:
        return f"fault:{item.name.split('_')[1].upper()}"
    if item.get_closest_marker("long"):
        return f"long:{item.nodeid.partition('::')[0]}"
    return None


def reason_not_to_record(config):
    """Return why this run of pytest proves nothing about HEAD, or ""."""
    if os.environ.get("RPIOMEGA_LAB"):
        return "the lab of RPIOMEGA_LAB may run another commit"
    # These hide a suite's other tests from the collection; -k and -m do not.
    if config.getoption("lf", False) or any("::" in argument for argument in config.args):
        return "single tests were selected"
    if git("diff", "--quiet", "HEAD", "--", f":!{FILE}").returncode:
        return "the checkout has uncommitted changes"
    return ""


class Recorder:
    """Pytest plugin: records a suite once all its tests have ended, if none failed and not all were skipped."""

    def __init__(self, config):
        self.commit = git("rev-parse", "--short=10", "HEAD").stdout.strip()
        self.refusal = reason_not_to_record(config)
        self.suites = {}  # node ID -> suite
        self.pending = collections.defaultdict(set)  # suite -> node IDs
        self.reports = collections.defaultdict(list)
        self.saw_suite = False

    def pytest_itemcollected(self, item):
        if suite := suite_of(item):
            self.suites[item.nodeid] = suite
            self.pending[suite].add(item.nodeid)

    def pytest_runtest_logreport(self, report):
        # The controller of pytest-xdist collects nothing, so it knows a long test only by its keywords.
        if report.nodeid in self.suites or "long" in report.keywords:
            self.saw_suite = True
        suite = self.suites.get(report.nodeid)
        if suite is None or self.refusal:
            return
        self.reports[suite].append(report)
        if report.when == "teardown":
            self.pending[suite].discard(report.nodeid)
            if not self.pending[suite]:
                self.record(suite, self.reports[suite])

    def record(self, suite, reports):
        if any(report.failed for report in reports):
            return
        if not any(report.passed for report in reports if report.when == "call"):
            return
        if suite.startswith("fault:"):  # the first row's set-up creates the lab of all rows
            reports = [report for report in reports if report.when != "setup"]
        seconds = round(sum(report.duration for report in reports))
        save(suite, GreenRun(self.commit, time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), seconds))

    def pytest_terminal_summary(self, terminalreporter):
        if not self.saw_suite:
            return
        if self.refusal:
            terminalreporter.write_line(f"{FILE} was not updated: {self.refusal}")
        elif git("diff", "--quiet", "HEAD", "--", FILE).returncode:
            terminalreporter.write_line(f"{FILE} has new results: commit it")
