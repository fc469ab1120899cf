"""Runs the agent (`omega.agent`) on a board over SSH: sends a job, and reads events. Used by `Node`.

The board caches the agent in memory (see `omega.agent.__main__`), and asks for the zipapp only if it lacks this
version. The agent cannot come from the master's package (`omega.board.formula.package`): it works before Salt exists
and while Salt is broken, and must have the workstation's version. It stays for the command's next job: see
`omega.agent.job`.
"""

from __future__ import annotations

import functools
import json
import shlex
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import omega
from omega.agent.job import NEXT
from omega.agent.step import Step
from omega.board.formula import package
from omega.system import apt, layout
from omega.system.process import last_line
from rpiomega.errors import NodeError, Stopped
from rpiomega.remote import boundary
from rpiomega.remote.boundary import Event
from rpiomega.remote.ssh import COMMAND_TIMEOUT, Remote, SshError, classify

# Exit codes of the launcher, for errors before Python runs on the board.
NO_SUDO, NO_PYTHON, NO_SPACE = 91, 92, 93
# `launcher` prepends the uppercase variables. sudo clears the environment, so `env` sets it again.
# /dev/shm is in memory: a card that is full or read-only can still be examined.
# `python -c` and salt-call load files from the current folder, and an app may have mounted the admin's home.
# Docker's paths are in UTF-8, whichever locale SSH brings along.
LAUNCHER = r"""
cd /
umask 077
if [ "$(id -u)" = 0 ]; then become=; else become="sudo -n"; fi
connection=${PERSISTENT:+$SSH_CONNECTION}
if [ -e "$CACHED/__main__.py" ]; then
  $become python3 -X utf8 -I "$CACHED" "" "$connection" && exit
  code=$?
  $become true || exit $NO_SUDO
  exit $code
fi
$become true || exit $NO_SUDO
if ! command -v python3 >/dev/null; then
  [ "$INSTALL" = yes ] && command -v apt-get >/dev/null || exit $NO_PYTHON
  quiet="$become env $ENVIRONMENT"
  set -- /var/lib/dpkg/updates/*
  [ ! -e "$1" ] || $quiet $DPKG --configure -a </dev/null >&2 || exit $NO_PYTHON
  apt="$quiet $APT"
  { $apt install python3 || { $apt update && $apt install python3; }; } </dev/null >&2 || exit $NO_PYTHON
fi
folder=$(mktemp -d /dev/shm/rpiomega.XXXXXX 2>/dev/null || mktemp -d /tmp/rpiomega.XXXXXX) || exit $NO_SPACE
trap 'rm -rf "$folder"' EXIT
trap 'exit 129' HUP INT TERM
printf '\n{"event": "upload"}\n'
read -r size || exit
head -c "$size" >"$folder/node.pyz" || exit $NO_SPACE
$become python3 -X utf8 -I "$folder/node.pyz" "$CACHED" "$connection"
"""
_digest_lock = threading.Lock()


def launcher(install: bool, is_persistent: bool = False) -> str:
    """Return the script that starts the agent.

    :param install: install Python if it is missing
    :param is_persistent: the connection outlives the command, and so does the agent
    """
    with _digest_lock:  # the threads of all nodes need it at the same moment
        digest = _digest()
    variables = {
        "CACHED": f"{layout.AGENT_CACHE}/{digest}",
        "INSTALL": "yes" if install else "no",
        "PERSISTENT": "yes" if is_persistent else "",
        "ENVIRONMENT": " ".join(f"{name}={value}" for name, value in apt.ENVIRONMENT.items()),
        "DPKG": " ".join(apt.DPKG),
        "APT": " ".join(apt.APT),
        "NO_SUDO": NO_SUDO,
        "NO_PYTHON": NO_PYTHON,
        "NO_SPACE": NO_SPACE,
    }
    return "\n".join(f"{name}={shlex.quote(str(value))}" for name, value in variables.items()) + LAUNCHER


@functools.cache
def _digest() -> str:
    return package.digest(_sources())


@functools.cache
def _sources() -> package.Files:
    """Return the agent's files."""
    files = package.read_tree(Path(omega.__file__).parent, "omega/", (".py",))
    return {**files, "__main__.py": files["omega/agent/__main__.py"]}


@functools.cache
def zipapp() -> bytes:
    """Return the agent as a reproducible zipapp."""
    return package.pack(_sources())


def pipe(remote: Remote, job: dict[str, Any]) -> subprocess.Popen[bytes]:
    """Start one end of a copy (`omega.apps.migrate.pipe` or `file_pipe`); return its process, which the caller ends."""
    process = remote.start(launcher(install=False))
    assert process.stdout
    lines = iter(functools.partial(process.stdout.readline, boundary.MAX_EVENT_BYTES), b"")
    if any(event["event"] == "ready" for event in _events(process, lines, steps=0)):
        boundary.send(process, _line(job))
    return process


