"""A minimal Docker Engine API client that uses only the standard library."""

from __future__ import annotations

import http.client
import json
import socket
from collections.abc import Iterable, Mapping
from typing import Any

from omega.core import rfc3339

SOCKET = "/run/docker.sock"
SECONDS = 4.0
# A manager looks up an unknown volume in the swarm. With a leader older than Docker 23, the error contains this text.
NO_VOLUME = "ListVolumes"
SERVICE_NAME = "com.docker.swarm.service.name"  # the engine's label of a service's container
STACK_NAME = "com.docker.stack.namespace"  # the label of everything that `docker stack deploy` creates
ONE_SHOT = 5.0  # seconds; a task that exits with code 0 sooner is considered a one-shot task


class Connection(http.client.HTTPConnection):
    """An HTTP connection to the engine's Unix socket at `path`."""

    def __init__(self, path: str = SOCKET, timeout: float = SECONDS):
        super().__init__("docker", timeout=timeout)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def swarm_state(swarm: dict[str, Any]) -> str:
    """
    Return a node's swarm state: inactive, pending, active, error or locked.

    After a brief loss of quorum the engine restarts its swarm node. It then reports "error" without a message until the
    engine restarts, although the node works (moby daemon/cluster/noderunner.go, `State`). That case counts as "active".

    :param swarm: `Swarm` of the engine's /info
    """
    state = swarm.get("LocalNodeState") or "inactive"
    # While the swarm node is down there is no NodeID.
    is_running = state == "error" and not swarm.get("Error") and swarm.get("NodeID")
    return "active" if is_running else state


def replicas(spec: Mapping[str, Any]) -> int:
    """Return the number of replicas in a service spec; 1 if it is not set."""
    count = ((spec.get("Mode") or {}).get("Replicated") or {}).get("Replicas")
    return 1 if count is None else int(count)


def lifetime(task: Mapping[str, Any]) -> float:
    """Return the seconds between a task's creation and its last state change."""
    return rfc3339.seconds(task["Status"]["Timestamp"]) - rfc3339.seconds(task["CreatedAt"])


def ends_at_once(service: Mapping[str, Any], tasks: Iterable[Mapping[str, Any]]) -> bool:
    """
    Return whether a service's update was paused because its task exited with code 0 right after starting.

    Swarm names that task in the update's message (swarmkit, orchestrator/update/updater.go). Unlike `lifetime`, this
    does not depend on how long a slow node takes to pull the image and start the container.
    """
    message = (service.get("UpdateStatus") or {}).get("Message") or ""
    return "paused" in message and any(
        task["Status"]["State"] == "complete" and task["ID"] in message for task in tasks
    )


def ask(method: str, path: str, timeout: float = SECONDS, engine: str = SOCKET, body: Any = None) -> tuple[int, Any]:
    """
    Send a request, and return (HTTP status, decoded body). The body is None if it is not JSON.

    :param timeout: seconds
    :param body: sent as JSON
    :raises OSError, http.client.HTTPException: the engine does not answer
    """
    connection = Connection(engine, timeout)
    try:
        headers = {} if body is None else {"Content-Type": "application/json"}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        text = response.read().decode(errors="replace")
    finally:
        connection.close()
    try:
        return response.status, json.loads(text) if text.strip() else None
    except ValueError:
        return response.status, None
