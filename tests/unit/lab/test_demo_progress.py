"""The demo shows that it is alive, waits for as long as a build advances, and says how to go on after a failure."""

import subprocess
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from omega.system.polling import until
from rpiomega_lab import builds, phases
from rpiomega_lab import demo as demo_commands
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab


def test_a_running_phase_shows_its_latest_line_and_a_failed_one_the_next_steps(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(phases, "HEARTBEAT_INTERVAL", 0.01)
    demo = phases.Phases(tmp_path / "log", ["make demo-down"])
    with pytest.raises(LabError) as caught, demo.phase("Start"):
        demo.write("Get:7 systemd")
        until(lambda: "Get:7 systemd" in capsys.readouterr().out, 30)
        raise LabError("no space")
    assert "make demo-down" in caught.value.__notes__


def test_the_output_of_a_build_is_only_in_the_log(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(phases, "HEARTBEAT_INTERVAL", 0.01)
    monkeypatch.setattr(builds, "REPORT_INTERVAL", 0)
    demo = phases.Phases(tmp_path / "log", [])
    printed = []

    def is_running():
        printed.append(capsys.readouterr().out)
        return "Debian" not in printed[-1]

    with demo.phase("Start"):
        builds.wait("Debian", is_running, lambda: b"gpg: depth: 0", demo.write)
    assert "gpg" not in "".join(printed)
    assert "gpg" in demo.log.read_text()


def test_no_command_of_the_demo_can_wait_for_an_answer(tmp_path, monkeypatch):
    """Its question would be in the log."""
    run = Mock(return_value=SimpleNamespace(returncode=0))
    monkeypatch.setattr(subprocess, "run", run)
    demo_commands.bootstrap(Lab("demo"), tmp_path / "log")
    assert run.call_args.kwargs["stdin"] == subprocess.DEVNULL


def test_a_build_times_out_only_after_its_output_has_stopped(monkeypatch):
    clock = SimpleNamespace(now=0)
    clock.monotonic = lambda: clock.now
    clock.sleep = lambda seconds: setattr(clock, "now", clock.now + 60)
    monkeypatch.setattr(builds, "time", clock)
    stalls_at = 10 * builds.STALL_TIMEOUT

    def output():
        return f"Get:{min(clock.now, stalls_at):.0f} https://me:hush@mirror".encode()

    lines = []
    with pytest.raises(LabError) as caught:
        builds.wait("pi", lambda: True, output, lines.append)
    assert clock.now == stalls_at + builds.STALL_TIMEOUT + 60
    assert len(lines) == stalls_at / 60
    assert "hush" not in f"{lines} {caught.value}"
