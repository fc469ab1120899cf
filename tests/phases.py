"""Pytest plugin: the files that took longest, before pytest's own last line."""

import collections

import pytest

SHOWN = 15
durations = collections.Counter()


@pytest.hookimpl
def pytest_runtest_logreport(report):
    durations[report.nodeid.partition("::")[0]] += report.duration


@pytest.hookimpl
def pytest_terminal_summary(terminalreporter):
    terminalreporter.write_sep("=", f"slowest files, of {durations.total():.0f} s in all workers")
    for file, seconds in durations.most_common(SHOWN):
        terminalreporter.write_line(f"{seconds:5.0f} s  {file}")
