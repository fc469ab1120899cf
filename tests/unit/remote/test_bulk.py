"""Running on many nodes in parallel: cancellation and its order."""

import io
import os
import re
import signal
import sys
import threading
from pathlib import Path

import click
import pytest
from rich.console import Console

from omega.system.polling import until
from rpiomega.errors import NodeError, NodesFailed, Stopped
from rpiomega.output import report, terminal
from rpiomega.remote import bulk as bulks
from rpiomega.remote import session as sessions
from rpiomega.remote import titles
from rpiomega.remote.bulk import Bulk
from rpiomega.setup.keys import Key, fail_unusable
from rpiomega.site import SiteNode, salt_folders

DONE = {"event": "done", "step": "hostname", "status": "changed", "seconds": 0, "diff": [], "notes": []}


@pytest.fixture
def unread():
    """A file that nobody reads any more."""
    reader, writer = os.pipe()
    with os.fdopen(writer, "w", encoding="utf-8") as file:
        os.close(reader)
        yield file
        os.dup2(os.open(os.devnull, os.O_WRONLY), file.fileno())


def test_a_non_utf8_line_is_logged_and_displayed(tmp_path, capsys):
    """Such as an old comment in /etc/hosts, beside which something changes."""
    bulk = Bulk(["a"], tmp_path, 1, terminal.console())
    bulk.rows["a"].event({**DONE, "diff": ["-# f\udcfcr die K\udcfcche"]})
    report.write(sys.stdout, bulk.diffs())
    assert "K\\udcfcche" in capsys.readouterr().out
    assert "K\\udcfcche" in bulk.rows["a"].log_file.read_text()


def test_without_a_terminal_a_long_run_prints_the_current_step(tmp_path, monkeypatch):
    monkeypatch.setattr(bulks, "PROGRESS_INTERVAL", 0)
    output = io.StringIO()
    bulk = Bulk(["a"], tmp_path, 1, Console(file=output))
    bulk.print_lines = False

    def work(row):
        row.start("state.apply")
        row.event({"event": "state", "id": "time.wait", "sls": "time", "number": 3, "total": 9})
        until(lambda: "a: 3 of 9: Clock" in output.getvalue(), 10)

    bulk.run(work, lambda: None)
    assert bulk.rows["a"].state == "done"


@pytest.mark.parametrize("is_terminal", [False, True])
def test_a_failed_state_is_named_while_the_node_still_runs_and_its_cause_logged(tmp_path, is_terminal):
    output = io.StringIO()
    bulk = Bulk(["a"], tmp_path, 1, terminal.Terminal(file=output, force_terminal=is_terminal))
    bulk.print_lines = False

    def work(row):
        row.event({"event": "state_failed", "id": "docker.install", "message": "no space\nb: done\a"})
        assert "a: docker.install failed" in output.getvalue()
        assert "no space" in row.log_file.read_text()
        assert "no space" not in output.getvalue(), "the result has it"

    bulk.run(work, lambda: None)
    bulk.check()


@pytest.mark.parametrize("is_terminal", [False, True])
def test_the_progress_shows_no_identifier_of_a_step(tmp_path, is_terminal):
    output = io.StringIO()
    bulk = Bulk(["a"], tmp_path, 1, terminal.Terminal(file=output, force_terminal=is_terminal))

    def work(row):
        row.event({**DONE, "step": "network_confirm"})
        row.event({"event": "start", "step": "read_something_new"})
        raise NodeError("no space")

    bulk.run(work, lambda: None)
    assert "_" not in output.getvalue()
    assert "read_something_new" in bulk.rows["a"].log_file.read_text()


def test_each_folder_of_the_formula_has_a_title():
    assert salt_folders.formula_states() - titles.COMPONENTS.keys() <= {"clean", "reactor"}


def test_a_long_call_outside_a_table_says_what_it_waits_for(capsys, monkeypatch):
    monkeypatch.setattr(sessions, "PROGRESS_INTERVAL", 0.01)
    with sessions.Session().waiting("a: stopping"):
        until(lambda: "a: stopping" in capsys.readouterr().err, 10, pause=0.01)


def test_a_full_disk_under_the_logs_stops_no_node(tmp_path):
    (tmp_path / "a.log").symlink_to("/dev/full")
    bulk = Bulk(["a"], tmp_path, 1, terminal.console())
    assert bulk.run(lambda row: row.start("ssh"), lambda: None)
    assert bulk.rows["a"].state == "done"
    (note,) = bulk.rows["a"].notes
    assert f"{tmp_path}/a.log" in note


