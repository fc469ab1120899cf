"""GET requests to the two services of a node: the Docker Engine over its socket, Consul over loopback."""

from __future__ import annotations

import http.client
import json
from typing import Any

from omega.core import consul_agent, dockerd
from rpiomega.node.board import Board

DOCKER = dockerd.SOCKET
CONSUL_PORT = 8500
SECONDS = dockerd.SECONDS
ELECTION = 25.0  # seconds: managers elect 10 to 20 s after the last heartbeat (ElectionTick of `docker info`)


def docker(board: Board, path: str, seconds: float = SECONDS) -> tuple[Any, str]:
    """Ask the engine; return (decoded answer, "") or (None, the reason why there is none)."""
    if not board.exists(DOCKER):
        return None, "the Docker Engine is not running"
    return _get(dockerd.Connection(board.path(DOCKER), seconds), path, {})


def docker_info(board: Board) -> tuple[Any, str]:
    """Return `docker` of ``/info``; wait up to ELECTION seconds for an engine that answers other requests.

    A manager asks the swarm's leader for a part of it. After the leader's power cut it is silent until the election.
    """
    version, error = docker(board, "/version")
    return docker(board, "/info", ELECTION) if version else (None, error)


def consul(board: Board, path: str) -> tuple[Any, str]:
    """Ask the node's Consul agent with the node's own token; return the same as `docker`."""
    token = consul_agent.own_token(board.path(consul_agent.CONFIG))
    if not token:
        return None, "Consul is not configured"
    return _get(http.client.HTTPConnection("127.0.0.1", CONSUL_PORT, timeout=SECONDS), path, {"X-Consul-Token": token})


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
        return None, f"no JSON in the answer: {text[:80]}"


def _message(text: str) -> str:
    try:
        return json.loads(text)["message"]
    except (ValueError, KeyError, TypeError):
        return text.strip()[:200]
