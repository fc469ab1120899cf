"""
A lock whose file says what its holder is doing, as that of an app. The kernel releases it when its process ends.

The master's own plans call `take`. The workstation runs this file as a script over SSH, which starts much faster than
the agent. So it imports nothing of `omega`.
"""

from __future__ import annotations

import fcntl
import io
import os
import signal
import sys

ACQUIRED = "rpiomega-lock-acquired"
TAKEN = 75  # the script's exit code if another process has the lock


def take(path: str, shared: bool = False) -> io.FileIO | None:
    """Return the locked and emptied file, whose closing releases the lock; None if another process has it."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    # Whoever can read the file can hold its lock.
    file = io.FileIO(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "a")
    try:
        fcntl.flock(file, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        return None
    file.truncate(0)  # what an earlier holder has written
    return file


def main(path: str, mode: str, timeout: str) -> int:
    """
    Hold the lock while lines arrive on standard input, and append those that are not empty to its file.

    :param mode: ``shared`` or ``exclusive``
    :param timeout: seconds without a line, after which the sender counts as gone
    """
    os.umask(0o022)
    file = take(path, shared=mode == "shared")
    if not file:
        return TAKEN
    print(ACQUIRED, flush=True)
    signal.signal(signal.SIGALRM, lambda *_: sys.exit())
    signal.alarm(int(timeout))
    for line in sys.stdin.buffer:
        signal.alarm(int(timeout))
        if line.strip():
            file.write(line)
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
