"""Connect to this node's Docker Engine, and translate its errors."""

from __future__ import annotations

import contextlib
import http.client
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from omega.system import local_api
from omega.system.errors import Failure
from omega.system.polling import until_clear

if TYPE_CHECKING:
    from docker import APIClient, DockerClient

SOCKET = "unix:///var/run/docker.sock"


class EngineError(Failure):
    """The engine rejected a request or did not respond."""


class AbsentError(EngineError):
    """No engine is running, so a restart cannot disturb any container."""


class SdkError(EngineError):
    """The Docker SDK is not installed, so the engine's state is unknown."""


def connect(base_url: str = SOCKET, timeout: float = 60) -> DockerClient:
    """
    Return a Docker SDK client.

    :param base_url: the engine's socket; without it SDK 7.2 would use the CLI's current context
    :param timeout: seconds per request
    :raises SdkError: the SDK is missing
    :raises EngineError: the engine is unreachable
    """
    try:
        import docker
    except ImportError as error:
        raise SdkError(
            "the Python package `docker` is missing from Salt's environment: run `rpiomega bootstrap` for this node"
        ) from error
    try:
        oldest = docker.constants.MINIMUM_DOCKER_API_VERSION
        client = docker.DockerClient(base_url=base_url, version=oldest, timeout=timeout)
        _negotiate_version(client.api)
    except (docker.errors.DockerException, OSError) as error:
        raise EngineError(f"no Docker Engine answers at {base_url}: see `journalctl -u docker` ({error})") from error
    return client


def _negotiate_version(api: APIClient) -> None:
    """
    Use the engine's newest API version, taken from the response to a ping.

    The SDK would request /version, which is slow: the engine runs runc and docker-init for it.
    """
    answer = api._get(f"{api.base_url}/_ping")
    api._raise_for_status(answer)
    api._version = answer.headers.get("Api-Version") or api._retrieve_server_version()


def info(base_url: str = SOCKET, timeout: float = 60) -> dict[str, Any]:
    """
    Return the engine's decoded /info (docs.docker.com/reference/api/engine).

    This does not use the Docker SDK, which is missing while salt-ssh installs the engine.

    :param base_url: the engine's Unix socket
    :param timeout: seconds for each of the two requests
    :raises AbsentError: the engine is unreachable
    :raises EngineError: the engine responds to a ping, but not to this request
    """
    try:
        local_api.request(base_url, "GET", "/_ping", timeout)
    except ConnectionError as error:
        raise AbsentError(f"no Docker Engine answers at {base_url}: see `journalctl -u docker` ({error})") from error
    try:
        response = local_api.request(base_url, "GET", "/info", timeout)
        message = "" if response.status == http.client.OK and response.data else response.message
    except ConnectionError as error:
        message = str(error)
    if message:
        raise EngineError(
            f"the Docker Engine at {base_url} does not answer /info: {message}; see `journalctl -u docker`"
        )
    return response.data


@contextlib.contextmanager
def api_errors(subject: str, hint: str = "see `journalctl -u docker`") -> Iterator[None]:
    """
    Context manager that translates the SDK's errors to EngineError.

    :param subject: the start of the error message, such as ``NAME cannot be pulled``
    :param hint: the next step for the user
    :raises EngineError: the engine rejected a request, is unreachable, or dropped the connection
    """
    import docker
    import urllib3

    broken = (http.client.HTTPException, urllib3.exceptions.HTTPError, docker.errors.StreamParseError)
    try:
        yield
    except (docker.errors.DockerException, OSError, *broken) as error:
        message = " ".join(str(getattr(error, "explanation", None) or error).split())
        raise EngineError(message, hint, subject) from error


def wait(probe: Callable[[], str | None], timeout: float) -> str | None:
    """Poll until `probe` returns None, retrying on EngineError. After `timeout` seconds return the last problem."""
    return until_clear(probe, timeout, EngineError, 0.25)
