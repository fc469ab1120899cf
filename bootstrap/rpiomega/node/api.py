"""GET requests to a node's Docker Engine (over its socket) and Consul agent (over loopback)."""

from __future__ import annotations

import http.client
import json
from typing import Any

from omega.core import consul_agent, dockerd
from rpiomega.node.board import Board

DOCKER = dockerd.SOCKET
CONSUL_PORT = 8500
TIMEOUT = dockerd.SECONDS
ELECTION_TIMEOUT = 25.0  # seconds: managers elect 10 to 20 s after the last heartbeat (ElectionTick of `docker info`)


def docker(board: Board, path: str, timeout: float = TIMEOUT) -> tuple[Any, str]:
    """Query the Docker Engine; return (decoded response, "") or (None, error message)."""
    if not board.exists(DOCKER):
        return None, "the Docker Engine is not running"
    return _get(dockerd.Connection(board.path(DOCKER), timeout), path, {})


def docker_info(board: Board) -> tuple[Any, str]:
    """Query ``/info`` like `docker`, but wait up to ELECTION_TIMEOUT seconds if the engine is otherwise responsive.

    A manager gets part of the response from the swarm leader, so after the leader fails it blocks until the election.
    """
    version, error = docker(board, "/version")
    return docker(board, "/info", ELECTION_TIMEOUT) if version else (None, error)


def consul(board: Board, path: str) -> tuple[Any, str]:
    """Query the local Consul agent with the node's token; the result is as for `docker`."""
    token = consul_agent.own_token(board.path(consul_agent.CONFIG))
    if not token:
        return None, "Consul is not configured"
    return _get(http.client.HTTPConnection("127.0.0.1", CONSUL_PORT, timeout=TIMEOUT), path, {"X-Consul-Token": token})


def _get(connection: http.client.HTTPConnection, path: str, headers: dict[str, str]) -> tuple[Any, str]:
    try:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        text = response.read().decode(errors="replace")
    except (OSError, http.client.HTTPException) as error:
        return None, f"no answer: {error}"
    finally:
        connection.close()
    if response.status >= 300:
        return None, f"{response.status}: {_message(text)}"
    try:
        return json.loads(text), ""
    except ValueError:
        return None, f"the response is not JSON: {text[:80]}"


def _message(text: str) -> str:
    try:
        return json.loads(text)["message"]
    except (ValueError, KeyError, TypeError):
        return text.strip()[:200]
