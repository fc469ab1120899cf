"""Run a job: read it, take the board's lock, go through its steps, report each as a JSON line.

A job is one line of JSON: ``{"steps": [...], "dry_run": false, "now": SECONDS}``; see `Step.to_json`.

A command such as `deploy` sends twenty jobs, and a board needs seconds to start Python and import a step. So after a
job with ``"stay": true`` has succeeded, the agent reports `idle` and waits for the line NEXT. Each such job runs in a
child process, and so inherits the imports of earlier jobs, but neither their locks nor their cached facts. After an
everyday command, the agent also waits for the next command: see `omega.agent.handover`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import fcntl
import gc
import importlib
import json
import os
import re
import signal
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from typing import Any

from omega.agent import handover
from omega.agent.board import Board
from omega.agent.step import Step
from omega.system.errors import Cancelled, Failure
from omega.system.job import called_by

LOCK = "/run/rpiomega-bootstrap.lock"
LOCK_TIMEOUT = 120.0
NEXT = "next\n"
BUG_HINT = "this is a bug in rpiomega: to report it, attach the file that `rpiomega doctor --report` writes"
# A job with one of these keys takes over the standard streams: the module's `main` gets the key's value.
PIPES = {
    "call": "omega.agent.call",
    "pipe": "omega.apps.migrate.pipe",
    "files": "omega.apps.data.file_pipe",
    "export": "omega.apps.migrate.export_pipe",
}

_lock = threading.Lock()
# Credentials inside a URL (a package mirror's) go to no log.
_CREDENTIALS = re.compile(r"(https?://)[^/@\s:]+:[^/@\s]+@")


def emit(event: str, **values: object) -> None:
    """Write one event as a line of JSON.

    A broken pipe means that the workstation is gone: `_watch` cancels the job. A command that must not be
    interrupted goes on to its end, and its events are discarded.
    """
    line = json.dumps({"event": event, **values}, ensure_ascii=True, default=dataclasses.asdict)
    if event != "result":  # the return value of a call must arrive unchanged, and is never logged
        line = _CREDENTIALS.sub(r"\1***@", line)
    with _lock:
        try:
            sys.stdout.write(line + "\n")
            sys.stdout.flush()
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def main(folder: str = "", connection: str = "") -> int:
    """Run the jobs given on standard input; return 0 if all steps went well.

    :param connection: with `folder`, as for `handover.delegate`: a child then serves the following commands
    """
    code = _serve_command()
    if connection and not code and not os.fork():
        try:
            _serve_later_commands(folder, connection)
        finally:
            os._exit(0)
    return code


def _serve_later_commands(folder: str, connection: str) -> None:
    os.setsid()
    handover.release_streams()
    while successor := handover.await_successor(folder, connection):
        code = _serve_command()
        handover.finish(successor, code)
        if code:
            return


def _serve_command() -> int:
    # A login script may have printed text without an end of line.
    sys.stdout.write("\n")
    while True:
        emit("ready")  # only now the workstation sends the job, which has its time
        line = _read_line()
        received = time.monotonic()
        try:
            job = json.loads(line)
        except ValueError:
            emit("failed", step="start", message="the workstation sent no job", hint="run the same command again")
            return 1
        if not job.get("stay"):
            return _serve(job, received)

        _import_steps(job)
        child = os.fork()
        if not child:
            # Without Python's finalization, which takes longer than most jobs. Each event is flushed already.
            os._exit(_serve(job, received))
        if code := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
            return code if code > 0 else 128 - code  # for a signal, as a shell reports it
        if not _await_next():
            return 0


def _read_line() -> str:
    """Return the next line, or "" at the end. Skip the acknowledgements that the previous job has not waited for."""
    return next((line for line in sys.stdin if line != "\n"), "")


def _import_steps(job: dict[str, Any]) -> None:
    with contextlib.suppress(ValueError):  # `_serve` reports it
        for item in job["steps"]:
            Step.from_json(item)
    gc.freeze()  # a child's garbage collector would copy all pages


def _await_next() -> bool:
    """Return whether to run another job. SIGALRM ends an agent that stays idle."""
    emit("idle")
    signal.alarm(handover.IDLE_TIMEOUT)
    line = _read_line()
    signal.alarm(0)
    return line == NEXT and os.path.exists(__file__)  # `rpiomega reset` deletes the agent's code


def _serve(job: dict[str, Any], received: float) -> int:
    """Run a job that has arrived at this monotonic time; return 0 if all steps went well, 1 otherwise."""
    gc.enable()
    for key in PIPES.keys() & job:
        return importlib.import_module(PIPES[key]).main(job[key])
    board = Board(job.get("root", "/"), log=lambda text: emit("log", text=text), tell=emit)
    threading.Thread(target=_watch, args=(board,), daemon=True).start()
    # The workstation's time is this plus the board's monotonic clock, however long the steps take.
    board.shared["workstation_epoch"] = job.get("now", time.time()) - received
    emit("facts", **board.facts())
    try:
        steps = [Step.from_json(item).on(board) for item in job["steps"]]
        dry_run = job.get("dry_run", False)
        locks = board.live and not dry_run and any(step.locks for step in steps)
        with called_by(board.caller), _locked(board) if locks else contextlib.nullcontext():
            return _run(board, steps, dry_run)
    except ValueError as error:
        emit("failed", step="start", message=f"the job cannot be read: {error}", hint=BUG_HINT)
    except Failure as error:
        emit("failed", step="start", message=error.message, hint=error.hint)
    except Cancelled:
        emit("cancelled", step="start")
    return 1


def _watch(board: Board) -> None:
    """Read standard input: a line acknowledges an event; the end of input, as on a lost connection, cancels the job."""
    with contextlib.suppress(OSError, ValueError):
        while sys.stdin.readline():
            board.acknowledged.set()
    board.cancelled.set()


@contextlib.contextmanager
def _locked(board: Board) -> Iterator[None]:
    """Hold the board's lock: two bootstraps at once would undo each other's work."""
    with open(LOCK, "a+", encoding="utf-8") as handle:

        def take() -> tuple[bool, str]:
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return True, ""
            except BlockingIOError:
                handle.seek(0)
                return False, handle.read().strip() or "an unknown process has it"

        board.wait("the lock of another bootstrap on this board", take, LOCK_TIMEOUT, "wait for it to end, or kill it")
        handle.truncate(0)
        handle.write(f"process {os.getpid()} since {time.strftime('%H:%M:%S')}\n")
        handle.flush()
        yield


def _run(board: Board, steps: list[Step[Any]], dry_run: bool) -> int:
    for step in steps:
        name = step.step_name
        emit("start", step=name)
        began = time.monotonic()
        try:
            outcome = _one(step, dry_run)
            result = step.result()
        except Failure as error:
            emit("failed", step=name, message=error.message, hint=error.hint)
            return 1
        except Cancelled:
            emit("cancelled", step=name)
            return 1
        except Exception as error:  # noqa: BLE001 - a defect of a step must reach the log with its place
            emit("log", text=traceback.format_exc())
            cause = f"{type(error).__name__}: {error}"
            emit("failed", step=name, message=cause, hint=BUG_HINT)
            return 1
        seconds = round(time.monotonic() - began, 2)
        emit("done", step=name, seconds=seconds, notes=step.notes, reboot=step.reboot, data=result, **outcome)
        if board.cancelled.is_set():
            emit("cancelled", step=name)
            return 1
    return 0


def _one(step: Step[Any], dry_run: bool) -> dict[str, Any]:
    diff = step.check()
    if not diff:
        return {"status": "ok", "diff": []}
    if dry_run:
        return {"status": "would change", "diff": diff.lines}
    step.apply()
    step.verify()
    return {"status": "changed", "diff": diff.lines}