@pytest.mark.parametrize("as_json", [False, True])
def test_a_closed_pipe_stops_the_run_gracefully(tmp_path, unread, as_json):
    stop, both = threading.Event(), threading.Barrier(2)

    def work(row):
        both.wait(20)
        row.event(DONE)
        assert stop.wait(20), "nobody ended this node"
        raise Stopped

    with open(os.devnull, "w", encoding="utf-8") as nowhere:
        bulk = Bulk(["a", "b"], tmp_path, 2, Console(file=nowhere if as_json else unread, force_terminal=False))
        if as_json:
            bulk.on_event = lambda event: click.echo("{}", file=unread)
        assert bulk.run(work, stop.set) is False
    assert {name: (row.state, row.error) for name, row in bulk.rows.items()} == dict.fromkeys("ab", ("stopped", None))


def test_a_double_ctrl_c_leaves_nothing_running(tmp_path, unread):
    """`timeout -s INT` sends two signals: the second comes while the workers are being stopped."""
    stop, calls = threading.Event(), []

    def work(row):
        row.event(DONE)
        assert stop.wait(20), "nobody ended this node"
        raise Stopped

    def on_interrupt():
        calls.append(1)
        if len(calls) == 1:
            raise KeyboardInterrupt
        stop.set()

    bulk = Bulk(["a"], tmp_path, 1, Console(file=unread, force_terminal=False))
    assert bulk.run(work, on_interrupt) is False
    assert (len(calls), bulk.rows["a"].state) == (2, "stopped")


def test_a_signal_that_does_not_wake_the_main_thread_still_ends_the_run(tmp_path, capsys):
    """As one that arrives just before that thread blocks; here another thread gets it."""
    stop, main = threading.Event(), Path(f"/proc/self/task/{threading.main_thread().native_id}/status")
    usual, seen = signal.signal(signal.SIGUSR1, signal.default_int_handler), [[]]

    def asleep():
        seen.append(re.findall(r"State:\tS|ctxt_switches:\t\d+", main.read_text()))
        return len(seen[-1]) == 3 and seen[-1] == seen[-2]

    def work(row):
        until(asleep, 20, "the main thread to sleep from one look to the next", pause=0.1)
        signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
        assert stop.wait(20), "nobody ended this node"
        raise Stopped

    bulk = Bulk(["a"], tmp_path, 1, terminal.console())
    try:
        assert bulk.run(work, stop.set) is False
    finally:
        signal.signal(signal.SIGUSR1, usual)
    assert bulk.rows["a"].state == "stopped"


@pytest.mark.parametrize(
    ("seen", "kind", "hint"),
    [
        ({}, "unknown", "192.168.1.10:4505"),
        ({"accepted": "ff"}, "mismatch", "salt-key -d a"),
        ({"rejected": "aa"}, "rejected", "salt-key -d a"),
        ({"accepted": "aa"}, "", ""),
    ],
)
def test_a_key_that_cannot_be_accepted_is_its_nodes_failure_with_cause_and_hint(tmp_path, seen, kind, hint):
    with open(os.devnull, "w", encoding="utf-8") as nowhere:
        bulk = Bulk(["a"], tmp_path, 1, Console(file=nowhere))
        bulk.run(lambda row: None, lambda: None)
        fail_unusable(bulk, [Key("a", "aa", seen)], SiteNode(name="m", address="192.168.1.10"), 15)
    assert bool(bulk.failed()) is bool(kind)
    said = bulk.rows["a"].error
    assert (said.kind == kind and hint in said.hint) if kind else said is None


def test_a_large_node_log_is_rotated_with_one_backup(tmp_path, monkeypatch):
    monkeypatch.setattr(bulks, "MAX_LOG_SIZE", 100)
    log = bulks.Log(tmp_path / "a.log")
    for run in range(6):
        log.write(f"run {run} {'x' * 90}")
    found = {
        path.name: [line[-97:-91] for line in path.read_text().splitlines() if "xx" in line]
        for path in tmp_path.iterdir()
    }
    assert found == {"a.log": [" run 5"], "a.log.1": [" run 4"]}


@pytest.mark.parametrize("stopped", [False, True])
def test_check_raises_the_errors_of_the_nodes_that_failed(tmp_path, stopped):
    def work(row):
        row.start("hostname")
        if row.name == "a":
            raise NodeError("a: no space", "free some")
        if row.name == "b" and stopped:
            raise Stopped

    bulk = Bulk(["a", "b", "c"], tmp_path, 1, terminal.console())
    bulk.run(work, lambda: None)
    bulk.interrupted = stopped
    with pytest.raises(Stopped if stopped else NodesFailed) as caught:
        bulk.check()
    failure = caught.value.__cause__ if stopped else caught.value
    assert {name: (error.step, error.message) for name, error in failure.errors.items()} == {
        "a": ("hostname", "no space")
    }


@pytest.mark.parametrize(
    ("total", "rate", "text"),
    [(9e9, 2e6, "3.0 GB of 9.0 GB, 2.0 MB/s, 50 min left"), (0, 2e6, "3.0 GB, 2.0 MB/s"), (9e9, 0, "")],
)
def test_a_long_copy_shows_its_bytes_its_rate_and_the_time_left(total, rate, text):
    assert titles.amounts({"bytes_done": 3e9, "bytes_total": total, "rate": rate}) == text
