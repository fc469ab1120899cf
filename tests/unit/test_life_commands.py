"""`rpiomega maintenance` and `rebalance`: what reaches Salt, what the user reads, how progress is followed."""

import base64
import json
import shlex
import subprocess
import threading
import time

import pytest
import salt.utils.args
from click.testing import CliRunner
from fake_node import FakeNode

from rpiomega.commands import cli
from rpiomega.node import api
from rpiomega.node.board import Board
from rpiomega.node.errors import Cancelled
from rpiomega.node.steps.maintenance import MaintenanceFollow
from rpiomega.remote import reach

SITE = """\
rpiomega:
  cluster: omega
  nodes:
    m: {address: 192.168.1.10, roles: [master, manager]}
    a: {address: 192.168.1.11, roles: [manager]}
    w: {address: 192.168.1.12}
"""
DRAINED = {"comment": "w is in maintenance", "moves": ["web"], "waits": {"db": "its data"}, "pauses": {}, "late": {}}


class Master:
    """The master over SSH: `answers` maps a function to what each asked node answers."""

    def __init__(self, answers):
        self.answers, self.calls = answers, []

    def connect(self, wait):
        pass

    def hang_up(self):
        pass

    def as_root(self, script):
        return script

    def run(self, script, timeout):
        words = shlex.split(script)
        targets, function, *arguments = words[words.index("-L") + 1 :]
        given, named = salt.utils.args.parse_input(arguments, condition=False, no_parse=[])
        self.calls.append((targets, function, given, named))
        answer = dict.fromkeys(targets.split(","), self.answers[function])
        return subprocess.CompletedProcess([], 0, json.dumps(answer).encode(), b"")


@pytest.fixture
def call(tmp_path, monkeypatch):
    """call("maintenance", ..., answers={...}): (result of the command, what Salt was asked)."""
    (tmp_path / "site.sls").write_text(SITE)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))

    def progress(node, step):
        assert fake.dry_runs[-1], "it would take the board's lock"
        node.on_event({"event": "progress", "what": "moving web (0 of 1 moved)"})

    fake = FakeNode({MaintenanceFollow: progress}).install(monkeypatch)

    def called(*arguments, **answers):
        master = Master({"swarm.is_manager": True, "swarm.plain_containers": ["dns"], **answers})
        monkeypatch.setattr(reach, "board", lambda *_: master)
        done = CliRunner().invoke(cli.main, [*arguments, "--site", str(tmp_path / "site.sls")])
        return done, [one for one in master.calls if one[1] != "swarm.is_manager"]

    return called


def test_a_manager_drains_the_node_and_the_user_sees_how_far_it_is(call):
    answers = {"swarm.drain": DRAINED}
    done, calls = call("maintenance", "w", "--for", "1d12h", "--reason", "yes: a 'new' #fan", **answers)
    assert done.exit_code == 0, done.output
    (_, _, words, named), plain = calls
    assert (words, plain[:2]) == (["w"], ("w", "swarm.plain_containers"))
    assert (named["until"], named["reason"]) == ("1d12h", "yes: a 'new' #fan")
    assert (named["test"], named["stop"], named["timeout"]) == (False, False, 600)
    for text in ("w: moving web", "without a pause: web", "db: its data", "dns", "rpiomega maintenance w --end"):
        assert text in done.output


@pytest.mark.parametrize("arguments", [("maintenance", "w"), ("rebalance",)])
def test_a_dry_run_says_at_once_who_is_asked(call, arguments):
    spread = {"moves": {}, "stays": {}, "comment": ""}
    done, _ = call(*arguments, "--dry-run", **{"swarm.drain": DRAINED, "swarm.rebalance": spread})
    assert (done.exit_code, len(done.stderr.splitlines())) == (0, 1)


def stopped(*_arguments, **_options):
    raise KeyboardInterrupt


