"""Checks of the state `updates`."""

import pytest


def test_unattended_updates_begin_with_their_window(host, site, node):
    if "master" not in node["roles"] or not site["swarm"]["enabled"]:
        pytest.skip("only the master of a swarm updates apps")
    timer = host.service("rpiomega-auto-update.timer")
    assert timer.is_running, f"{timer.name} is not running"
    assert timer.is_enabled, f"{timer.name} is not enabled"
    start = site["updates"]["window"].partition("-")[0]
    calendar = host.check_output("systemctl show --property=TimersCalendar %s", timer.name)
    assert f"*-*-* {start}:00" in calendar, f"{timer.name} does not start at {start}"
