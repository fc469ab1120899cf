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

from omega.system.errors import Failure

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
IDLE_TIMEOUT = 600.0  # seconds
PROXY_VARIABLES = ("http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
PIP_VARIABLES = ("PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "PIP_TRUSTED_HOST")


class LabError(Failure):
    """A lab operation failed."""


def connect(timeout: int = 180) -> docker.DockerClient:
    """Return a Docker client, whose requests may take `timeout` seconds. Raise LabError if no daemon answers."""
    try:
        client = docker.from_env(version="auto", timeout=timeout)
        client.ping()
        return client
    except docker.errors.DockerException as err:
        cause = str(err)
    if "Permission denied" in cause or "PermissionError" in cause:
        raise LabError("no permission to use Docker: run as root, or `sudo usermod -aG docker $USER` and log in again")
    raise LabError(
        f"no Docker daemon is reachable ({_last_cause(cause)}): run `sh bootstrap/workstation.sh lab` as root, "
        "which installs and starts one, or set DOCKER_HOST"
    )


def check_routable(client: docker.DockerClient) -> None:
    """Raise LabError if this machine has no route to the daemon's containers."""
    with translate_errors("cannot query the Docker daemon"):
        info = client.info()
    kind = "rootless Docker" if "name=rootless" in (info.get("SecurityOptions") or []) else info.get("OperatingSystem")
    if kind in ("rootless Docker", "Docker Desktop"):
        hint = "install Docker Engine (docs.docker.com/engine/install), then `docker context use default`"
        raise LabError(f"the lab does not work with {kind}: its containers are not reachable from this machine", hint)


@contextlib.contextmanager
def translate_errors(prefix: str) -> Iterator[None]:
    """Convert Docker SDK exceptions to a LabError whose message starts with `prefix`."""
    try:
        yield
    except docker.errors.APIError as err:
        raise LabError(f"{prefix}: {err.explanation or err}") from err
    except (docker.errors.DockerException, requests.exceptions.RequestException) as err:
        raise LabError(f"{prefix}: {_last_cause(str(err))}") from err


def missing_capabilities() -> list[str]:
    """Return the capabilities that are missing from the daemon's bounding set, so that no container can have them."""
    bounding = _bounding_set(Path("/proc/self/status"))
    with contextlib.suppress(OSError, ValueError):
        pid = int(Path("/run/docker.pid").read_text())
        bounding &= _bounding_set(Path(f"/proc/{pid}/status"))
    return [name for bit, name in enumerate(CAPABILITIES) if not bounding >> bit & 1]


def inherited_environment(*names: str) -> dict[str, str]:
    """Return name -> value of the given environment variables that are set."""
    return {name: os.environ[name] for name in names if os.environ.get(name)}


def request(container: Container, method: str, endpoint: str, timeout: float) -> dict[str, Any]:
    """Send a container request to the Engine API, such as GET ``json`` or POST ``kill``. Return the JSON body, or {}.

    Killing a stopped container is not an error.

    :param timeout: seconds
    :raises LabError: if the request fails
    :raises TimeoutError: if there is no response within `timeout`
    """
    api = container.client.api
    url = f"{api.base_url}/v{api.api_version}/containers/{container.id}/{endpoint}"
    with translate_errors(f"{container.name}: {method} {endpoint}"):
        try:
            response = api.request(method, url, timeout=timeout)
        except requests.exceptions.Timeout:
            raise TimeoutError(f"Docker did not respond to {method} {endpoint} within {timeout:g} s") from None
    if not response.ok and response.status_code != requests.codes.conflict:
        raise LabError(f"{container.name}: {method} {endpoint} failed: {response.text.strip()[:200]}")
    return response.json() if response.content else {}


def run(container: Container, command: list[str] | str, check: bool = True, idle_timeout: float = IDLE_TIMEOUT) -> str:
    """Run a command in a container as root, and return its standard output and error.

    :raises LabError: if the command fails and `check` is true, or prints nothing for `idle_timeout` seconds
    """
    argv = ["sh", "-c", command] if isinstance(command, str) else command
    chunks: list[bytes] = []
    code = execute(container, argv, lambda stream, data: chunks.append(data), idle_timeout)
    text = b"".join(chunks).decode(errors="replace").strip()
    if check and code:
        raise LabError(f"{container.name}: `{' '.join(argv)[:80]}` failed with {code}: {text[-300:]}")
    return text


def execute(
    container: Container, argv: list[str], write: Callable[[int, bytes], object], idle_timeout: float | None = None
) -> int:
    """Run a command in a container as root and return its exit code. `write` receives the stream (1 or 2) and data.

    docker-py's exec_run can lose the first bytes of the output: it reads the socket, and ignores data that was
    buffered with the HTTP headers (docker-py issue 3332). Without a connection upgrade the output is the plain
    response body, in the same frames (Engine API, "Start an exec instance").

    The call returns when all processes have closed the output, including background processes.

    :raises LabError: if the request fails, or there is no output for `idle_timeout` seconds (None: no limit)
    """
    api = container.client.api
    with translate_errors(f"{container.name}: cannot run {argv[0]}"):
        session = api.exec_create(container.id, argv)["Id"]
        url = f"{api.base_url}/v{api.api_version}/exec/{session}/start"
        with api.post(
            url, json={"Detach": False, "Tty": False}, stream=True, timeout=(api.timeout, idle_timeout)
        ) as response:
            if not response.ok:
                raise LabError(f"{container.name}: cannot run {argv[0]}: {response.text.strip()[:200]}")
            try:
                while len(header := response.raw.read(_FRAME.size)) == _FRAME.size:
                    stream, length = _FRAME.unpack(header)
                    write(stream, response.raw.read(length))
            except urllib3.exceptions.ReadTimeoutError:
                raise LabError(f"{container.name}: {argv[0]} printed nothing for {idle_timeout:g} s") from None
        return api.exec_inspect(session)["ExitCode"]


def _bounding_set(status: Path) -> int:
    for line in status.read_text().splitlines():
        if line.startswith("CapBnd:"):
            return int(line.split()[1], 16)
    raise ValueError(f"no CapBnd in {status}")


def _last_cause(text: str) -> str:
    """Return the innermost message of nested exceptions, which print as First('...', Second(2, 'No such file'))."""
    quoted = re.findall(r"'([^']+)'", text)
    return (quoted[-1] if quoted else text)[:160]
