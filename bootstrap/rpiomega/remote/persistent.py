"""SSH connections that outlive a command by a minute, so that the next command needs no login.

Each is an OpenSSH master process (ssh_config(5), ControlPersist). Only the login is reused: every command still asks
the node who it is (`rpiomega.remote.reach`), and replaces a connection that does not answer.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
from collections.abc import Iterable
from pathlib import Path

from rpiomega.remote import ssh_config

IDLE_TIMEOUT = 60  # seconds
FOLDER = Path(f"/tmp/rpiomega-ssh-{os.getuid()}")  # short, see `Pool.folder`


def folder() -> Path | None:
    """Return the folder of the sockets; None unless it is private, since a socket gives root on a node."""
    try:
        FOLDER.mkdir(mode=0o700, exist_ok=True)
        status = FOLDER.lstat()
    except OSError:
        return None
    is_private = status.st_mode == stat.S_IFDIR | 0o700 and status.st_uid == os.getuid()
    return FOLDER if is_private else None


def socket_name(route: tuple[str, ...], settings: dict[str, list[str]], known_hosts: Iterable[str]) -> str:
    """Return a digest of all that decides about a login, so that a change of the settings or a host key needs another.

    :param settings: see `ssh_config.effective`
    :param known_hosts: the paths of the files that ssh reads
    """
    contents: dict[str, bytes] = {}
    for path in known_hosts:
        contents[path] = b""
        with contextlib.suppress(OSError):  # ssh also goes on without it
            contents[path] = Path(path).read_bytes()
    return hashlib.sha256(ascii((route, settings, contents)).encode()).hexdigest()[:24]


def stop(socket: str) -> None:
    """Remove a socket. Its connection ends with the last command that uses it, such as a `logs --follow`."""
    ssh_config.run("ssh", "-F", "none", "-S", socket, "-O", "stop", "rpiomega.invalid")


def stop_all() -> None:
    """Call `stop` for all sockets, before a command that may revoke a key, or reset or replace a node."""
    if sockets := folder():
        for socket in sockets.iterdir():
            stop(str(socket))
