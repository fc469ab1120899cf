"""Keeps an idle agent for the next command on the same SSH connection, which then needs none of its imports.

A new agent passes its standard streams to the idle one over a Unix socket (unix(7), SCM_RIGHTS), and waits for the exit
code. Only root can connect, so each command still goes through sudo. An agent serves one SSH connection, because
logind may kill its processes when that connection ends.

This module is imported first, and so imports little.
"""

from __future__ import annotations

import contextlib
import os
import socket
import sys

SOCKET_NAME = "idle.socket"
IDLE_TIMEOUT = 60  # seconds
STREAMS = (0, 1, 2)
ACCEPTED = b"+"
MAX_CONNECTION_BYTES = 256


def delegate(folder: str, connection: str) -> int | None:
    """Let the idle agent serve this process's streams, and return its exit code; None if no agent has taken them.

    :param folder: of this version of the agent
    :param connection: sshd's SSH_CONNECTION
    """
    path = os.path.join(folder, SOCKET_NAME)
    with socket.socket(socket.AF_UNIX) as agent:
        try:
            try:
                agent.connect(path)
            finally:
                os.unlink(path)  # also the socket of an agent that was killed
            socket.send_fds(agent, [connection.encode()], STREAMS)
            if agent.recv(1) != ACCEPTED:
                return None
        except OSError:
            return None
        code = agent.recv(1)
    return code[0] if code else 1


def await_successor(folder: str, connection: str) -> socket.socket | None:
    """Take the streams of the next `delegate` for this connection, and return the socket for `finish`.

    Return None if none comes within IDLE_TIMEOUT, if it has another connection, or if another agent waits already.
    """
    path = os.path.join(folder, SOCKET_NAME)
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        os.chmod(path, 0o600)
        listener.listen()
        listener.settimeout(IDLE_TIMEOUT)
        successor, _ = listener.accept()
        sent, streams, _, _ = socket.recv_fds(successor, MAX_CONNECTION_BYTES, len(STREAMS))
        if sent == connection.encode() and len(streams) == len(STREAMS):
            successor.sendall(ACCEPTED)
            for stream, number in zip(streams, STREAMS):
                os.dup2(stream, number)
                os.close(stream)
            return successor
    return None


def finish(successor: socket.socket, code: int) -> None:
    """Release the streams of a successor, which then exits with `code`."""
    release_streams()
    with contextlib.suppress(OSError), successor:
        successor.sendall(bytes([code]))


def release_streams() -> None:
    """Replace the standard streams by /dev/null. sshd ends a session only when nobody has them open."""
    null = os.open(os.devnull, os.O_RDWR)
    for number in STREAMS:
        os.dup2(null, number)
    os.close(null)
    sys.stdout.flush()  # what a lost connection has left unsent must not reach the next command
