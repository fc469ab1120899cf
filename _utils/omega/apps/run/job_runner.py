"""
`run.py omega.apps.run.job_runner APP.JOB [--now]`: runs a job once, if its app runs on this node.

The job's timer starts this module (salt/apps/jobs.sls). With ``--now``, for `rpiomega run`, it also prints the output.
It exits with 0 only if the job has run, and has succeeded.

A runner never takes the app's lock, since a job may take hours. It takes the job's lock, and then checks that the app's
is free. A command takes the app's lock, and then calls `jobs.end_all`. So one of them always sees the other.
"""

from __future__ import annotations

import contextlib
import glob
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from omega.apps.data import backup_guard
from omega.apps.model import naming
from omega.apps.model.jobs import Job
from omega.apps.model.state import JOB_FAILED, JOB_RUNNING, JOB_SKIPPED, JOB_SUCCEEDED, JobResult
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, gate, jobs, journal
from omega.apps.run.runtime import BACKUP_LOCK, App
from omega.system import dockerd, files, process
from omega.system.errors import Failure

POLL_INTERVAL = 0.5  # seconds
START_TIMEOUT = 6 * 3600.0  # seconds for a release, a move, a restore or a pause to end
BACKUP_WAIT = 600.0  # seconds; after that, a job waits only while the backup pauses the app
KILL_DELAY = 10.0  # seconds from SIGTERM to SIGKILL
MAX_LOG_SIZE = 1 << 20  # bytes; then the older half goes
NOT_RUN = 75  # the exit code EX_TEMPFAIL of sysexits(3)
VARIABLE = "RPIOMEGA_JOB"  # in the environment of a job's processes: APP.JOB


class NotRun(Failure):
    """The job is not this runner's to run, so its last result stays."""


