"""
The lock of an app or stack on the master, which keeps two commands apart, also those of two workstations.

`omega.system.lock_file` holds it for as long as it receives lines over SSH. `omega.apps.records.in_progress` reads
those that are not empty.
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

from omega.apps.records import in_progress
from omega.apps.records.in_progress import DeploymentProgress
from omega.system import lock_file
from omega.system.polling import until
from omega.system.process import last_line
from rpiomega.errors import NodeError, Refused
from rpiomega.remote import boundary
from rpiomega.remote.managers import connect_master
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import COMMAND_TIMEOUT, MAX_LOGIN_BYTES, Remote, SshError, shell

# In seconds. sshd would take hours to notice a workstation that sleeps, or has left the network.
HEARTBEAT_INTERVAL = 10
HEARTBEAT_TIMEOUT = 90


class DeploymentLock:
    """The lock of the app or stack `name`. `holder`: the ssh process that holds it; None in a dry run."""

    def __init__(self, name: str, holder: subprocess.Popen[bytes] | None = None) -> None:
        self._name = name
        self._holder = holder

    def publish(self, progress: DeploymentProgress) -> None:
        """Show the progress to `rpiomega ps` and `logs`. Raise Refused (``lock_lost``) unless the lock is held."""
        self._tell_holder(json.dumps(asdict(progress)))

    def require_held(self) -> None:
        """Raise Refused (``lock_lost``) if the lock has expired, as when the workstation has slept at a question."""
        self._tell_holder("")

    def _tell_holder(self, line: str) -> None:
        if self._holder and not _send(self._holder, line):
            cause = f"the connection to the master was interrupted, so another command may have changed {self._name}"
            raise Refused("lock_lost", cause, "run the same command again")


@contextlib.contextmanager
def hold(session: Session, name: str, timeout: float, shared: bool = False) -> Iterator[DeploymentLock]:
    """Hold the lock of an app or stack, except in a dry run. Gather the facts of a change only inside the block.

    :param timeout: seconds to wait for another command
    :param shared: other commands that give this may run meanwhile
    :raises Refused: ``locked``
    :raises NodeError: the master is down, or cannot create the lock
    """
    if session.dry_run:
        yield DeploymentLock(name)
        return
    master = connect_master(session).remote
    other = f"another command that changes {name}"
    refusal = in_progress.refusal(name)
    holder = until(
        lambda: _acquire(master, name, shared), timeout, other, retry_on=(), failure=refusal, report=session.warn
    )

    released = threading.Event()
    threading.Thread(target=_send_heartbeats, args=(holder, released), daemon=True).start()
    try:
        yield DeploymentLock(name, holder)
    finally:
        released.set()
        _release(master, holder)


@contextlib.contextmanager
def hold_unless_master_down(session: Session, name: str, timeout: float, shared: bool = False) -> Iterator[bool]:
    """Like `hold`, for a command that must also work without the master. Yield whether the master responds.

    Without the master no update, move or restore can begin, and the journal of the app's node guards an unfinished one.
    """
    if not master_responds(session):
        yield False
        return
    with hold(session, name, timeout, shared):
        yield True


def master_responds(session: Session) -> bool:
    """Return whether the master accepts an SSH connection at the first attempt."""
    try:
        session.node(session.site.master.name, wait=0)
    except SshError:
        return False
    return True


def _acquire(master: Remote, name: str, shared: bool) -> subprocess.Popen[bytes] | None:
    """Return the process that holds the lock; None if another command has it."""
    file = in_progress.lock_file_of(name)
    script = Path(lock_file.__file__).read_text(encoding="utf-8")
    mode = "shared" if shared else "exclusive"
    command = shell("python3", "-I", "-S", "-c", script, file, mode, str(HEARTBEAT_TIMEOUT))
    holder = master.start(master.as_root(f"exec {command}"))
    output = boundary.Output(holder, master.name, COMMAND_TIMEOUT, MAX_LOGIN_BYTES)
    for line in output.lines():
        if line.endswith(lock_file.ACQUIRED.encode()):  # a login script may have printed something first
            master.ended(holder)  # Ctrl-C does not end it, because the command may still have to undo something
            return holder

    _release(master, holder)
    if holder.returncode != lock_file.TAKEN:
        cause = last_line(output.stderr.decode(errors="replace"), "the connection has ended")
        raise NodeError(f"cannot lock {file}: {cause}", "rpiomega doctor", subject=master.name)
    return None


def _release(master: Remote, holder: subprocess.Popen[bytes]) -> None:
    # Leaving the block closes the pipes, and waits. After a lost connection, ServerAliveInterval ends ssh.
    with contextlib.suppress(BrokenPipeError), holder:
        master.ended(holder)


def _send_heartbeats(holder: subprocess.Popen[bytes], released: threading.Event) -> None:
    while not released.wait(HEARTBEAT_INTERVAL):
        _send(holder, "")


def _send(holder: subprocess.Popen[bytes], line: str) -> bool:
    """Send a line to the lock's holder, and return whether that still runs."""
    assert holder.stdin
    try:
        holder.stdin.write(f"{line}\n".encode())
        holder.stdin.flush()
    except OSError, ValueError:  # ValueError: the lock was released
        return False
    return holder.poll() is None
