"""The board's side of `Node.call`: run one Salt function as a job, and forward its events.

A job is a folder ``/run/rpiomega/jobs/ID/`` that only root can read:

- ``request``: the `SaltRequest` as JSON. No argument is on a command line, where Salt would parse it as YAML.
- ``events``: JSON lines. The function appends `progress`, `waiting` and `note` (`omega.system.job`),
  `rpiomega_call.serve` appends `serving` and then `result` or `failed`, and the script appends `exit`. A state run adds
  `state` and `state_failed`.
- ``caller``: locked while the workstation is connected; a detached job has no such file.
- ``run``, ``modules/``, ``output``: the script that starts salt-call, the serving module, and what salt-call printed.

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
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import IO, Any, Optional

from omega.agent.errors import Cancelled
from omega.agent.shell import ENVIRONMENT, Shell, ShellResult
from omega.agent.step import Diff, Step
from omega.system import files
from omega.system.polling import REPORT_INTERVAL
from omega.system.process import NOT_STARTED, TIMED_OUT

JOBS = "/run/rpiomega/jobs"
VERSION = 1  # of the job folder's format; a call does not reattach to a job of another version
RETENTION = 86400  # seconds that a result is kept for a workstation that has disconnected
POLL_INTERVAL = 0.2  # seconds between two reads of the event file
POLLS_PER_PROBE = 10  # asking systemd whether the job still runs costs a process
ACKNOWLEDGE_TIMEOUT = 60.0
# The leading newline ends a line that a killed process left incomplete. `events` is opened first: when salt-call exits,
# its folder may be half removed, and a new file would keep it in place.
SCRIPT = """\
cd /
exec 3>>{folder}/events
env {environment} timeout --kill-after=30 {timeout} {salt_call} </dev/null >{folder}/output 2>&1 3>&-
printf '\\n{{"event": "exit", "code": %d}}\\n' $? >&3
"""
SIGNALLED = 128  # timeout(1) exits with a higher code if a signal has ended the program
RETRY_HINT = "run the same command again"


@dataclass(frozen=True)
class SaltRequest:
    """A call of a Salt function; `Node.call` describes the fields."""

    function: str
    arguments: dict[str, Any] = field(repr=False)
    local: bool
    detach: bool
    timeout: float
    cleanup: str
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
        return Diff([f"call {self.request.function}"])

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
        (folder / "modules").mkdir()
        (folder / "modules/rpiomega_call.py").write_bytes(pkgutil.get_data("omega.agent", "rpiomega_call.py") or b"")
        for name, text in {"events": "", "request": self._request_text(), "run": self._script(folder)}.items():
            (folder / name).touch(0o600)
            (folder / name).write_text(text, encoding="utf-8")
        script = ["/bin/sh", str(folder / "run")]
        if request.detach:
            options = ["--quiet", "--collect", f"--unit={_unit(folder)}", f"--description=rpiomega: {request.function}"]
            options.append("--property=Nice=10")
            if request.cleanup:
                options.append(f"--property=ExecStopPost=/usr/bin/env salt-call --local {request.cleanup}")
            self.board.shell.must(["systemd-run", *options, *script], "see `journalctl -e` on the node", finish=True)
        else:
            # The kernel releases this lock also if this process is killed.
            fcntl.flock(self._caller.enter_context((folder / "caller").open("w")), fcntl.LOCK_EX)
            null = subprocess.DEVNULL
            self._process = subprocess.Popen(script, stdin=null, stdout=null, stderr=null, start_new_session=True)

    def _script(self, folder: Path) -> str:
        salt_call = ["salt-call", "--log-level=quiet", "--out=txt", f"--module-dirs={folder}"]
        if self.request.local:
            salt_call.append("--local")
        environment = {**ENVIRONMENT, "RPIOMEGA_JOB": folder}
        return SCRIPT.format(
            environment=shlex.join(f"{name}={value}" for name, value in environment.items()),
            timeout=self.request.timeout,
            salt_call=shlex.join([*salt_call, "rpiomega_call.serve"]),
            folder=shlex.quote(str(folder)),
        )

    def _follow(self, folder: Path) -> CallResult:
        """Forward the job's events until it ends. Raise Cancelled if the workstation leaves a detached job."""
        try:
            file = (folder / "events").open("rb")
        except FileNotFoundError:
            return _failed("rebooted", f"the node was rebooted before {self.request.function} had ended", RETRY_HINT)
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
        """Return the failure of a salt-call that has exited without a result."""
        function = self.request.function
        if code == TIMED_OUT:
            return _failed("timeout", f"{function} did not end within {self.request.timeout:g} s", RETRY_HINT)
        if code == NOT_STARTED:
            return _failed("no_salt", "Salt is not installed on this board", "run `rpiomega bootstrap`")
        if code > SIGNALLED:
            return self._killed()
        output = ShellResult(code, files.read(str(folder / "output")) or "").last
        return _failed("no_result", f"{function} ended without a result: {output}", "run `rpiomega doctor`")

    def _killed(self) -> CallResult:
        hint = f"look for a lack of memory in `journalctl -e` on the node, then {RETRY_HINT}"
        return _failed("killed", f"{self.request.function} was killed", hint)

    def _acknowledged(self) -> bool:
        """Wait for the workstation to acknowledge the result: a write to a broken connection succeeds, too."""
        deadline = time.monotonic() + ACKNOWLEDGE_TIMEOUT
        while not self.board.acknowledged.wait(POLL_INTERVAL):
            if self.board.cancelled.is_set() or time.monotonic() > deadline:
                return False
        return True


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
    unlogged = Shell(lambda line: None, threading.Event())
    return unlogged.run(["systemctl", "is-active", _unit(folder)]).last not in ("inactive", "failed", "unknown")


def _prune(jobs: Path) -> None:
    """Remove the folders of old jobs whose result no workstation has fetched."""
    for folder in jobs.iterdir():
        with contextlib.suppress(FileNotFoundError):  # its own call has just removed it
            old = time.time() - (folder / "events").stat().st_mtime > RETENTION
            if old and not files.locked(str(folder / "caller")) and not _unit_runs(folder):
                files.remove_tree(folder)
