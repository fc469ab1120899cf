"""The demo shows that it is alive, waits for as long as a build advances, and says how to go on after a failure."""

from types import SimpleNamespace

import pytest

from omega.core.polling import until
from rpiomega_lab import builds, phases
from rpiomega_lab.engine import LabError


def test_a_running_phase_shows_its_latest_line_and_a_failed_one_the_next_steps(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(phases, "HEARTBEAT_INTERVAL", 0.01)
    demo = phases.Phases(tmp_path / "log", ["make demo-down"])
    with pytest.raises(LabError) as caught, demo.phase("Start"):
        demo.write("Get:7 systemd")
        until(lambda: "Get:7 systemd" in capsys.readouterr().out, 30)
        raise LabError("no space")
    assert "make demo-down" in caught.value.__notes__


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
