"""Runs one function in Salt's Python as a job, and forwards its events.

For a Salt function the job starts salt-call, and `rpiomega_call` serves the request. For a function of
`rpc_functions.IN_SALT_PYTHON` it starts only the interpreter, on the agent's code, and `omega.agent.call` serves it.

A job is a folder ``/run/rpiomega/jobs/ID/`` that only root can read:

- ``request``: the `SaltRequest` as JSON. No argument is on a command line, where Salt would parse it as YAML.
- ``events``: JSON lines. The function appends `progress`, `waiting` and `note` (`omega.system.job`),
  the serving module appends `serving` and then `result` or `failed`, and the script appends `exit`. A state run adds
  `state` and `state_failed`.
- ``caller``: locked while the workstation is connected; a detached job has no such file.
- ``run``, ``output``: the script that starts the program, and what that printed.

The folder is removed when the workstation has acknowledged the result, or by another call a day after the job's end.
"""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import json
import math
import os
import pkgutil
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import IO, Any, Optional

from omega.agent import rpc
from omega.agent.rpc_functions import IN_SALT_PYTHON
from omega.agent.step import Diff, Step
from omega.system import files, layout, process, systemctl
from omega.system.errors import Cancelled, Failure
from omega.system.polling import REPORT_INTERVAL

JOBS = "/run/rpiomega/jobs"
VERSION = 2  # of the job folder's format; a call does not reattach to a job of another version
RETENTION = 86400  # seconds that a result is kept for a workstation that has disconnected
POLL_INTERVAL = 0.2  # seconds between two reads of the event file
POLLS_PER_PROBE = 10  # asking systemd whether the job still runs costs a process
ACKNOWLEDGE_TIMEOUT = 60.0
# The leading newline ends a line that a killed process left incomplete. `events` is opened first: when the program
# exits, its folder may be half removed, and a new file would keep it in place.
SCRIPT = """\
cd /
exec 3>>{folder}/events
env {environment} timeout --kill-after=30 {timeout} {program} <{folder}/request >{folder}/output 2>&1 3>&-
printf '\\n{{"event": "exit", "code": %d}}\\n' $? >&3
"""
SIGNALLED = 128  # timeout(1) exits with a higher code if a signal has ended the program
RETRY_HINT = "run the same command again"


@dataclass(frozen=True)
class SaltRequest:
    """A function with its arguments, and how to run it; `Node.call` describes the options.

    :param cleanup: with `detach`, a Salt function to run with ``--local`` after the job, also if the job was killed
    """

    call: rpc.Request  # under this key, `omega.agent.job` passes it to `omega.agent.call.main`
    local: bool = False
    detach: bool = False
    timeout: float = 0
    cleanup: str = ""
    version: int = VERSION


@dataclass(frozen=True)
class CallFailure:
    """Why a call has no return value; see `rpiomega.errors.CallError`."""

    kind: str
    message: str
    hint: str


@dataclass(frozen=True)
class CallResult:
    """The end of a call: the function's return value, or a failure."""

    value: Any = field(default=None, repr=False)
    failure: Optional[CallFailure] = None


