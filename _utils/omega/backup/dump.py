"""Runs the dump command of a container and writes what it prints to a file."""

from __future__ import annotations

import errno
import hashlib
import json
import os
import re
import time
from typing import IO, TYPE_CHECKING, Any

from omega.backup.restic_errors import ResticError
from omega.docker.engine import asking

if TYPE_CHECKING:
    from docker import DockerClient

    from omega.backup.facts import Container

_TAIL = 2000  # characters of stderr that are kept
_RESERVE = 64 * 1024 * 1024  # bytes that stay free on the disk


# What complete dumps begin and end with. Exit code 0 does not prove that one is complete: a command before a pipe may
# have failed, and sqlite3 ends with 0 after a damaged page.
_ENDS = (
    (b"-- PostgreSQL database cluster dump", b"-- PostgreSQL database cluster dump complete"),
    (b"-- PostgreSQL database dump", b"-- PostgreSQL database dump complete"),
    (b"-- MariaDB dump", b"-- Dump completed"),
    (b"-- MySQL dump", b"-- Dump completed"),
    (b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;", b"\nCOMMIT;"),
)
_EDGE = 4096  # bytes that are kept of a dump's beginning and of its end
# The exit code of a pipe is that of its last command, unless the shell has `pipefail`; Debian's sh does not.
_PIPE = """if (set -o pipefail) 2>/dev/null; then set -o pipefail; else
echo "sh of this image cannot see a failure before a pipe: leave the pipe out, restic compresses" >&2; exit 97; fi
"""


def arguments(command: str) -> list[str]:
    """Return what the container executes: a JSON list as it is, any other text through its `sh`.

    The first command that fails ends the shell.
    """
    if command.lstrip().startswith("["):
        try:
            found = json.loads(command)
        except ValueError:
            found = None
        if isinstance(found, list) and found and all(isinstance(item, str) for item in found):
            return found
    return ["sh", "-ec", command]


def guarded(command: str) -> list[str]:
    """Return `arguments` of a dump command; a failure before a pipe makes the whole command fail."""
    found = arguments(command)
    plain = re.sub(r"'[^']*'|\"(?:\\.|[^\"\\])*\"|\\.", "", command)
    piped = found[-1] == command and re.search(r"(?<!\|)\|(?!\|)", plain)
    return [*found[:-1], _PIPE + command] if piped else found


def cut_off(head: bytes, tail: bytes) -> bool:
    """Return whether a dump of a known format lacks its last line.

    :param head: its first bytes, in which the database's program writes a title
    :param tail: its last bytes
    """
    return next((end not in tail for begin, end in _ENDS if begin in head), False)


def write(
    client: DockerClient, container: Container, command: str, path: str, seconds: float = 6 * 3600
) -> dict[str, Any]:
    """Write the command's standard output to `path`, mode 0600; return ``{"path", "size", "sha256", "command"}``.

    :param client: its timeout timeouts how long the command may print nothing
    :param command: of the label rpiomega.backup.dump
    :param seconds: the timeout for the whole dump
    :raises ResticError: dump_failed: it ended with another code than 0, or printed nothing; no_space: the disk is full
    :raises omega.docker.engine.EngineError: the container has gone, or the engine does not answer
    """
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    try:
        return _write(client, container, command, path, seconds)
    except BaseException as error:
        if os.path.exists(path):
            os.unlink(path)
        if isinstance(error.__cause__, OSError) and error.__cause__.errno == errno.ENOSPC:
            raise _full(path, container.name) from error
        raise


def _write(client: DockerClient, container: Container, command: str, path: str, seconds: float) -> dict[str, Any]:
    digest, size, said, end = hashlib.sha256(), 0, b"", time.monotonic() + seconds
    head = tail = b""
    hint = f"run it by hand: `docker exec {container.name} ...`"
    with asking(f"the dump command of container {container.name} cannot be run", "see `docker ps`"):
        made = client.api.exec_create(container.id, guarded(command), stdout=True, stderr=True)
        stream = client.api.exec_start(made["Id"], stream=True, demux=True)
        with open(path, "wb", opener=_private) as file:
            for out, err in stream:
                said = (said + (err or b""))[-_TAIL:]
                if out:
                    _room(file, len(out), container.name)
                    file.write(out)
                    digest.update(out)
                    size += len(out)
                    head, tail = (head + out)[:_EDGE], (tail + out[-_EDGE:])[-_EDGE:]
                if time.monotonic() > end:
                    raise ResticError("dump_failed", f"the dump of {container.name} took over {seconds:g} s", hint)
        code = client.api.exec_inspect(made["Id"])["ExitCode"]
    why = because(said)
    if code != 0:
        cause = f"the dump command of container {container.name} ended with code {code}{why}"
        raise ResticError("dump_failed", cause, hint)
    if not size:
        cause = f"the dump command of container {container.name} wrote nothing to its standard output{why}"
        raise ResticError("dump_failed", cause, hint)
    if cut_off(head, tail):
        cause = f"the dump of container {container.name} ends half-way, though its command ended with code 0{why}"
        raise ResticError("dump_failed", cause, hint)
    return {"path": path, "size": size, "sha256": digest.hexdigest(), "command": command}


def because(said: bytes) -> str:
    """Return ": " and the last line that an owner's command printed, for an error; "" if it printed nothing.

    It goes into state.json, the journal and the owner's terminal: without control codes, and without what looks like a
    password (`scheme://user:secret@host`, `password=secret`).
    """
    lines = said.decode(errors="replace").strip().splitlines()
    if not lines:
        return ""
    text = re.sub(r"(://[^/\s:@]*:)[^/\s]+@", r"\1***@", lines[-1])
    text = re.sub(r"(?i)\b(\w*(?:passw(?:or)?d|pwd|secret|token)\w*\s*[=:]\s*)(\"[^\"]*\"|'[^']*'|\S+)", r"\1***", text)
    return ": " + "".join(char if char.isprintable() else " " for char in text)[:300]


def _room(file: IO[bytes], size: int, name: str) -> None:
    free = os.fstatvfs(file.fileno())
    if free.f_bavail * free.f_frsize < size + _RESERVE:
        raise _full(file.name, name)


def _full(path: str, name: str) -> ResticError:
    folder = os.path.dirname(path)
    cause = f"no space in {folder} for the dump of container {name}, with {_RESERVE >> 20} MiB to spare"
    return ResticError("no_space", cause, f"see `df -h {folder}`")


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
