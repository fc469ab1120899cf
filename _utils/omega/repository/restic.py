"""Runs restic, parses its JSON output and raises `ResticError`. No secret is in its arguments."""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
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

from omega.repository import backup_targets, confinement, restic_release
from omega.repository.backup_targets import BUCKET, DISK
from omega.repository.errors import (
    DISK_HINTS,
    ResticError,
    RetryLimit,
    classify,
    has_vanished,
    lock_refused,
    timeout_error,
)
from omega.repository.snapshots import validated
from omega.system import files, job, layout
from omega.system.process import run as run_program

# With these settings, a backup of 922 MB in 8,153 files used 94 MB of memory instead of 168 MB.
_ENVIRONMENT = {"GOGC": "20", "GOMAXPROCS": "1", "RESTIC_PROGRESS_FPS": "2", "LC_ALL": "C.UTF-8"}
_OPTIONS = ("-o", "s3.connections=2", "--pack-size", "8", "--json")
_APPLY_HINT = "apply the state `backup` on this node"
_LIBC = ctypes.CDLL(None)  # loaded before forking: the child of a threaded process must not take locks
_PR_SET_PDEATHSIG = 1  # prctl(2)
_GARBLED = re.compile("failed to load snapshot ([0-9a-f]+)")
_READ_ONLY_COMMANDS = ("snapshots", "ls", "restore", "dump", "cat", "stats")
_CACHE_RESERVE = 50_000_000  # bytes
_MAX_ERROR_LINES = 200
RETRY_LIMIT = RetryLimit  # tests substitute shorter limits
SHORT_RETRY = 30  # seconds; the disk does not throttle
_QUERY_TIMEOUT = 300  # seconds for a short query, or to remove stale locks
_STOP_TIMEOUT = 20  # seconds for restic to remove its lock after SIGINT


@dataclass(frozen=True)
class Repository:
    """The URL of a repository and the paths of its credentials.

    `folder` is the configuration directory, in which `omega.backup.history` finds the earlier generations of a node's
    own repository.

    A repository in the bucket has an `aws_file`. One on the disk has a `login_file` (USER:PASSWORD) and a `ca_file`.
    `fallback` is the same node's repository on the other target; see `targets`.
    """

    url: str
    password_file: str
    aws_file: str = ""
    region: str = ""
    cache: str = "/var/cache/rpiomega/restic"
    program: str = "restic"
    folder: str = ""
    login_file: str = ""
    ca_file: str = ""
    fallback: Repository | None = None
    retry_seconds: float = 0  # replaces `RetryLimit.other`
    lock_timeout: str = "30m"  # how long a command waits for the lock of a running one, such as a prune

    @property
    def target(self) -> str:
        """DISK or BUCKET."""
        return DISK if self.login_file else BUCKET


def escape_pattern(path: str) -> str:
    """Return a restic pattern that matches only this path (Go's filepath.Match, where a backslash escapes)."""
    return re.sub(r"([*?\[\\])", r"\\\1", path)


def shell_command(repository: Repository) -> str:
    """Return the shell command prefix for running restic on this repository by hand. It contains no secrets."""
    names = {"AWS_SHARED_CREDENTIALS_FILE": repository.aws_file, "AWS_DEFAULT_REGION": repository.region}
    variables = [f"{name}={value}" for name, value in names.items() if value]
    options = ["-r", repository.url, "--password-file", repository.password_file]
    if repository.login_file:
        login = "RESTIC_REST_USERNAME RESTIC_REST_PASSWORD"
        script = f'IFS=: read {login} <"$0"; export {login}; exec "$@"'
        options += ["--cacert", repository.ca_file]
        return shlex.join(["sudo", "sh", "-c", script, repository.login_file, repository.program, *options])
    return shlex.join(["sudo", "env", *variables, repository.program, *options])


def target_folder(folder: str, target: str) -> str:
    """Return the directory of a target's files in a configuration directory; see `omega.backup.config_files`."""
    return os.path.join(folder, DISK) if target == DISK else folder


def configured_targets(folder: str) -> list[str]:
    """Return the targets that a configuration directory has, nearest first.

    :raises ResticError: bad_request: it has none
    """
    found = [name for name in (DISK, BUCKET) if os.path.exists(os.path.join(target_folder(folder, name), "repository"))]
    if not found:
        raise ResticError("bad_request", f"backups are not configured: {folder} names no repository", _APPLY_HINT)
    return found


def target_repository(folder: str, target: str) -> Repository:
    """Return this node's repository on one target. Raise as `node_repository` does."""
    directory = target_folder(folder, target)
    if target == DISK:
        template = Repository("", "", ca_file=os.path.join(directory, "ca.pem"), retry_seconds=SHORT_RETRY)
    else:
        settings = json.loads(read_config(os.path.join(folder, "settings.json"), "{}") or "{}")
        template = Repository("", "", region=str(settings.get("region") or ""))
    return replace(open_folder(template, directory), folder=directory)