@dataclass
class SaltJob(Step[None]):
    """Starts a job, or reattaches to it, and follows it to its end.

    Sends the events `job` (``id``, ``attached``), `progress` and `note` (each with its ``offset``), then `result` with
    a `CallResult`. The result is an event because the job's folder must stay until the workstation has received it.

    :param job_id: new for each call, and the same after a reconnect
    :param started: the workstation has seen the job start, so it must not be started again
    :param offset: bytes of the event file that the workstation has received
    """

    step_name = "call"
    locks = False

    request: SaltRequest
    job_id: str
    started: bool = False
    offset: int = 0

    def check(self) -> Diff:
        return Diff([f"call {self.request.call.function}"])

    def apply(self) -> None:
        self._caller = contextlib.ExitStack()
        self._process: subprocess.Popen[bytes] | None = None
        with self._caller:
            folder = self._find_or_start()
            result = self._follow(folder)
        self.board.tell("result", result=result)
        if not self.request.detach or self._acknowledged():
            files.discard_tree(folder)

    def verify(self) -> None:
        """Do nothing: the function has reported its own result."""

    def _find_or_start(self) -> Path:
        """Return the job's folder. After a reboot it does not exist."""
        jobs = Path(self.board.path(JOBS))
        folder = jobs / self.job_id
        if self.started:
            return folder
        jobs.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open(jobs.with_suffix(".lock"), "w", encoding="ascii") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # of two identical calls, only one may start a job
            _prune(jobs)
            running = self._identical(jobs) if self.request.detach and not folder.exists() else None
            if not running and not folder.exists():
                self._start(folder)
        self.board.tell("job", id=(running or folder).name, attached=bool(running))
        return running or folder

    def _identical(self, jobs: Path) -> Path | None:
        """Return the folder of a running job with the same request."""
        for folder in jobs.iterdir():
            if files.read(str(folder / "request")) == self._request_text() and _unit_runs(folder):
                return folder
        return None

    def _request_text(self) -> str:
        # Not sorted: a dry run passes the site file, in which the order of the nodes counts.
        return json.dumps(asdict(self.request))

    def _start(self, folder: Path) -> None:
        request = self.request
        folder.mkdir(mode=0o700)
        for name, text in {"events": "", "request": self._request_text(), "run": self._script(folder)}.items():
            (folder / name).touch(0o600)
            (folder / name).write_text(text, encoding="utf-8")
        script = ["/bin/sh", str(folder / "run")]
        if request.detach:
            options = [f"--unit={_unit(folder)}", "--property=Nice=10"]
            options.append(f"--description=rpiomega: {request.call.function}")
            if request.cleanup:
                options.append(f"--property=ExecStopPost=/usr/bin/env salt-call --local {request.cleanup}")
            process.must(systemctl.transient(script, *options), "see `journalctl -e` on the node", finish=True)
        else:
            # The kernel releases this lock also if this process is killed.
            fcntl.flock(self._caller.enter_context((folder / "caller").open("w")), fcntl.LOCK_EX)
            null = subprocess.DEVNULL
            self._process = subprocess.Popen(script, stdin=null, stdout=null, stderr=null, start_new_session=True)

    def _script(self, folder: Path) -> str:
        is_listed = self.request.call.function in IN_SALT_PYTHON
        program = _prepare_agent(folder) if is_listed else _prepare_salt_call(folder, self.request.local)
        environment = {**process.ENVIRONMENT, "RPIOMEGA_JOB": folder}
        return SCRIPT.format(
            environment=shlex.join(f"{name}={value}" for name, value in environment.items()),
            timeout=self.request.timeout,
            program=shlex.join(program),
            folder=shlex.quote(str(folder)),
        )

    def _follow(self, folder: Path) -> CallResult:
        """Forward the job's events until it ends. Raise Cancelled if the workstation leaves a detached job."""
        try:
            file = (folder / "events").open("rb")
        except FileNotFoundError:
            return _failed(
                "rebooted", f"the node was rebooted before {self.request.call.function} had ended", RETRY_HINT
            )
        with file:
            file.seek(self.offset)
            report_at = time.monotonic() + REPORT_INTERVAL
            for poll in itertools.count(1):
                # Probe first, then read: the job may write its result and end in between.
                ended = poll % POLLS_PER_PROBE == 0 and not self._runs(folder)
                for event in _new_events(file):
                    kind = event.pop("event")
                    if kind == "result":
                        return CallResult(event["value"])
                    if kind == "failed":
                        return _failed(**event)
                    if kind == "exit":
                        return self._exited(folder, event["code"])
                    if kind != "serving":
                        self.board.tell(kind, **event, offset=file.tell())
                if not file.tell() and time.monotonic() > report_at:
                    awaited = "Salt to start" if self.request.local else "Salt to start and reach the master"
                    self.board.tell("waiting", text=f"waiting for {awaited}", offset=0)
                    report_at = math.inf
                if ended:
                    break
                if self.board.cancelled.is_set():
                    if self.request.detach:
                        raise Cancelled
                    self._caller.close()  # the function decides how to stop; its events are still forwarded
                time.sleep(POLL_INTERVAL)
        return self._killed()

    def _runs(self, folder: Path) -> bool:
        return self._process.poll() is None if self._process else _unit_runs(folder)

    def _exited(self, folder: Path, code: int) -> CallResult:
        """Return the failure of a program that has exited without a result."""
        function = self.request.call.function
        if code == process.TIMED_OUT:
            return _failed("timeout", f"{function} did not end within {self.request.timeout:g} s", RETRY_HINT)
        if code == process.NOT_STARTED:
            return _failed("no_salt", "Salt is not installed on this board", "run `rpiomega bootstrap`")
        if code > SIGNALLED:
            return self._killed()
        output = process.last_line(files.read(str(folder / "output")) or "")
        return _failed("no_result", f"{function} ended without a result: {output}", "run `rpiomega doctor`")

    def _killed(self) -> CallResult:
        hint = f"look for a lack of memory in `journalctl -e` on the node, then {RETRY_HINT}"
        return _failed("killed", f"{self.request.call.function} was killed", hint)

    def _acknowledged(self) -> bool:
        """Wait for the workstation to acknowledge the result: a write to a broken connection succeeds, too."""
        deadline = time.monotonic() + ACKNOWLEDGE_TIMEOUT
        while not self.board.acknowledged.wait(POLL_INTERVAL):
            if self.board.cancelled.is_set() or time.monotonic() > deadline:
                return False
        return True


