"""`omega.system.process`: results, the job's log, cancellation and timeouts."""

import os
import signal
from pathlib import Path

import pytest

from omega.agent.board import Board
from omega.system import job, process
from omega.system.errors import Cancelled, Failure
from omega.system.polling import until


def test_input_output_and_exit_code_are_passed():
    result = process.run(["sh", "-c", r"cat; printf 'first\n\377last\n\n' >&2; exit 3"], 30, "text")
    assert (result.returncode, result.stdout, result.error, result.aborted) == (3, "text", "\ufffdlast", False)


@pytest.mark.parametrize(
    ("command", "timeout", "code"),
    [
        (["tail", "-f", "/dev/null"], 0.05, process.TIMED_OUT),
        (["no-such-program", "secret"], 30, process.NOT_STARTED),
        (["/dev/null", "secret"], 30, process.NOT_STARTED),
    ],
)
def test_an_aborted_program_is_named_without_its_arguments(command, timeout, code):
    result = process.run(command, timeout)
    assert (result.returncode, result.aborted) == (code, True)
    assert command[0] in result.error
    assert command[-1] not in result.error


@pytest.fixture
def log():
    return []


@pytest.fixture
def board(log):
    """Run the test as a job of the workstation."""
    board = Board(log=log.append)
    with job.called_by(board.caller):
        yield board


def has_ended(pid):
    status = Path(f"/proc/{pid}/status")
    return not status.exists() or "zombie" in status.read_text()


def test_a_step_logs_both_streams_and_inherits_no_variable(board, log, monkeypatch):
    monkeypatch.setenv("OF_THE_LOGIN", "inherited")
    script = "echo $GIVEN$OF_THE_LOGIN; printf last >&2; exit 3"
    with pytest.raises(Failure, match="failed: last; a hint"):
        process.must(["sh", "-c", script], "a hint", env={"GIVEN": "given"})
    assert log == [f"$ sh -c {script}", "given", "last"]


def test_captured_and_unlogged_output_stays_out_of_the_log(board, log):
    assert process.run(["echo", "secret"], 30).stdout == "secret\n"
    with job.unlogged():
        assert process.logged(["echo", "secret"]).stdout == "secret\n"
    assert log == []


def test_cancelling_ends_the_programs_children_too(board, log):
    board.cancelled.set()
    with pytest.raises(Cancelled):
        process.logged(["sh", "-c", "sleep infinity & echo $!; wait"])
    until(lambda: has_ended(log[1]), 10)


def test_a_program_that_must_finish_is_followed_after_the_cancellation(tmp_path):
    flag = tmp_path / "flag"
    board = Board(log=lambda line: line == "waiting" and flag.touch())
    board.cancelled.set()
    script = f"echo waiting; until [ -e {flag} ]; do sleep 0.05; done; echo done"
    with job.called_by(board.caller):
        assert process.must(["sh", "-c", script], finish=True).stdout == "waiting\ndone\n"


def test_a_daemon_that_keeps_the_pipe_open_is_neither_awaited_nor_ended():
    daemon = int(process.logged(["sh", "-c", "sleep infinity & echo $!"]).stdout)
    assert not has_ended(daemon)
    os.kill(daemon, signal.SIGKILL)


@pytest.mark.parametrize(
    ("command", "cause"), [(["sleep", "infinity"], "did not end within"), (["no-such-program"], "is not installed")]
)
def test_a_logged_program_that_aborts_is_a_failure(command, cause):
    with pytest.raises(Failure, match=cause):
        process.logged(command, timeout=0.05)