def node_repository(folder: str | None = None) -> Repository:
    """Return this node's nearest repository: that on the disk, if the site has one.

    :param folder: the configuration directory; defaults to layout.BACKUP_CONFIG
    :raises ResticError: bad_request: a file is missing or unreadable
    """
    directory = folder or layout.BACKUP_CONFIG
    nearest, *others = (target_repository(directory, target) for target in configured_targets(directory))
    return replace(nearest, fallback=others[0] if others else None)


def targets(repository: Repository) -> list[Repository]:
    """Return the result of `node_repository` as one repository for each target, nearest first."""
    found = [replace(repository, fallback=None)]
    if repository.fallback:
        found.append(replace(repository.fallback, program=repository.program, cache=repository.cache))
    return found


def with_credentials(repository: Repository, folder: str) -> Repository:
    """Return the repository with the B2 key (`aws`) or the disk's `login` of a folder, if the folder has one."""
    if os.path.exists(path := os.path.join(folder, "aws")):
        return replace(repository, aws_file=path)
    if os.path.exists(path := os.path.join(folder, "login")):
        return replace(repository, login_file=path)
    return repository


def open_folder(template: Repository, folder: str) -> Repository:
    """Return the repository of a folder with `repository` and `password`. What the folder lacks comes from `template`.

    :raises ResticError: bad_request: the URL is missing or unreadable
    """
    url = read_config(os.path.join(folder, "repository")).strip()
    return replace(with_credentials(template, folder), url=url, password_file=os.path.join(folder, "password"))


def require_reachable(repository: Repository) -> None:
    """Raise ResticError (unreachable) within seconds if a repository's server accepts no connection."""
    if problem := backup_targets.connection_problem(repository.url):
        hint = DISK_HINTS["unreachable"] if repository.target == DISK else "check this node's network and DNS"
        raise ResticError("unreachable", f"the backup {repository.target} is not available ({problem})", hint)


def run(
    repository: Repository,
    arguments: Sequence[str],
    on_event: Callable[[dict[str, Any]], Any] | None = None,
    timeout: float | None = None,
) -> list[dict[str, Any]]:
    """Run a restic command and return the JSON objects that it printed, except status messages.

    restic is stopped when it retries a request for longer than `RetryLimit` allows. Stale locks are removed if they are
    in the way. A read-only command is repeated without a lock if the store refuses to write the lock file, as B2 does
    at its storage cap.

    :param arguments: the subcommand and its options, such as ``["backup", "/home"]``
    :param on_event: called with each status message, at most twice per second; and with each entry of ``ls``, in
        place of returning them all
    :param timeout: seconds; None for no timeout
    :raises ResticError: restic failed; `events` holds its output
    """
    if repository.target == DISK:
        require_reachable(repository)
    read_only = arguments[0] in _READ_ONLY_COMMANDS
    if read_only and files.free_bytes(repository.cache) < _CACHE_RESERVE:  # restic fails if it cannot write its cache
        arguments = [arguments[0], "--no-cache", *arguments[1:]]
    try:
        return _run_past_stale_locks(repository, arguments, on_event, timeout, read_only)
    except ResticError as error:
        if not (read_only and error.lock_refused):
            raise
    return _run(repository, [*arguments[:1], "--no-lock", *arguments[1:]], on_event, timeout, False)


def _run_past_stale_locks(
    repository: Repository,
    arguments: Sequence[str],
    on_event: Callable[[dict[str, Any]], Any] | None,
    timeout: float | None,
    lock_optional: bool,
) -> list[dict[str, Any]]:
    """restic never ignores a lock by itself. One is stale if its process on this host is gone, or after 30 minutes."""
    try:
        return _run(replace(repository, lock_timeout="0s"), arguments, on_event, timeout, lock_optional)
    except ResticError as error:
        if error.kind != "locked":
            raise
    _run(repository, ["unlock"], None, _QUERY_TIMEOUT, False)
    return _run(repository, arguments, on_event, timeout, lock_optional)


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
            [repository.program, *_OPTIONS, "--retry-lock", repository.lock_timeout, *arguments],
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
    retry_limit = RETRY_LIMIT()
    retry_limit.other = repository.retry_seconds or retry_limit.other
    try:
        return _follow(process, on_event, timeout, lock_optional, retry_limit)
    except ResticError as error:
        if repository.target == DISK:
            error.hint = DISK_HINTS.get(error.kind, error.hint)
        raise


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
    command = ["snapshots"] if lock else ["snapshots", "--no-lock"]
    selection = ["--tag", ",".join(tags)] if tags else []
    listed = _list_past_garbled(repository, command, selection)
    _remember_key(repository)  # each operation begins with a listing
    return validated((item for item in listed if "time" in item), tags)


