"""Pauses containers while their volumes are read, and guarantees that exactly those containers are unpaused.

Containers are written to a journal before the first pause, so `release` finds them even after SIGKILL. A container that
the user had already paused is not journaled and stays paused. Swarm does not replace a paused task, because Docker
suspends its health check (moby daemon/health.go: the monitor runs only while Running and not Paused).
"""

from __future__ import annotations

import contextlib
import json
import os
import time
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.apps.model.naming import SUPERVISOR_LABEL
from omega.backup.facts import BackupContainer, mount_name
from omega.board.docker.engine import EngineError, api_errors
from omega.system import files
from omega.system.polling import TimedOut, until

if TYPE_CHECKING:
    from docker import DockerClient

FREEZE_TIMEOUT = 15  # seconds to pause one container
ACTIVE = ("running", "restarting")  # the states in which a container is paused
_HINT = "see `docker ps` and `journalctl -u docker`"


@dataclass
class PauseResult:
    """The outcome of `paused`. Complete after the block exits."""

    names: list[str] = field(default_factory=list)  # containers that were paused
    seconds: float = 0.0  # from before the first pause until after the last unpause
    problem: str = ""  # why the data may be inconsistent; "" if it is consistent


@contextlib.contextmanager
def paused(
    client: DockerClient,
    containers: Sequence[BackupContainer],
    journal: str,
    run_id: str,
    volumes: Collection[str] = (),
) -> Iterator[PauseResult]:
    """Pause those of `containers` that are running, for the duration of the block.

    :param journal: path of the pause journal
    :param volumes: volumes that no container may write to during the block
    :raises EngineError: a container could not be paused (all others are unpaused again), or could not be unpaused (it
        stays in the journal for the next `release`)
    """
    errors = release(client, journal)[1] if pending(journal) else []
    if errors:
        raise EngineError("; ".join(errors), _HINT)
    result = PauseResult()
    to_pause = [item for item in containers if _container_status(client, item.id) in ACTIVE]
    _write_journal(journal, run_id, to_pause)
    start = time.monotonic()
    try:
        for item in to_pause:
            if _pause(client, item) == "paused":
                result.names.append(item.name)
                continue
            to_pause = [other for other in to_pause if other is not item]
            _write_journal(journal, run_id, to_pause)
        yield result
        result.problem = detect_writer(client, to_pause, volumes)
    finally:
        errors = release(client, journal)[1]
        result.seconds = round(time.monotonic() - start, 2) if result.names else 0.0
    if errors:
        raise EngineError("; ".join(errors), _HINT)


def release(client: DockerClient, journal: str) -> tuple[list[str], list[str]]:
    """Unpause the containers in the journal, ignoring any that no longer exist. Return (unpaused names, errors).

    :param journal: path of the pause journal; removed once it is empty
    """
    entries = _read_journal(journal)
    unpaused = []
    problems = []
    remaining = []
    for item in entries:
        try:
            if _unpause(client, item["id"]):
                unpaused.append(item["name"])
        except EngineError as error:
            problems.append(str(error))
            remaining.append(item)
    if remaining:
        files.write(journal, json.dumps({"run": "", "containers": remaining}), 0o600)
    else:
        files.remove(journal)
    return unpaused, problems


def is_orphaned(journal: str) -> bool:
    """Return whether the journal lists containers and the process that paused them has exited."""
    try:
        content = json.loads(files.read(journal) or "null") or {}
        return bool(content.get("containers")) and not _process_alive(content.get("pid", 0), content.get("began", ""))
    except (ValueError, LookupError, TypeError, AttributeError):
        return False


def _process_alive(pid: int, start_time: str) -> bool:
    return bool(start_time) and start_time == _process_start_time(pid)


def _process_start_time(pid: int) -> str:
    """Return a process's start time (proc_pid_stat(5), field 22), or "" if the process does not exist."""
    try:
        with open(f"/proc/{pid}/stat", encoding="ascii", errors="replace") as file:
            state, *fields = file.read().rpartition(")")[2].split()
    except OSError:
        return ""
    return "" if state in "ZX" else fields[18]


