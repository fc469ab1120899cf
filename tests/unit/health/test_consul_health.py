"""The program that feeds a node's checks: when it reports, and what it writes to the journal, on the card."""

import itertools
import json

import pytest

from omega.health.monitoring import consul_health as program


@pytest.fixture
def clock(monkeypatch):
    """Seconds since the program's start; only its own sleep makes them pass, and ends it after 200."""

    class Clock:
        now = 0.0

        def sleep(self, seconds):
            self.now += seconds
            if self.now > 200:
                raise StopIteration

    made = Clock()
    monkeypatch.setattr(program.time, "monotonic", lambda: made.now)
    monkeypatch.setattr(program.time, "sleep", made.sleep)
    return made


def test_reports_wait_for_the_servers_and_continue_after_losing_them(clock, tmp_path, monkeypatch):
    (tmp_path / "consul.json").write_text(json.dumps({"checks": [{"id": "docker", "token": "t"}]}))
    reported, lines, reached = [], [], range(7, 60)
    monkeypatch.setattr(program, "probe", lambda unit: ("passing", "well"))
    monkeypatch.setattr(program, "report", lambda *report: reported.append(clock.now))
    monkeypatch.setattr(program, "token_problem", lambda token: "" if int(clock.now) in reached else "no server")
    monkeypatch.setattr("builtins.print", lambda line, flush: lines.append(line))
    with pytest.raises(StopIteration):
        program.main(tmp_path)
    assert reached[0] <= reported[0] <= reached[0] + 2
    assert lines == [
        "agent: rejects the reports: no server",
        "docker: passing, well",
        "agent: accepts the reports",
        "agent: rejects the reports: no server",
    ]
    # A check turns critical 30 s after its last report.
    assert max(after - before for before, after in itertools.pairwise([*reported, clock.now])) < 20


def test_a_partially_failing_agent_is_logged_once(tmp_path, monkeypatch, capsys):
    checks = [{"id": unit, "token": "t"} for unit in ("docker", "salt-minion")]
    (tmp_path / "consul.json").write_text(json.dumps({"checks": checks}))
    rounds = iter(range(3))

    def report(check, token, status, output):
        if check == "docker":
            raise OSError("HTTP 404 Unknown check")

    monkeypatch.setattr(program, "probe", lambda unit: ("passing", "well"))
    monkeypatch.setattr(program, "report", report)
    monkeypatch.setattr(program, "token_problem", lambda token: "")
    monkeypatch.setattr(program.time, "sleep", lambda seconds: next(rounds))
    with pytest.raises(StopIteration):
        program.main(tmp_path)
    assert capsys.readouterr().out.splitlines() == [
        "docker: passing, well",
        "salt-minion: passing, well",
        "agent: rejects the reports: docker: HTTP 404 Unknown check",
    ]