def _list_past_garbled(repository: Repository, command: list[str], selection: list[str]) -> list[dict[str, Any]]:
    """Since 0.20, restic lists nothing if a snapshot is garbled. The others must stay usable."""
    names: list[str] = []
    while True:
        try:
            return run(repository, [*command, *(names or selection)])
        except ResticError as error:
            garbled = _GARBLED.search(error.message)
            if error.kind != "damaged" or not garbled:
                raise
            candidates = names or _plain_output(repository, "list", "snapshots").split()
            names = [name for name in candidates if not name.startswith(garbled[1])]
            if names == candidates:
                raise
            _note_garbled(garbled[1])
            if not names:
                return []


def _note_garbled(snapshot: str) -> None:
    hint = "see `rpiomega help backup a-damaged-repository`"
    job.note(f"skipped the damaged snapshot {snapshot[:8]}, which may be a newer backup: {hint}")


def _remember_key(repository: Repository) -> None:
    """Cache which key the password opens. Each key that restic tries takes half a second, and more on a small board."""
    if _key_hint(repository) or files.free_bytes(repository.cache) < _CACHE_RESERVE:
        return
    with contextlib.suppress(ResticError, OSError):  # without a hint, restic tries all keys
        for key in run(repository, ["key", "list", "--no-lock"], timeout=_QUERY_TIMEOUT):
            if key.get("current"):
                files.write(_key_hint_file(repository), key["id"], 0o600)


def _key_hint(repository: Repository) -> str:
    """Return the ID from `_remember_key`, or "". A damaged cache must not keep anybody from the backups."""
    try:
        key = files.read(_key_hint_file(repository)) or ""
    except OSError:
        return ""
    return key if re.fullmatch("[0-9a-f]+", key) else ""


def _key_hint_file(repository: Repository) -> str:
    name = hashlib.sha256(f"{repository.url} {repository.password_file}".encode()).hexdigest()
    return os.path.join(repository.cache, f"key-{name}")


def repository_id(repository: Repository) -> str:
    """Return the ID that a repository got when it was created. Raise ResticError."""
    try:
        return str(json.loads(_plain_output(repository, "cat", "config"))["id"])
    except (ValueError, KeyError):
        raise ResticError("unreachable", f"cannot read the ID of {repository.url}", "try again") from None


def _plain_output(repository: Repository, *arguments: str) -> str:
    """Return the output of a query that does not print one JSON object in each line, as `run` expects."""
    command = [repository.program, *arguments, "--no-lock", "--no-cache"]
    result = run_program(command, _QUERY_TIMEOUT, env=_environment(repository))
    if result.returncode:
        raise ResticError("unreachable", f"`restic {' '.join(arguments)}` has failed for {repository.url}", "try again")
    return result.stdout


def _exit_with_parent() -> None:
    """Make the child receive SIGINT when its parent exits, so that restic never reads a half-deleted shadow copy.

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
    if repository.login_file:
        # restic reads this login from no file. Only root can read the environment of root's processes.
        user, _, password = read_config(repository.login_file).strip().partition(":")
        environment.update(RESTIC_REST_USERNAME=user, RESTIC_REST_PASSWORD=password, RESTIC_CACERT=repository.ca_file)
    if key := _key_hint(repository):
        environment["RESTIC_KEY_HINT"] = key
    if repository.region:
        environment["AWS_DEFAULT_REGION"] = repository.region
    return environment


def _follow(
    process: subprocess.Popen[str],
    on_event: Callable[[dict[str, Any]], Any] | None,
    timeout: float | None,
    lock_optional: bool,
    retry_limit: RetryLimit,
) -> list[dict[str, Any]]:
    """Read stdout and stderr until restic exits. Return its events or raise its error."""
    lines: list[str] = []
    errors: list[dict[str, Any]] = []
    events: list[dict[str, Any]] = []
    abort_reasons: list[ResticError] = []
    reader = threading.Thread(
        target=_read_errors, args=(process, lines, errors, abort_reasons, lock_optional, retry_limit), daemon=True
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
    for snapshot in _GARBLED.findall("\n".join(lines)):  # before 0.20, restic goes on without it
        _note_garbled(snapshot)
    return events


def _read_events(stream: Any, events: list[dict[str, Any]], on_event: Callable[[dict[str, Any]], Any] | None) -> None:
    for line in stream:
        for event in _parse_objects(line):
            if on_event and event.get("message_type") in ("status", "node"):
                on_event(event)
            elif event.get("message_type") != "status":
                events.append(event)


def _read_errors(
    process: subprocess.Popen[str],
    lines: list[str],
    errors: list[dict[str, Any]],
    abort_reasons: list[ResticError],
    lock_optional: bool,
    retry_limit: RetryLimit,
) -> None:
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
