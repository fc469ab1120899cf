"""Runs a container's dump command and writes its output to a file."""

from __future__ import annotations

import errno
import hashlib
import json
import os
import re
import time
from typing import IO, TYPE_CHECKING, Any

from omega.board.docker.engine import api_errors
from omega.repository.errors import ResticError
from omega.system.files import private

if TYPE_CHECKING:
    from docker import DockerClient

    from omega.backup.facts import BackupContainer

_STDERR_TAIL = 2000  # bytes of stderr kept for error messages
_RESERVE = 64 * 1024 * 1024  # bytes to leave free on the disk


# Header and trailer of known dump formats. Exit code 0 does not prove that a dump is complete: an earlier command in a
# pipeline may have failed, and sqlite3 exits with 0 after reading a corrupt page.
_DUMP_MARKERS = (
    (b"-- PostgreSQL database cluster dump", b"-- PostgreSQL database cluster dump complete"),
    (b"-- PostgreSQL database dump", b"-- PostgreSQL database dump complete"),
    (b"-- MariaDB dump", b"-- Dump completed"),
    (b"-- MySQL dump", b"-- Dump completed"),
    (b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;", b"\nCOMMIT;"),
)
_MARKER_WINDOW = 4096  # bytes searched for the markers at each end of a dump
# A pipeline returns the exit code of its last command unless the shell supports `pipefail`. Debian's sh does not.
_PIPEFAIL = """if (set -o pipefail) 2>/dev/null; then set -o pipefail; else
echo "sh in this image has no pipefail: remove the pipe (restic compresses the dump)" >&2; exit 97; fi
"""


def command_argv(command: str) -> list[str]:
    """Return the argv for a command label: a JSON list unchanged, any other text as a script for `sh -e`."""
    if command.lstrip().startswith("["):
        try:
            argv = json.loads(command)
        except ValueError:
            argv = None
        if isinstance(argv, list) and argv and all(isinstance(item, str) for item in argv):
            return argv
    return ["sh", "-ec", command]


def dump_argv(command: str) -> list[str]:
    """Return the argv for a dump command, with `pipefail` enabled if the command contains a pipe."""
    argv = command_argv(command)
    unquoted = re.sub(r"'[^']*'|\"(?:\\.|[^\"\\])*\"|\\.", "", command)
    piped = argv[-1] == command and re.search(r"(?<!\|)\|(?!\|)", unquoted)
    return [*argv[:-1], _PIPEFAIL + command] if piped else argv


def is_truncated(head: bytes, tail: bytes) -> bool:
    """Return whether a dump in a known format lacks its trailer.

    :param head: the first bytes of the dump, which identify the format
    :param tail: the last bytes of the dump
    """
    return next((end not in tail for begin, end in _DUMP_MARKERS if begin in head), False)


def write(
    client: DockerClient, container: BackupContainer, command: str, path: str, timeout: float = 6 * 3600
) -> dict[str, Any]:
    """Write the command's stdout to `path` with mode 0600. Return ``{"path", "size", "sha256", "command"}``.

    :param client: its request timeout limits how long the command may stay silent
    :param command: value of the label rpiomega.backup.dump
    :param timeout: seconds for the entire dump
    :raises ResticError: dump_failed: non-zero exit code, empty or truncated output, or timeout; no_space
    :raises omega.board.docker.engine.EngineError: the container no longer exists, or Docker does not respond
    """
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    try:
        return _write(client, container, command, path, timeout)
    except BaseException as error:
        if os.path.exists(path):
            os.unlink(path)
        if isinstance(error.__cause__, OSError) and error.__cause__.errno == errno.ENOSPC:
            raise _no_space(path, container.name) from error
        raise


def _write(client: DockerClient, container: BackupContainer, command: str, path: str, timeout: float) -> dict[str, Any]:
    digest = hashlib.sha256()
    size = 0
    output = b""
    deadline = time.monotonic() + timeout
    head = tail = b""
    hint = f"run it manually: `docker exec {container.name} ...`"
    with api_errors(f"cannot run the dump command of container {container.name}", "see `docker ps`"):
        execution = client.api.exec_create(container.id, dump_argv(command), stdout=True, stderr=True)
        stream = client.api.exec_start(execution["Id"], stream=True, demux=True)
        with open(path, "wb", opener=private) as file:
            for out, err in stream:
                output = (output + (err or b""))[-_STDERR_TAIL:]
                if out:
                    _require_space(file, len(out), container.name)
                    file.write(out)
                    digest.update(out)
                    size += len(out)
                    head = (head + out)[:_MARKER_WINDOW]
                    tail = (tail + out[-_MARKER_WINDOW:])[-_MARKER_WINDOW:]
                if time.monotonic() > deadline:
                    raise ResticError("dump_failed", f"dump of {container.name} timed out after {timeout:g} s", hint)
        code = client.api.exec_inspect(execution["Id"])["ExitCode"]
    detail = error_suffix(output)
    if code != 0:
        cause = f"the dump command of container {container.name} exited with code {code}{detail}"
        raise ResticError("dump_failed", cause, hint)
    if not size:
        cause = f"the dump command of container {container.name} wrote nothing to stdout{detail}"
        raise ResticError("dump_failed", cause, hint)
    if is_truncated(head, tail):
        cause = f"the dump of container {container.name} is truncated, although the command exited with code 0{detail}"
        raise ResticError("dump_failed", cause, hint)
    return {"path": path, "size": size, "sha256": digest.hexdigest(), "command": command}


def error_suffix(output: bytes) -> str:
    """Return ": " plus the last line of a user command's output, or "" if there was no output.

    The line ends up in state.json, the systemd journal and the terminal, so control characters are removed and likely
    passwords (`scheme://user:secret@host`, `password=secret`) are masked.
    """
    lines = output.decode(errors="replace").strip().splitlines()
    if not lines:
        return ""
    text = re.sub(r"(://[^/\s:@]*:)[^/\s]+@", r"\1***@", lines[-1])
    text = re.sub(r"(?i)\b(\w*(?:passw(?:or)?d|pwd|secret|token)\w*\s*[=:]\s*)(\"[^\"]*\"|'[^']*'|\S+)", r"\1***", text)
    return ": " + "".join(char if char.isprintable() else " " for char in text)[:300]


def _require_space(file: IO[bytes], size: int, name: str) -> None:
    free = os.fstatvfs(file.fileno())
    if free.f_bavail * free.f_frsize < size + _RESERVE:
        raise _no_space(file.name, name)


def _no_space(path: str, name: str) -> ResticError:
    folder = os.path.dirname(path)
    cause = f"not enough space in {folder} for the dump of container {name} ({_RESERVE >> 20} MiB must stay free)"
    return ResticError("no_space", cause, f"see `df -h {folder}`")