@pytest.mark.parametrize(("flags", "undo"), [((), True), (("--dry-run",), False), (("--end",), False)])
def test_an_interrupted_drain_names_the_command_that_reverts_it(call, monkeypatch, flags, undo):
    monkeypatch.setattr("rpiomega.actions.managers.Managers.call", stopped)
    done, _ = call("maintenance", "w", *flags)
    assert (done.exit_code, "rpiomega maintenance w --end" in done.stderr) == (130, undo)


def test_another_manager_is_asked_than_the_one_that_goes(call):
    _, calls = call("maintenance", "a", "--end", **{"swarm.undrain": {"comment": "a is back"}})
    assert [one[:3] for one in calls] == [("m", "swarm.undrain", ["a"])]


def test_json_is_all_that_is_on_standard_output(call):
    answer = {"moves": {}, "stays": {}, "comment": ""}
    done, calls = call("rebalance", "--dry-run", "--json", **{"swarm.rebalance": answer})
    assert (json.loads(done.stdout), done.stderr) == (answer, "")
    assert calls[0][3] == {"all": False, "test": True, "timeout": 600}


def test_what_a_manager_refuses_is_shown_with_the_next_step(call):
    done, _ = call("maintenance", "w", **{"swarm.drain": "ERROR: m: w is not drained: service files: no place"})
    assert done.exit_code == 1
    assert "service files: no place" in done.output and "next: " in done.output


def test_a_manager_that_refuses_names_the_node_once(call):
    said = "ERROR: m: a has to stay: m is off"
    done, _ = call("maintenance", "a", **{"swarm.drain": said})
    assert done.stderr.splitlines()[0] == "a has to stay: m is off"
    done, _ = call("maintenance", "a", **{"swarm.drain": "ERROR: m: Consul does not answer"})
    assert done.stderr.splitlines()[0] == "a: m: Consul does not answer"


def test_people_read_local_times_and_programs_the_zone(call, monkeypatch):
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    time.tzset()
    answer = DRAINED | {"comment": "w is in maintenance since 2026-01-02T10:00:00Z, until 2026-01-02T18:00:00Z"}
    try:
        done, _ = call("maintenance", "w", **{"swarm.drain": answer})
        assert "since 2026-01-02 19:00:00, until 2026-01-03 03:00:00" in done.stdout
        done, _ = call("maintenance", "w", "--json", **{"swarm.drain": answer})
        assert json.loads(done.stdout)["comment"] == answer["comment"]
    finally:
        monkeypatch.undo()
        time.tzset()


@pytest.mark.parametrize(
    "arguments", [("x",), ("*",), ("w", "--for", "2 hours"), ("w", "--for", "-1h"), ("w", "--end", "--for", "2h"), ()]
)
def test_bad_input_asks_nobody(call, arguments):
    done, calls = call("maintenance", *arguments)
    assert (done.exit_code, calls) == (2, [])


def test_each_change_of_the_progress_is_reported_once(monkeypatch, tmp_path):
    said, over = [], threading.Event()
    texts = iter(["", "one", "one", "two"])

    def consul(board, path):
        text = next(texts, None)
        if text is None:
            over.set()
        value = base64.b64encode(json.dumps({"progress": text}).encode()).decode()
        return [{"Key": "rpiomega/swarm/maintenance/w", "Value": value}], ""

    monkeypatch.setattr(api, "consul", consul)
    monkeypatch.setattr("rpiomega.node.steps.maintenance.PAUSE", 0)
    board = Board(str(tmp_path), cancelled=over, tell=lambda event, **values: said.append(values["what"]))
    with pytest.raises(Cancelled):
        MaintenanceFollow("w").on(board).check()
    assert said == ["one", "two"]


def test_who_watches_sees_at_once_that_nodes_are_asked(call, monkeypatch):
    monkeypatch.setattr("rpiomega.commands.status.gather", stopped)
    done, _ = call("status", "--watch")
    assert (done.exit_code, "3 nodes" in done.stderr) == (130, True), done.output