class Output:
    """The log of a job. A full card or a closed terminal does not disturb the job."""

    def __init__(self, path: str, echo: bool) -> None:
        self._path = path
        self._echo = echo

    def note(self, text: str) -> None:
        """Add a line of the runner."""
        self._append(f"-- {time.strftime('%Y-%m-%d %H:%M:%S %Z')}: {text}\n".encode())

    def copy(self, pipe: IO[bytes]) -> None:
        """Add the job's output until its end."""
        last = b"\n"
        while chunk := os.read(pipe.fileno(), 1 << 16):
            self._append(chunk)
            last = chunk
            if self._echo:
                with contextlib.suppress(OSError):
                    sys.stdout.buffer.write(chunk)
                    sys.stdout.buffer.flush()
        if not last.endswith(b"\n"):
            self._append(b"\n")

    def _append(self, data: bytes) -> None:
        with contextlib.suppress(OSError), open(self._path, "a+b", opener=files.private) as file:
            if file.tell() > MAX_LOG_SIZE:
                file.seek(-MAX_LOG_SIZE // 2, os.SEEK_END)
                data = file.read().partition(b"\n")[2] + data
                file.truncate(0)
            file.write(data)


class Runner:
    """One run of a job. Set `interruption` to a cause to end it."""

    def __init__(self, app: str, name: str, echo: bool = False) -> None:
        self.interruption = ""
        self._app = App(app, self._sleep)
        self._name = name
        self._lock_file = jobs.lock_file(self._app, name)
        self._marker = f"{VARIABLE}={app}.{name}"
        self._output = Output(jobs.log_file(app, name), echo)
        self._started = time.time()

    def run(self) -> tuple[JobResult, int]:
        """Run the job, and record its result. Return that, and an exit code. Raise NotRun."""
        with self._turn() as lock:
            version = self._require_version()
            self._started = time.time()
            try:
                result, code = self._attempt(version, lock)
            except (Failure, OSError) as error:
                result = self._result(JOB_FAILED, str(error))
                code = 1
            self._output.note(describe(result))
            self._record(result)
            return result, code

    @contextlib.contextmanager
    def _turn(self) -> Iterator[IO[str]]:
        """Wait until nothing changes or pauses the app, and hold the job's lock."""
        if not os.path.isdir(self._app.runtime):
            raise self._elsewhere()
        waiting_since = time.monotonic()
        reported = ""
        while True:
            with open(self._lock_file, "a", encoding="ascii", opener=files.private) as lock:
                if not files.try_lock(lock):
                    raise NotRun("it is still running", f"rpiomega logs {self._app.name} --job {self._name}")
                files.remove(jobs.end_file(self._lock_file))
                waited = time.monotonic() - waiting_since
                obstacle = self._obstacle(waited)
                if not obstacle:
                    yield lock
                    return
                if waited > START_TIMEOUT and not self._is_changing():
                    self._record(self._result(JOB_FAILED, f"it could not start: {obstacle}"))
            if waited > START_TIMEOUT or self.interruption:
                raise NotRun(obstacle, "rpiomega status")
            if obstacle != reported:
                reported = obstacle
                print(f"waiting, because {obstacle}", file=sys.stderr, flush=True)
            time.sleep(2 * POLL_INTERVAL)

    def _obstacle(self, waited: float) -> str:
        if self._is_changing():
            return "the app is being started or changed"
        self._require_version()
        if waited < BACKUP_WAIT and files.locked(f"{self._app.runtime}/{BACKUP_LOCK}"):
            return "the app is being backed up"
        with contextlib.suppress(Failure):  # `_attempt` records that Docker fails
            if dockerd.is_running() and any(item["State"] == "paused" for item in self._app.containers()):
                return "the app is paused"
        return ""

    def _is_changing(self) -> bool:
        return self._app.is_locked() or bool(journal.phase(self._app.name))

    def _require_version(self) -> AppVersion:
        version = self._app.installed()
        if not version or (version.replicate and not self._app.is_leased()):
            raise self._elsewhere()
        if not (os.path.isdir(naming.gate_of(version.name)) or os.path.exists(self._app.error_file)):
            raise self._elsewhere()
        if self._name not in version.jobs:
            raise NotRun("the app has no such job", f"rpiomega ps {version.name}")
        return version

    def _elsewhere(self) -> NotRun:
        return NotRun("the app does not run on this node", f"rpiomega ps {self._app.name}")

    def _attempt(self, version: AppVersion, lock: IO[str]) -> tuple[JobResult, int]:
        job = version.jobs[self._name]
        if not dockerd.is_running():  # a request to its socket would start it
            raise Failure("Docker is stopped")
        if missing := gate.missing_requirement(self._app, version):
            raise missing
        if stopped := self._stopped_service(version, job):
            return self._result(JOB_SKIPPED, f"service {stopped} is stopped"), NOT_RUN
        if os.path.getsize(lock.name):  # the last runner was killed
            self._signal(signal.SIGKILL)
        command = self._exec_command(job) if job.is_exec else self._run_command(version, job)

        last = self._app.data_state().jobs.get(self._name, JobResult())
        self._record(JobResult(JOB_RUNNING, self._started, error=last.error if last.has_failed else ""))
        self._output.note("started")
        print(os.getpid(), file=lock, flush=True)
        code = self._execute(version, job, command)
        lock.truncate(0)
        if code:
            return self._result(JOB_FAILED, f"exit code {code}"), code
        return self._result(JOB_SUCCEEDED), 0

    def _stopped_service(self, version: AppVersion, job: Job) -> str:
        """Return a service that the job needs, and that the owner has stopped; any, if the whole app is stopped."""
        stopped = self._app.data_state().stopped
        needed = [job.service]
        if not job.is_exec:
            needed += version.services[job.service].get("depends_on", {})
        if version.services.keys() <= {*stopped, *self._app.finished(version)}:
            needed += stopped
        return next((name for name in needed if name in stopped), "")

    def _exec_command(self, job: Job) -> list[str]:
        own = [item for item in self._app.containers() if item["Labels"][naming.SERVICE_LABEL] == job.service]
        running = sorted(item["Id"] for item in own if item["State"] == "running")
        if not running:
            raise Failure(f"service {job.service} is not running")
        return ["docker", "exec", *self._options(job), running[0], *job.command]

    def _run_command(self, version: AppVersion, job: Job) -> list[str]:
        self._app.pull(version, version.services[job.service])
        compose = ["docker", "compose", "--ansi=never", "--file", naming.running_file_of(version.name)]
        compose += ["run", "--rm", "--no-deps", "-T", f"--label={jobs.JOB_LABEL}={self._name}"]
        return [*compose, *self._options(job), job.service, *job.command]

    def _options(self, job: Job) -> list[str]:
        options = [f"--env={self._marker}"]
        if job.user:
            options.append(f"--user={job.user}")
        return options

    def _execute(self, version: AppVersion, job: Job, command: list[str]) -> int:
        """Run Docker's command, and return its exit code. Raise Failure after ending the job."""
        deadline = time.monotonic() + job.timeout
        is_covered = backup_guard.with_covers(version).services[job.service] != version.services[job.service]
        client = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=process.ENVIRONMENT,
            start_new_session=True,
        )
        reader = threading.Thread(target=self._output.copy, args=(client.stdout,), daemon=True)
        reader.start()
        try:
            while not _has_ended(client, POLL_INTERVAL):
                self._sleep(0)
                if time.monotonic() > deadline:
                    raise Failure(f"it did not end within its timeout of {job.timeout} s")
                if is_covered and self._reaches_backups():
                    raise Failure("a link or another mount in its container has uncovered the cluster's backups")
        except Failure:
            self._end(client)
            raise
        finally:
            reader.join(KILL_DELAY)
        if not os.path.isdir(naming.gate_of(version.name)):  # its command may exit with 0 at a shutdown
            raise Failure("it was interrupted: the app was stopped")
        return client.returncode

    def _reaches_backups(self) -> bool:
        for container in jobs.containers(self._app, self._name):
            details = docker_api.engine("GET", f"/containers/{container['Id']}/json")
            if details and backup_guard.is_exposed(details["State"].get("Pid", 0)):
                return True
        return False

    def _sleep(self, seconds: float) -> None:
        """Sleep, and raise Failure if the job must end."""
        time.sleep(seconds)
        if cause := self.interruption or files.read(jobs.end_file(self._lock_file)):
            raise Failure(f"it was interrupted: {cause}")

    def _end(self, client: subprocess.Popen[bytes]) -> None:
        """End the job's processes. They would outlive Docker's client."""
        try:
            self._signal(signal.SIGTERM)
            _has_ended(client, KILL_DELAY)
        finally:
            client.kill()
            client.wait()
        self._signal(signal.SIGKILL)

    def _signal(self, number: int) -> None:
        """Docker cannot signal the command of an exec (moby#9098), so find all processes by their environment."""
        for path in glob.glob("/proc/[0-9]*/environ"):
            with contextlib.suppress(OSError):  # it has ended
                if self._marker.encode() in Path(path).read_bytes().split(b"\0"):
                    os.kill(int(path.split("/")[2]), number)
        if number == signal.SIGKILL and dockerd.is_running():
            for container in jobs.containers(self._app, self._name):
                jobs.remove_container(container)

    def _result(self, state: str, error: str = "") -> JobResult:
        return JobResult(state, self._started, time.time(), error)

    def _record(self, result: JobResult) -> None:
        try:
            self._app.record_job(self._name, result)
        except OSError as error:  # a job may be the one that frees the disk
            print(f"cannot record the job's state: {error}", file=sys.stderr, flush=True)


def _has_ended(client: subprocess.Popen[bytes], timeout: float) -> bool:
    with contextlib.suppress(subprocess.TimeoutExpired):
        client.wait(timeout)
    return client.returncode is not None


def describe(result: JobResult) -> str:
    """Return a phrase such as "failed after 3 s: exit code 1"."""
    phrase = f"{result.state} after {result.ended - result.started:.0f} s"
    return f"{phrase}: {result.error}" if result.error else phrase


def main(instance: str, *options: str) -> int:
    """Run the job APP.JOB, and return the exit code."""
    app, _, name = instance.partition(".")
    runner = Runner(app, name, echo="--now" in options)

    def interrupt(number: int, _frame: object) -> None:
        runner.interruption = f"its runner got {signal.Signals(number).name}"

    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, interrupt)
    try:
        result, code = runner.run()
    except Failure as error:
        print(f"job {name} of {app} did not run: {error}", file=sys.stderr)
        return NOT_RUN
    print(f"job {name} of {app} {describe(result)}", file=sys.stderr)
    return code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
