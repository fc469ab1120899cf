"""The Docker Engine's API over its socket, with the standard library alone."""

from __future__ import annotations

import http.client
import json
import socket
from collections.abc import Iterable, Mapping
from typing import Any

from omega.core import rfc3339

SOCKET = "/run/docker.sock"
SECONDS = 4.0
# A manager asks the swarm for a volume that it lacks. If the leader is older than Docker 23, this is in the error.
NO_VOLUME = "ListVolumes"
SERVICE_NAME = "com.docker.swarm.service.name"  # the engine's label of a service's container
STACK_NAME = "com.docker.stack.namespace"  # the label that `docker stack deploy` gives all that it creates
ONE_SHOT = 5.0  # seconds: a task that ends with exit code 0 sooner was meant to


class Connection(http.client.HTTPConnection):
    """A connection to the engine; `path`: of its socket."""

    def __init__(self, path: str = SOCKET, timeout: float = SECONDS):
        super().__init__("docker", timeout=timeout)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def swarm_state(swarm: dict[str, Any]) -> str:
    """Return the state of a node in its swarm: inactive, pending, active, error or locked.

    After a short loss of the quorum an engine restarts its swarm node. From then on it reports "error" without a cause,
    although that node works, until the engine itself restarts (moby: daemon/cluster/noderunner.go, `State`).

    :param swarm: `Swarm` of the engine's /info
    """
    state = swarm.get("LocalNodeState") or "inactive"
    # While the swarm node is down there is no NodeID.
    works = state == "error" and not swarm.get("Error") and swarm.get("NodeID")
    return "active" if works else state


def replicas(spec: Mapping[str, Any]) -> int:
    """Return how many tasks a service is to have by its decoded spec: 1 if that has no number."""
    given = ((spec.get("Mode") or {}).get("Replicated") or {}).get("Replicas")
    return 1 if given is None else int(given)


def lifetime(task: Mapping[str, Any]) -> float:
    """Return the seconds from when the managers created a decoded task until its last change of state."""
    return rfc3339.seconds(task["Status"]["Timestamp"]) - rfc3339.seconds(task["CreatedAt"])


def ends_at_once(service: Mapping[str, Any], tasks: Iterable[Mapping[str, Any]]) -> bool:
    """Return whether an update of a service has shown that its task ends with exit code 0 right after its start.

    Swarm pauses an update then, and names the task (swarmkit, orchestrator/update/updater.go). Unlike `lifetime`, this
    does not count the time that a slow node needs to pull the image and to start the container.
    """
    said = (service.get("UpdateStatus") or {}).get("Message") or ""
    return "paused" in said and any(task["Status"]["State"] == "complete" and task["ID"] in said for task in tasks)


def ask(method: str, path: str, timeout: float = SECONDS, engine: str = SOCKET, body: Any = None) -> tuple[int, Any]:
    """Return (status, decoded answer) of a call; an answer that is no JSON is None.

    :param timeout: seconds
    :param body: is sent as JSON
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