def _prepare_salt_call(folder: Path, local: bool) -> list[str]:
    """Put the serving module into a job's folder, and return the command that loads it."""
    (folder / "modules").mkdir()
    (folder / "modules/rpiomega_call.py").write_bytes(pkgutil.get_data("omega.agent", "rpiomega_call.py") or b"")
    options = ["--log-level=quiet", "--out=txt", f"--module-dirs={folder}"]
    if local:
        options.append("--local")
    return ["salt-call", *options, "rpiomega_call.serve"]


def _prepare_agent(folder: Path) -> list[str]:
    """Return the command that starts this agent's code in Salt's Python."""
    code = sys.path[0]
    if os.path.isfile(code):  # the uploaded zipapp, which is deleted when the connection ends
        code = shutil.copy(code, str(folder))
    python = f"{layout.SALT_VENV}/bin/python"
    if not os.path.exists(python):
        python = layout.SALT_ONEDIR_PYTHON
    return [python, "-X", "utf8", "-I", code]


def _failed(kind: str, message: str, hint: str) -> CallResult:
    return CallResult(failure=CallFailure(kind, message, hint))


def _new_events(file: IO[bytes]) -> Iterator[dict[str, Any]]:
    """Yield the events that were appended since the last read; an incomplete line is left for the next."""
    while (line := file.readline()).endswith(b"\n"):
        try:
            event = json.loads(line)
        except ValueError:  # empty, or its writer was killed
            continue
        yield event
    file.seek(-len(line), os.SEEK_CUR)


def _unit(folder: Path) -> str:
    return f"rpiomega-job-{folder.name}.service"


def _unit_runs(folder: Path) -> bool:
    """Return whether a detached job runs. While systemd does not answer (it is being upgraded), assume so."""
    try:
        return systemctl.query("is-active", _unit(folder)).stdout.strip() not in ("inactive", "failed", "unknown")
    except Failure:
        return True


def _prune(jobs: Path) -> None:
    """Remove the folders of old jobs whose result no workstation has fetched."""
    for folder in jobs.iterdir():
        with contextlib.suppress(FileNotFoundError):  # its own call has just removed it
            old = time.time() - (folder / "events").stat().st_mtime > RETENTION
            if old and not files.locked(str(folder / "caller")) and not _unit_runs(folder):
                files.remove_tree(folder)
