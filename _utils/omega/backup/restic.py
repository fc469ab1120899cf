"""Runs restic, parses its JSON output and raises `ResticError`. Secrets are passed only as file paths."""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import re
import shlex
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from omega.backup import confinement
from omega.backup.errors import ResticError, RetryLimit, classify, has_vanished, lock_refused, timeout_error
from omega.core import layout, restic_release
from omega.core.snapshots import validated

# With these settings, a backup of 922 MB in 8,153 files used 94 MB of memory instead of 168 MB.
_ENVIRONMENT = {"GOGC": "20", "GOMAXPROCS": "1", "RESTIC_PROGRESS_FPS": "2", "LC_ALL": "C.UTF-8"}
_OPTIONS = ("-o", "s3.connections=2", "--pack-size", "8", "--retry-lock", "30m", "--json")
_APPLY_HINT = "apply the state `backup` on this node"
_LIBC = ctypes.CDLL(None)  # loaded before forking: the child of a threaded process must not take locks
_PR_SET_PDEATHSIG = 1  # prctl(2)
_READ_ONLY_COMMANDS = ("snapshots", "ls", "restore", "dump", "cat", "stats")
_MAX_ERROR_LINES = 200
RETRY_LIMIT = RetryLimit  # tests substitute shorter limits
_STOP_TIMEOUT = 20  # seconds for restic to remove its lock after SIGINT


@dataclass(frozen=True)
class Repository:
    """The URL of a repository and the paths of its credentials.

    `key` is the ID of the key that the password opens; restic tries that key first. `folder` is the configuration
    directory, in which `omega.backup.history` finds the earlier generations of a node's own repository.
    """

    url: str
    password_file: str
    aws_file: str = ""
    region: str = ""
    cache: str = "/var/cache/rpiomega/restic"
    program: str = "restic"
    key: str = ""
    folder: str = ""


def escape_pattern(path: str) -> str:
    """Return a restic pattern that matches only this path (Go's filepath.Match, where a backslash escapes)."""
    return re.sub(r"([*?\[\\])", r"\\\1", path)


def shell_command(repository: Repository) -> str:
    """Return the shell command prefix for running restic on this repository by hand. It contains no secrets."""
    names = {"AWS_SHARED_CREDENTIALS_FILE": repository.aws_file, "AWS_DEFAULT_REGION": repository.region}
    variables = [f"{name}={value}" for name, value in names.items() if value]
    options = ["-r", repository.url, "--password-file", repository.password_file]
    return shlex.join(["sudo", "env", *variables, repository.program, *options])


def node_repository(folder: str | None = None) -> Repository:
    """Return this node's repository.

    :param folder: directory with `repository`, `password`, `aws` and `settings.json`; defaults to layout.BACKUP_CONFIG
    :raises ResticError: bad_request: a file is missing or unreadable
    """
    directory = folder or layout.BACKUP_CONFIG
    url = read_config(os.path.join(directory, "repository")).strip()
    settings = json.loads(read_config(os.path.join(directory, "settings.json"), "{}") or "{}")
    aws = os.path.join(directory, "aws")
    return Repository(
        url=url,
        password_file=os.path.join(directory, "password"),
        aws_file=aws if os.path.exists(aws) else "",
        region=str(settings.get("region") or ""),
        folder=directory,
    )


def open_folder(template: Repository, folder: str) -> Repository:
    """Return the repository of a folder with `repository` and `password`, with the B2 key and settings of `template`.

    :raises ResticError: bad_request: the URL is missing or unreadable
    """
    url = read_config(os.path.join(folder, "repository")).strip()
    return replace(template, url=url, password_file=os.path.join(folder, "password"), key="")


def run(
    repository: Repository,
    arguments: Sequence[str],
    on_event: Callable[[dict[str, Any]], Any] | None = None,
    timeout: float | None = None,
) -> list[dict[str, Any]]:
    """Run a restic command and return the JSON objects that it printed, except status messages.

    restic is stopped when it retries a request for longer than `RetryLimit` allows. A read-only command is repeated
    without a lock if the store refuses to write the lock file, as B2 does at its storage cap.

    :param arguments: the subcommand and its options, such as ``["backup", "/home"]``
    :param on_event: called with each status message, at most twice per second
    :param timeout: seconds; None for no timeout
    :raises ResticError: restic failed; `events` holds its output
    """
    read_only = arguments[0] in _READ_ONLY_COMMANDS
    try:
        return _run(repository, arguments, on_event, timeout, read_only)
    except ResticError as error:
        if not (read_only and error.lock_refused):
            raise
    return _run(repository, [*arguments[:1], "--no-lock", *arguments[1:]], on_event, timeout, False)


