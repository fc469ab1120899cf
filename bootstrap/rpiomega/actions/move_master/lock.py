"""The lock that allows one move of the master at a time. A run holds it on the old and on the new master."""

from __future__ import annotations

import contextlib
import subprocess
import threading
import time
from collections.abc import Iterator

from rpiomega.errors import Refused, Stopped
from rpiomega.remote.ssh import Remote, classify, shell

LOCK_FILE = "/run/rpiomega-move.lock"
HEARTBEAT_INTERVAL = 5  # seconds
HEARTBEAT_TIMEOUT = 30  # seconds without a heartbeat until the node releases the lock
# Arguments: file, holder, timeout. Prints "held", or the current holder. Releases the lock when standard input closes,
# or is silent for the timeout.
HOLD_LOCK = """
import fcntl, os, select, sys, time
file, started = open(sys.argv[1], "a+"), time.monotonic()
while True:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        break
    except OSError:
        if time.monotonic() - started > 5:
            file.seek(0)
            sys.exit(print(file.read()))
        time.sleep(0.2)
file.truncate(0)
print(sys.argv[2], file=file, end="", flush=True)
print("held", flush=True)
while select.select([0], [], [], int(sys.argv[3]))[0] and os.read(0, 64):
    pass
"""


@contextlib.contextmanager
def move_lock(remote: Remote, node: str, user: str) -> Iterator[None]:
    """Hold the lock on a connected node. Raise Refused (``locked``) if another run holds it."""
    if remote.pool.stop.is_set():
        raise Stopped
    holder = f"{user} since {time.strftime('%H:%M:%S')}"
    process = remote.start(remote.as_root(shell("python3", "-c", HOLD_LOCK, LOCK_FILE, holder, str(HEARTBEAT_TIMEOUT))))
    stdin, stdout, stderr = process.stdin, process.stdout, process.stderr
    assert stdin and stdout and stderr
    released = threading.Event()

    def send_heartbeats() -> None:
        while not released.wait(HEARTBEAT_INTERVAL):
            with contextlib.suppress(OSError, ValueError):  # the connection is lost or closed
                stdin.write(b".")
                stdin.flush()

    try:
        reply = stdout.readline().decode(errors="replace").strip()
        if not reply:
            raise classify(stderr.read().decode(errors="replace"), remote.at, remote.pool.settings)
        if reply != "held":
            hint = f"wait until it ends; the lock of a killed run expires within {HEARTBEAT_TIMEOUT} s"
            raise Refused("locked", f"another run is moving the master: {reply}", hint, node)
        threading.Thread(target=send_heartbeats, daemon=True).start()
        yield
    finally:
        released.set()
        with contextlib.suppress(OSError, ValueError):
            stdin.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(5)
        remote.ended(process)
