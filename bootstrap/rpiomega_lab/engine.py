"""The Docker Engine of this machine: the connection, capabilities of containers, and commands in containers."""

from __future__ import annotations

import contextlib
import os
import re
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import docker
import docker.errors
import requests.exceptions
import urllib3.exceptions
from docker.models.containers import Container

from omega.core.errors import Failure

LABEL = "rpiomega.lab"
# linux/capability.h, in bit order. The three newest (PERFMON BPF CHECKPOINT_RESTORE) are left out: Docker 20.10 may
# not know them, and SYS_ADMIN includes them.
CAPABILITIES = re.findall(
    r"\w+",
    "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE "
    "NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT "
    "SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE "
    "AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ",
)
# Stream and length: Engine API, "Attach to a container", stream format.
_FRAME = struct.Struct(">BxxxL")
SILENCE = 600.0  # seconds
PROXY_VARIABLES = ("http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
PIP_VARIABLES = ("PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "PIP_TRUSTED_HOST")


class LabError(Failure):
    """What went wrong and what to do about it, in one line."""


def connect() -> docker.DockerClient:
    """Return a client of the Docker daemon.

    Raises LabError if none answers.
    """
    try:
        client = docker.from_env(version="auto", timeout=180)
        client.ping()
        return client
    except docker.errors.DockerException as err:
        cause = str(err)
    if "Permission denied" in cause or "PermissionError" in cause:
        raise LabError("Docker refuses this user: run as root, or `sudo usermod -aG docker $USER` and log in again")
    raise LabError(
        f"no Docker daemon answers ({_last_cause(cause)}): run `sh bootstrap/workstation.sh lab` as root, "
        "which installs and starts one, or set DOCKER_HOST"
    )


def refuse_distant(client: docker.DockerClient) -> None:
    """Raise LabError if this machine does not reach the addresses of the daemon's containers."""
    with explained("cannot ask the Docker daemon what it is"):
        info = client.info()
    kind = "rootless Docker" if "name=rootless" in (info.get("SecurityOptions") or []) else info.get("OperatingSystem")
    if kind in ("rootless Docker", "Docker Desktop"):
        hint = "install Docker Engine (docs.docker.com/engine/install), then `docker context use default`"
        raise LabError(f"this machine cannot reach the containers of {kind}, and the lab has to", hint)


@contextlib.contextmanager
def explained(doing: str) -> Iterator[None]:
    """Turn the engine's exceptions into a LabError that says what was being done."""
    try:
        yield
    except docker.errors.APIError as err:
        raise LabError(f"{doing}: {err.explanation or err}") from err
    except (docker.errors.DockerException, requests.exceptions.RequestException) as err:
        raise LabError(f"{doing}: {_last_cause(str(err))}") from err


def missing_capabilities() -> list[str]:
    """Return the capabilities that no container of this machine can have: the daemon's bounding set lacks them."""
    bounding = _bounding_set(Path("/proc/self/status"))
    with contextlib.suppress(OSError, ValueError):
        pid = int(Path("/run/docker.pid").read_text())
        bounding &= _bounding_set(Path(f"/proc/{pid}/status"))
    return [name for bit, name in enumerate(CAPABILITIES) if not bounding >> bit & 1]


def settings_to_pass_on(*names: str) -> dict[str, str]:
    """Return those of the named environment variables that are set, name -> value."""
    return {name: os.environ[name] for name in names if os.environ.get(name)}


def ask(container: Container, method: str, what: str, timeout: float) -> dict[str, Any]:
    """Ask the engine about one container, such as GET ``json`` or POST ``kill``; return its answer, {} if it is empty.

    Killing a container that is off is no error.

    Raises LabError if the engine refuses, TimeoutError if it has not answered after `timeout` seconds.
    """
    api = container.client.api
    url = f"{api.base_url}/v{api.api_version}/containers/{container.id}/{what}"
    with explained(f"{container.name}: {method} {what}"):
        try:
            answer = api.request(method, url, timeout=timeout)
        except requests.exceptions.Timeout:
            raise TimeoutError(f"the engine has not answered {method} {what} in {timeout:g} s") from None
    if not answer.ok and answer.status_code != requests.codes.conflict:
        raise LabError(f"{container.name}: the engine refuses {method} {what}: {answer.text.strip()[:200]}")
    return answer.json() if answer.content else {}


def run(container: Container, command: list[str] | str, check: bool = True, silence: float = SILENCE) -> str:
    """Run a command in a container as root, return what it printed.

    Raises LabError if it fails and `check` is true, or if nothing comes from it for `silence` seconds.
    """
    argv = ["sh", "-c", command] if isinstance(command, str) else command
    pieces: list[bytes] = []
    code = execute(container, argv, lambda stream, data: pieces.append(data), silence)
    text = b"".join(pieces).decode(errors="replace").strip()
    if check and code:
        raise LabError(f"{container.name}: `{' '.join(argv)[:80]}` failed with {code}: {text[-300:]}")
    return text


def execute(
    container: Container, argv: list[str], write: Callable[[int, bytes], object], silence: float | None = None
) -> int:
    """Run a command in a container as root and return its code; `write` gets its output: stream (1 or 2) and bytes.

    docker-py's exec_run can lose the first bytes of the output: it reads the socket, and ignores the buffer with what
    came together with the HTTP headers (docker-py issue 3332). Without an upgrade of the connection the output is the
    plain body of the answer, in the same frames (Engine API, "Start an exec instance").

    It returns when all processes have closed the output, also those that the command has left in the background.

    Raises LabError if the engine refuses, or if nothing comes for `silence` seconds (None: for ever).
    """
    api = container.client.api
    with explained(f"{container.name}: cannot run {argv[0]}"):
        session = api.exec_create(container.id, argv)["Id"]
        url = f"{api.base_url}/v{api.api_version}/exec/{session}/start"
        with api.post(url, json={"Detach": False, "Tty": False}, stream=True, timeout=(api.timeout, silence)) as answer:
            if not answer.ok:
                raise LabError(f"{container.name}: cannot run {argv[0]}: {answer.text.strip()[:200]}")
            try:
                while len(head := answer.raw.read(_FRAME.size)) == _FRAME.size:
                    stream, length = _FRAME.unpack(head)
                    write(stream, answer.raw.read(length))
            except urllib3.exceptions.ReadTimeoutError:
                raise LabError(f"{container.name}: {argv[0]} printed nothing for {silence:g} s") from None
        return api.exec_inspect(session)["ExitCode"]


def _bounding_set(status: Path) -> int:
    for line in status.read_text().splitlines():
        if line.startswith("CapBnd:"):
            return int(line.split()[1], 16)
    raise ValueError(f"no CapBnd in {status}")


def _last_cause(text: str) -> str:
    """The innermost message of nested exceptions, which print as First('...', Second(2, 'No such file'))."""
    quoted = re.findall(r"'([^']+)'", text)
    return (quoted[-1] if quoted else text)[:160]