def _run(
    repository: Repository,
    arguments: Sequence[str],
    on_event: Callable[[dict[str, Any]], Any] | None,
    timeout: float | None,
    lock_optional: bool,
) -> list[dict[str, Any]]:
    environment = _environment(repository)
    writable = _writable_directories(repository, arguments)
    if writable is not None:
        environment["TMPDIR"] = repository.cache

    def prepare_child() -> None:
        _exit_with_parent()
        if writable is not None:
            confinement.restrict_writes(writable)

    try:
        process = subprocess.Popen(
            [repository.program, *_OPTIONS, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment,
            text=True,
            errors="replace",
            preexec_fn=prepare_child,
        )
    except OSError as error:
        raise ResticError("missing", f"cannot start {repository.program} ({error.strerror})", _APPLY_HINT) from None
    return _follow(process, on_event, timeout, lock_optional)


def _writable_directories(repository: Repository, arguments: Sequence[str]) -> list[str] | None:
    """Create and return the directories that a command may write to; None for a command that is not confined."""
    if arguments[0] in ("init", "backup"):  # a new repository, or the one that only this node writes to
        return None
    folders = [repository.cache]
    if "--target" in arguments and "--dry-run" not in arguments:
        folders.append(arguments[arguments.index("--target") + 1])
    for folder in folders:
        with contextlib.suppress(OSError):  # restic reports it, if it needs the directory
            os.makedirs(folder, mode=0o700, exist_ok=True)
    return [*folders, repository.url] if os.path.isdir(repository.url) else folders


def require_recent(program: str) -> None:
    """Raise ResticError (missing) unless `program` is a restic that is recent enough."""
    if restic_release.version_of(program) < restic_release.OLDEST:
        raise ResticError("missing", f"{restic_release.REQUIREMENT} is not installed", _APPLY_HINT)


def snapshots(repository: Repository, tags: Sequence[str] = (), lock: bool = True) -> list[dict[str, Any]]:
    """Return the validated output of `restic snapshots --json`, oldest first.

    :param tags: return only snapshots that have all of these tags
    :param lock: False: do not wait for an exclusive lock, which a dead node may have left
    """
    options = ["--tag", ",".join(tags)] if tags else []
    if not lock:
        options.append("--no-lock")
    return validated((item for item in run(repository, ["snapshots", *options]) if "time" in item), tags)


def unlock(repository: Repository) -> None:
    """Remove stale locks, which restic would otherwise wait for and then fail on.

    A lock is stale if its process on this host has exited, or if it has not been refreshed for 30 minutes.

    :raises ResticError: see `run`
    """
    run(repository, ["unlock"], timeout=300)


def _exit_with_parent() -> None:
    """Make the child receive SIGINT when its parent exits, so that restic never reads while containers write again.

    On SIGINT restic removes its lock and creates no snapshot (restic manual, exit code 130).
    """
    _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGINT)


def read_config(path: str, default: str | None = None) -> str:
    """Return the content of a file that the state `backup` writes, or `default` if the file is missing.

    :raises ResticError: bad_request: the file is unreadable, or it is missing and there is no default
    """
    try:
        with open(path, encoding="utf-8") as file:
            return file.read()
    except FileNotFoundError:
        if default is not None:
            return default
        raise ResticError("bad_request", f"backups are not configured: {path} is missing", _APPLY_HINT) from None
    except OSError as error:
        raise ResticError("bad_request", f"cannot read {path} ({error.strerror})", f"see `ls -l {path}`") from None


