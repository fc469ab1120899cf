"""Facts about the Docker Engine, read over its socket so that the docker command is not needed."""

from __future__ import annotations

import json
from typing import Any

from omega.core import dockerd, engine_fit, layout
from rpiomega.node import api
from rpiomega.node.board import Board

INFO_KEYS = (
    *engine_fit.INFO,
    "Driver",
    "CgroupVersion",
    "CgroupDriver",
    "MemoryLimit",
    "Warnings",
    "DockerRootDir",
    "DriverStatus",
)


def read(board: Board, args: dict[str, Any]) -> dict[str, Any]:
    """Return ``installed``, ``daemon`` (daemon.json), ``info`` and ``swarm``; ``message`` if the engine fails."""
    found: dict[str, Any] = {"installed": board.has("dockerd"), "daemon": _daemon(board), "info": {}, "swarm": {}}
    if not board.exists(api.DOCKER):
        return found
    info, problem = api.docker_info(board)
    if info is None:
        found["message"] = problem
        return found
    found["info"] = {key: info.get(key) for key in INFO_KEYS}
    swarm = info.get("Swarm") or {}
    found["swarm"] = {
        "state": dockerd.swarm_state(swarm),
        "address": swarm.get("NodeAddr", ""),
        "error": swarm.get("Error", ""),
        "manager": bool(swarm.get("ControlAvailable")),
        "cluster": (swarm.get("Cluster") or {}).get("ID", ""),
    }
    return found


def _daemon(board: Board) -> dict[str, Any]:
    """Return daemon.json, or ``{"error": ...}`` if it is not JSON: then Docker does not start."""
    text = board.read(layout.DOCKER_CONFIG)
    try:
        found = json.loads(text) if text and text.strip() else {}
    except ValueError as error:
        return {"error": str(error)}
    return found if isinstance(found, dict) else {"error": "not an object"}