def pending(journal: str) -> list[str]:
    """Return the names of the containers in the journal."""
    return [item["name"] for item in _read_journal(journal)]


def _read_journal(journal: str) -> list[dict[str, Any]]:
    text = files.read(journal)
    try:
        return list(json.loads(text)["containers"]) if text else []
    except (ValueError, LookupError, TypeError):
        return []  # the journal is written atomically, so this file is not a journal


def _write_journal(journal: str, run_id: str, containers: Sequence[BackupContainer]) -> None:
    """Write the journal atomically, so that it survives SIGKILL."""
    entries = [{"id": item.id, "name": item.name} for item in containers]
    process = {"pid": os.getpid(), "began": _process_start_time(os.getpid())}
    files.write(journal, json.dumps({"run": run_id, **process, "containers": entries}), 0o600)


def _container_status(client: DockerClient, container: str) -> str:
    """Return a container's status, or "gone" if it does not exist."""
    import docker

    with api_errors(f"cannot inspect container {container[:12]}", _HINT):
        try:
            return str(client.api.inspect_container(container)["State"]["Status"])
        except docker.errors.NotFound:
            return "gone"


def _pause(client: DockerClient, item: BackupContainer) -> str:
    """Pause a container. Return "paused", or "skipped" if it has stopped or another process paused it first.

    Two errors are retried. With cgroup v1, runc may fail to freeze a busy container and then thaws it again
    (opencontainers/runc, cgroups/fs/freezer.go: "unable to freeze"). A container that "is restarting" may be running a
    moment later.
    """
    return str(
        until(
            lambda: _pause_once(client, item),
            FREEZE_TIMEOUT,
            retry_on=_is_retryable,
            pause=0.2,
            failure=_last_error,
            extend=False,
        )
    )


def _is_retryable(error: BaseException) -> bool:
    return isinstance(error, EngineError) and any(
        text in error.message for text in ("unable to freeze", "is restarting")
    )


def _last_error(timed_out: TimedOut) -> BaseException | None:
    return timed_out.error


def _pause_once(client: DockerClient, item: BackupContainer) -> str:
    import docker

    with api_errors(f"cannot pause container {item.name}", _HINT):
        try:
            client.api.pause(item.id)
            return "paused"
        except docker.errors.NotFound:
            return "skipped"
        except docker.errors.APIError as error:
            if error.status_code != 409:
                raise
            # 409: the container has stopped, is already paused, or is waiting to restart (moby daemon/pause.go).
            if _container_status(client, item.id) == "running":
                raise
            return "skipped"


def _unpause(client: DockerClient, container: str) -> bool:
    import docker

    with api_errors(f"cannot unpause container {container[:12]}", f"run `docker unpause {container[:12]}`"):
        try:
            if client.api.inspect_container(container)["State"]["Status"] != "paused":
                return False
            client.api.unpause(container)
            return True
        except docker.errors.NotFound:
            return False
        except docker.errors.APIError:
            if _container_status(client, container) == "paused":
                raise
            return False  # another process unpaused or stopped it


def detect_writer(client: DockerClient, containers: Sequence[BackupContainer], volumes: Collection[str]) -> str:
    """Return a message if a container may have written during the pause (it was unpaused or is new), else ""."""
    for item in containers:
        state = _container_status(client, item.id)
        if state == "running":
            return f"container {item.name} was unpaused by another process during the backup"
    with api_errors("cannot list containers", _HINT):
        for info in client.api.containers():
            mounts = [mount for mount in info.get("Mounts") or [] if mount.get("RW", True)]
            is_supervisor = SUPERVISOR_LABEL in (info.get("Labels") or {})  # it mounts its app's folder to be pinned
            if info["State"] == "running" and not is_supervisor and {*map(mount_name, mounts)} & {*volumes}:
                name = (info.get("Names") or [info["Id"][:12]])[0].lstrip("/")
                return f"container {name} had write access to the same volume during the backup"
    return ""
