"""One move of the master at a time: a run holds a lock on the nodes between which the role moves."""

from __future__ import annotations

import contextlib
import getpass
import socket
import subprocess
import threading
import time
from collections.abc import Iterator

from rpiomega.errors import NodeError, Stopped
from rpiomega.remote.ssh import Remote, classify, shell

LOCK = "/run/rpiomega-move.lock"
ALIVE, SILENT = 5, 30  # seconds between two bytes to the board, and without one until the board frees the lock
# Takes the lock and prints "held", or prints who has it. Frees it when its input ends, or is silent for too long.
HOLD = """
import fcntl, os, select, sys, time
file, began = open(sys.argv[1], "a+"), time.monotonic()
while True:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        break
    except OSError:
        if time.monotonic() - began > 5:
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
def turn(remote: Remote, node: str) -> Iterator[None]:
    """Hold the lock of a connected node. Raise NodeError if another run has it."""
    if remote.pool.stop.is_set():
        raise Stopped
    by = f"{getpass.getuser()}@{socket.gethostname()} since {time.strftime('%H:%M:%S')}"
    process = remote.start(remote.as_root(shell("python3", "-c", HOLD, LOCK, by, str(SILENT))))
    sign, out, err = process.stdin, process.stdout, process.stderr
    assert sign and out and err
    over = threading.Event()

    def live() -> None:
        while not over.wait(ALIVE):
            with contextlib.suppress(OSError, ValueError):  # the connection is lost, or hung up
                sign.write(b".")
                sign.flush()

    try:
        said = out.readline().decode(errors="replace").strip()
        if not said:
            raise classify(err.read().decode(errors="replace"), remote.at, remote.pool.settings)
        if said != "held":
            hint = f"wait for its end, then run this again; a run that died frees it within {SILENT} seconds"
            raise NodeError(f"{node}: another run moves the master, by {said}", hint)
        threading.Thread(target=live, daemon=True).start()
        yield
    finally:
        over.set()
        with contextlib.suppress(OSError, ValueError):
            sign.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(5)
        remote.ended(process)
