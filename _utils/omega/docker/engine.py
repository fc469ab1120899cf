"""Connect to this node's Docker Engine, and raise its errors with the next step."""

from __future__ import annotations

import contextlib
import http.client
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from omega.core import dockerd
from omega.core.errors import Failure
from omega.core.polling import until_clear

if TYPE_CHECKING:
    from docker import APIClient, DockerClient

SOCKET = "unix:///var/run/docker.sock"


class EngineError(Failure):
    """The engine refused or did not answer; the text says what to do next."""


class AbsentError(EngineError):
    """No engine answers, so nothing runs that a restart could disturb."""


class SdkError(EngineError):
    """The Docker SDK is not installed, so the engine's state is unknown."""


def connect(base_url: str = SOCKET, timeout: float = 60) -> DockerClient:
    """Return a Docker SDK client.

    :param base_url: the engine's socket; without one SDK 7.2 would use the docker command's context
    :param timeout: seconds one request may take
    :raises SdkError: the SDK is missing
    :raises EngineError: no engine answers
    """
    try:
        import docker
    except ImportError as error:
        raise SdkError(
            "the Python package `docker` is missing beside Salt: run `rpiomega bootstrap` for this node"
        ) from error
    try:
        oldest = docker.constants.MINIMUM_DOCKER_API_VERSION
        client = docker.DockerClient(base_url=base_url, version=oldest, timeout=timeout)
        _speak(client.api)
    except (docker.errors.DockerException, OSError) as error:
        raise EngineError(f"no Docker Engine answers at {base_url}: see `journalctl -u docker` ({error})") from error
    return client


def _speak(api: APIClient) -> None:
    """
    Use the engine's newest API version, which it names with its answer to a ping. The SDK would ask /version, for
    which the engine starts other programs (runc, docker-init).
    """
    answer = api._get(f"{api.base_url}/_ping")
    api._raise_for_status(answer)
    api._version = answer.headers.get("Api-Version") or api._retrieve_server_version()


def info(base_url: str = SOCKET, timeout: float = 60) -> dict[str, Any]:
    """Return the engine's decoded /info (docs.docker.com/reference/api/engine).

    It works without the Docker SDK, which a board does not have while salt-ssh installs its engine.

    :param base_url: the engine's Unix socket
    :param timeout: seconds for each of the two requests
    :raises AbsentError: no engine answers
    :raises EngineError: the engine answers a ping, but not this request
    """
    path = base_url.partition("://")[2]
    try:
        dockerd.ask("GET", "/_ping", timeout, path)
    except (OSError, http.client.HTTPException) as error:
        raise AbsentError(f"no Docker Engine answers at {base_url}: see `journalctl -u docker` ({error})") from error
    try:
        status, answer = dockerd.ask("GET", "/info", timeout, path)
        said = "" if status == http.client.OK and answer else (answer or {}).get("message", f"status {status}")
    except (OSError, http.client.HTTPException) as error:
        said = str(error) or type(error).__name__
    if said:
        raise EngineError(f"the Docker Engine at {base_url} does not answer /info: {said}; see `journalctl -u docker`")
    return answer


@contextlib.contextmanager
def asking(what: str, hint: str = "see `journalctl -u docker`") -> Iterator[None]:
    """Context manager: raise the SDK's errors in the block as EngineError.

    :param what: the beginning of the error's text, such as ``NAME cannot be pulled``
    :param hint: its end: the next step
    :raises EngineError: the engine refused, does not answer, or its answer broke off
    """
    import docker
    import urllib3

    broken = (http.client.HTTPException, urllib3.exceptions.HTTPError, docker.errors.StreamParseError)
    try:
        yield
    except (docker.errors.DockerException, OSError, *broken) as error:
        said = " ".join(str(getattr(error, "explanation", None) or error).split())
        raise EngineError(said, hint, what) from error


def wait(look: Callable[[], str | None], timeout: float) -> str | None:
    """Call `look` until it returns None; return None, or after `timeout` seconds the problem it returned last.

    An engine that does not answer yet is waited for, too.
    """
    return until_clear(look, timeout, EngineError, 0.25)
