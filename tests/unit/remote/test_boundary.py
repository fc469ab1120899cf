"""The processes that talk to a node."""

import contextlib
import subprocess

from rpiomega.remote import boundary


def test_nothing_is_left_to_send_to_an_agent_that_has_ended():
    """Python would print the error of that write to the terminal, whenever it finalizes the pipe."""
    process = subprocess.Popen(["true"], stdin=subprocess.PIPE)
    process.wait()
    with contextlib.suppress(BrokenPipeError):
        process.stdin.write(b"next\n")
        process.stdin.flush()
    boundary.abort(process)
    assert process.stdin.closed
