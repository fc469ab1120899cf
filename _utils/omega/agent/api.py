"""GET requests to a node's Docker Engine and Consul agent, over their Unix sockets."""

from __future__ import annotations

from typing import Any

from omega.agent.board import Board
from omega.system import consul_agent, dockerd, local_api

DOCKER = dockerd.SOCKET
TIMEOUT = 4.0  # seconds; extended while the node is busy
ELECTION_TIMEOUT = 25.0  # seconds: managers elect 10 to 20 s after the last heartbeat (ElectionTick of `docker info`)


def docker(board: Board, path: str, timeout: float = TIMEOUT) -> tuple[Any, str]:
    """Query the Docker Engine; return (decoded response, "") or (None, error message)."""
    if not board.exists(DOCKER):
        return None, "the Docker Engine is not running"
    return _get(board, "Docker", board.path(DOCKER), path, timeout)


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
    return _get(board, "Consul", board.path(consul_agent.SOCKET), path, TIMEOUT, token)


def busy_daemon(board: Board) -> str:
    """Return "Docker" or "Consul" if a query of this job has timed out because the node is overloaded, else ""."""
    return board.shared.get("busy_daemon", "")


def _get(board: Board, daemon: str, address: str, path: str, timeout: float, token: str = "") -> tuple[Any, str]:
    try:
        response = local_api.request(address, "GET", path, timeout, token=token)
    except ConnectionError as error:
        if isinstance(error, local_api.NodeBusy):
            board.shared["busy_daemon"] = daemon
        return None, f"no answer: {error}"
    if response.status >= 300:
        return None, f"{response.status}: {response.message}"
    if response.data is None:
        return None, f"the response is not JSON: {response.text[:80]}"
    return response.data, ""