def _line(job: dict[str, Any]) -> bytes:
    return json.dumps(job).encode() + b"\n"


def run(
    remote: Remote,
    steps: Sequence[Step[Any]],
    on_event: Callable[[Event], None],
    timeout: float,
    dry_run: bool = False,
    read_only: bool = False,
) -> list[Event]:
    """Run `steps` on a board, call `on_event` with each validated event, and return the ``done`` events in order.

    A job that may change the board installs Python first if it is missing.

    :param timeout: seconds until the workstation disconnects
    :param read_only: the steps change nothing, so Ctrl-C need not wait for them; implied by `dry_run`
    :raises NodeError: a step failed; SshError if the connection did; Stopped if the user cancelled
    """
    install = not dry_run and any(step.locks for step in steps)
    job = {"steps": [step.to_json() for step in steps], "dry_run": dry_run, "stay": True}
    read_only = read_only or dry_run
    woken = _wake(remote, read_only)
    process = woken or remote.start(launcher(install, bool(remote.pool.persistent_folder)), read_only=read_only)
    output = boundary.Output(process, remote.at, timeout, boundary.MAX_JOB_BYTES)
    done = []
    failed = None
    is_idle = False
    try:
        if woken:
            _send_job(process, job)
        for event in _events(process, output.lines(), len(steps)):
            kind = event["event"]
            if kind == "ready":
                _send_job(process, job)
                continue
            if kind == "idle":
                is_idle = True
                break
            if kind == "done":
                done.append(event)
            elif kind == "failed":
                failed = NodeError(event["message"], event["hint"], event["step"])
            on_event(event)
            if kind in ("result", "barrier"):
                boundary.send(process, b"\n")  # acknowledge it, see `SaltJob` and `probe_ports`
    except KeyboardInterrupt:
        remote.pool.cancel()
        process.wait()
        raise
    finally:
        if is_idle:
            remote.set_aside(process)
        else:
            output.abort()
            remote.ended(process)
    if remote.pool.stop.is_set():
        raise Stopped
    if failed:
        raise failed
    if not is_idle and process.returncode:
        raise launch_error(process.returncode, output.stderr.decode(errors="replace"), remote)
    return done


def _wake(remote: Remote, read_only: bool) -> subprocess.Popen[bytes] | None:
    """Return the agent of an earlier job once it is ready for another; None if it is gone, as after a reboot.

    It gets no job before it has answered, so that a new agent cannot run that job a second time.
    """
    process = remote.resume(read_only)
    if not process:
        return None
    output = boundary.Output(process, remote.at, COMMAND_TIMEOUT, boundary.MAX_EVENT_BYTES)
    boundary.send(process, NEXT.encode())
    is_ready = False
    try:
        is_ready = any(event["event"] == "ready" for event in _events(process, output.lines(), steps=0))
    finally:
        if not is_ready:
            output.abort()
            remote.ended(process)
    return process if is_ready else None


def _send_job(process: subprocess.Popen[bytes], job: dict[str, Any]) -> None:
    boundary.send(process, _line({**job, "now": time.time()}))


def _events(process: subprocess.Popen[bytes], lines: Iterable[bytes], steps: int) -> Iterator[Event]:
    """Yield the agent's events. Send the zipapp, preceded by its size in bytes, if the launcher asks for it."""
    protocol = boundary.Protocol(steps)
    for event in filter(None, map(boundary.parse, lines)):
        protocol.count(event)
        if event["event"] == "upload":
            boundary.send(process, b"%d\n" % len(zipapp()) + zipapp())
        else:
            yield event


def launch_error(code: int, stderr: str, remote: Remote) -> SshError:
    """Return the error for an agent that has exited with this code without reporting a cause."""
    user = remote.pool.settings.user
    last = last_line(stderr)
    if code == NO_SUDO:
        right = f"echo '{user} ALL=(ALL) NOPASSWD: ALL'"
        file = f"/etc/sudoers.d/{user}"
        hint = f"for a new board, `rpiomega up` asks for it in a terminal; or on the board: {right} | sudo tee {file}"
        if "not found" in last:
            hint = f"on the board, as root: apt-get install sudo && {right} > {file}"
        return SshError("sudo", f"user {user} cannot use sudo without a password ({last})", hint)
    if code == NO_PYTHON:
        hint = "on the board: sudo apt-get install python3 (or its system's package of Python 3.9 or newer)"
        return SshError("python", f"there is no python3 on the board, and none could be installed ({last})", hint)
    if code == NO_SPACE:
        hint = "look for card errors with `dmesg`" if "Read-only" in last else "free some space (`df -h`)"
        return SshError("space", f"nothing can be written to /dev/shm or /tmp ({last})", hint)
    if code == 255:
        return classify(stderr, remote.at, remote.pool.settings)
    return SshError("other", f"the agent on the board exited with code {code} ({last})", "see this node's log")
