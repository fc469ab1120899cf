"""Pytest plugin for tests that are the steps of one scenario, such as the journey. setup.cfg describes its markers.

RPIOMEGA_STORY selects the rare stories: `all` (the default), `none`, `auto`, or names with commas between them.
"""

import time

import pytest

from tests import stories

MAX_CAUSE = 3000  # characters


def needs_of(item):
    """Return the names in a step's `needs` markers."""
    return [name for marker in item.iter_markers("needs") for name in marker.args]


class Steps:
    """Selects the stories, skips the steps that need a failed one, and prints each step's time as it ends."""

    def __init__(self, config):
        self.config = config
        self.names = {}  # node ID -> name
        self.needs = {}  # name -> the names of the steps that it needs
        self.set_up = []
        self.causes = {}  # name of a failed or skipped step -> name of the failed step
        self.selection = ""
        self.started = time.monotonic()

    def pytest_itemcollected(self, item):
        if not item.get_closest_marker("step"):
            return
        for name in needs_of(item):
            if not hasattr(item.module, name):
                raise pytest.UsageError(f"{item.name} needs {name}, which does not exist")
        self.names[item.nodeid] = item.name
        self.needs[item.name] = [*self.set_up, *needs_of(item)]
        if item.get_closest_marker("set_up"):
            self.set_up.append(item.name)

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        rare = [item for item in items if item.get_closest_marker("story")]
        if not rare:
            return
        try:
            selected, reason = stories.selected()
        except ValueError as error:
            raise pytest.UsageError(str(error)) from None
        self.selection = f"rare stories: {', '.join(selected) or 'none'} ({reason})"
        others = [item for item in rare if item.get_closest_marker("story").args[0] not in selected]
        self.config.hook.pytest_deselected(items=others)
        items[:] = [item for item in items if item not in others]

    def pytest_report_collectionfinish(self, items):
        if items and all(item.nodeid in self.names for item in items):
            self.config.pluginmanager.get_plugin("terminalreporter").showfspath = False  # before every step's line
        return self.selection or []

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        # A step that was not selected blocks nothing: on a kept lab, it has run before.
        if item.nodeid not in self.names:
            return
        for name in self.needs[item.name]:
            if name in self.causes:
                self.causes[item.name] = self.causes[name]
                pytest.skip(f"needs {self.causes[name]}, which failed")

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report):
        name = self.names.get(report.nodeid)
        if name is None:
            return
        if report.failed:
            self.causes[name] = name
        if report.when == "call" or not report.passed:
            self.print_result(name, report)

    def print_result(self, name, report):
        """Print a step's time, and the cause of a failure: pytest's own report may be half an hour away."""
        terminal = self.config.pluginmanager.get_plugin("terminalreporter")
        minutes = (time.monotonic() - self.started) / 60
        terminal.write_line(f"{minutes:5.1f} min {report.duration:5.0f} s  {report.outcome:<7}  {name}")
        if crash := getattr(report.longrepr, "reprcrash", None):
            terminal.write_line(f"{crash.path}:{crash.lineno}: {crash.message[-MAX_CAUSE:]}")
        terminal.flush()

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self, report):
        if report.nodeid in self.names and (report.when == "call" or report.skipped):
            return report.outcome, "", report.outcome.upper()  # no dot: the step has its own line
        return None
