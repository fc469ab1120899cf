"""Finds the state of the swarm or of Consul that only `rpiomega rebuild` repairs."""

from __future__ import annotations

from typing import Any

from omega.agent import api
from omega.agent.board import Board
from omega.cluster import damage
from omega.system import consul_agent, layout, local_api

LOG_LINES = "400"  # a panic is followed by the stacks of all goroutines


def find(board: Board, info: dict[str, Any] | None, consul_error: str) -> dict[str, str]:
    """Return {"Swarm" or "Consul": its message} for each that rejects its own files.

    :param info: the engine's /info; None if it does not respond
    :param consul_error: of a request to the agent
    """
    found = {}
    if info:
        found["Swarm"] = damage.of_swarm((info.get("Swarm") or {}).get("Error") or "")
    elif board.has("docker") and board.has("journalctl"):
        command = ["journalctl", "--boot", "--unit=docker.service", "--output=cat", "--lines", LOG_LINES]
        last_start = board.shell.run(command).output.rpartition('msg="Starting up"')[2]
        found["Swarm"] = damage.of_swarm(last_start)
    if _has_lost_consul_data(board):
        found["Consul"] = "its Raft log is gone"
    elif info and consul_error:
        found["Consul"] = _of_consul(board, info.get("DockerRootDir", ""))
    return {component: message for component, message in found.items() if message}


def _has_lost_consul_data(board: Board) -> bool:
    """Return whether this master has created a cluster, and its server knows of none. It never creates a second one."""
    if not board.exists(layout.CONSUL_MARKER):
        return False
    try:
        response = local_api.request(board.path(consul_agent.SOCKET), "GET", "/v1/status/peers?stale", api.TIMEOUT)
    except ConnectionError:
        return False
    return response.status == 200 and not response.data


def _of_consul(board: Board, data_root: str) -> str:
    has_data = board.exists(f"{data_root}/volumes/{consul_agent.VOLUME}")
    if not has_data and board.exists(layout.KEPT_STATE):
        return "a rebuild has set it aside, and has not finished"
    if not board.has("docker"):
        return ""
    command = ["docker", "logs", "--since=5m", "--tail", LOG_LINES, consul_agent.CONTAINER]
    return damage.of_consul(board.shell.run(command).output)