def _environment(repository: Repository) -> dict[str, str]:
    for path in filter(None, (repository.password_file, repository.aws_file)):
        read_config(path)  # fail early with a better message than restic's
    # Pass on no other variables: the caller's environment could select another repository or contain a secret.
    environment = {key: os.environ[key] for key in ("HOME", "PATH", "TMPDIR", "SSL_CERT_FILE") if key in os.environ}
    environment.update(_ENVIRONMENT, RESTIC_REPOSITORY=repository.url, RESTIC_PASSWORD_FILE=repository.password_file)
    environment["RESTIC_CACHE_DIR"] = repository.cache
    if repository.aws_file:
        environment["AWS_SHARED_CREDENTIALS_FILE"] = repository.aws_file
    if repository.key:
        environment["RESTIC_KEY_HINT"] = repository.key  # each key that restic tries takes a second on a small board
    if repository.region:
        environment["AWS_DEFAULT_REGION"] = repository.region
    return environment


def _follow(
    process: subprocess.Popen[str],
    on_event: Callable[[dict[str, Any]], Any] | None,
    timeout: float | None,
    lock_optional: bool = False,
) -> list[dict[str, Any]]:
    """Read stdout and stderr until restic exits. Return its events or raise its error."""
    lines: list[str] = []
    errors: list[dict[str, Any]] = []
    events: list[dict[str, Any]] = []
    abort_reasons: list[ResticError] = []
    reader = threading.Thread(
        target=_read_errors, args=(process, lines, errors, abort_reasons, lock_optional), daemon=True
    )
    reader.start()
    expired = threading.Event()
    timer = threading.Timer(timeout, _expire, (process, expired)) if timeout else None
    if timer:
        timer.daemon = True
        timer.start()
    try:
        _read_events(process.stdout, events, on_event)
        code = process.wait()
    except BaseException:
        _terminate(process)
        raise
    finally:
        if timer:
            timer.cancel()
        reader.join(_STOP_TIMEOUT)
    if code and abort_reasons:
        problem: ResticError | None = abort_reasons[0]
    else:
        problem = (
            timeout_error(timeout or 0, lines)
            if expired.is_set() and code
            else classify(code, lines, [*events, *errors])
        )
    if problem:
        problem.events = [*events, *errors]
        problem.lock_refused = any(map(lock_refused, [*lines, *(str(error.get("message")) for error in errors)]))
        raise problem
    return events


def _read_events(stream: Any, events: list[dict[str, Any]], on_event: Callable[[dict[str, Any]], Any] | None) -> None:
    for line in stream:
        for event in _parse_objects(line):
            if event.get("message_type") != "status":
                events.append(event)
            elif on_event:
                on_event(event)


def _read_errors(
    process: subprocess.Popen[str],
    lines: list[str],
    errors: list[dict[str, Any]],
    abort_reasons: list[ResticError],
    lock_optional: bool,
) -> None:
    retry_limit = RETRY_LIMIT()
    for line in process.stderr or ():
        problem = None if abort_reasons else retry_limit.exceeded(line.strip(), time.monotonic())
        if lock_optional and not abort_reasons and lock_refused(line):
            problem = ResticError("denied", line.strip())
        if problem:
            abort_reasons.append(problem)
            threading.Thread(target=_terminate, args=(process,), daemon=True).start()
        objects = _parse_objects(line)
        if objects:
            errors += objects
        elif line.strip():
            lines.append(line.strip())
        if len(errors) > _MAX_ERROR_LINES:
            errors.sort(key=has_vanished, reverse=True)  # vanished files must not displace an unreadable one
        del lines[:-_MAX_ERROR_LINES], errors[:-_MAX_ERROR_LINES]


def _parse_objects(line: str) -> list[dict[str, Any]]:
    """Parse a JSON object or list of objects. Return [] for any other line."""
    try:
        value = json.loads(line)
    except ValueError:
        return []
    return [item for item in (value if isinstance(value, list) else [value]) if isinstance(item, dict)]


def _expire(process: subprocess.Popen[str], expired: threading.Event) -> None:
    expired.set()
    _terminate(process)


def _terminate(process: subprocess.Popen[str]) -> None:
    """Send SIGINT so that restic removes its lock, and kill it if it does not exit in time."""
    if process.poll() is not None:
        return
    process.send_signal(signal.SIGINT)
    try:
        process.wait(_STOP_TIMEOUT)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
