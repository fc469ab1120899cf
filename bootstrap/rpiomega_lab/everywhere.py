"""The stack examples/everywhere in a lab: one task on each node, which answers HTTP with the node's name."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

from omega.system.polling import NotYet, until
from rpiomega_lab import engine
from rpiomega_lab.cloud import instances
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

STACK = "everywhere"
SERVICE = f"{STACK}_web"
COMPOSE_FILE = Path(__file__).resolve().parents[2] / "examples" / STACK / "compose.yml"
# Runs in a task, and prints the response of each task that is reachable.
_REQUESTS = """
import contextlib, socket, urllib.request
for address in socket.gethostbyname_ex("web")[2]:
    with contextlib.suppress(OSError):
        print(urllib.request.urlopen(f"http://{address}:8000/", timeout=5).read().decode())
"""


def task(lab: Lab, node: str) -> str:
    """Return the ID of the task's container in the Docker Engine of a home or remote node.

    :raises LabError: if the node runs no task of the service
    """
    command = f"docker ps -q --filter label=com.docker.swarm.service.name={SERVICE}"
    containers = engine.run(instances.find(engine.connect(), lab, node), command).split()
    if not containers:
        raise LabError(f"{node}: {SERVICE} has no running task")
    return containers[0]


def responders(lab: Lab, node: str) -> set[str]:
    """Send one request from the task on `node` to each task, and return the names of the nodes that responded.

    :raises LabError: if the node runs no task of the service, or cannot resolve its name
    """
    command = ["docker", "exec", task(lab, node), "python", "-c", _REQUESTS]
    return set(engine.run(instances.find(engine.connect(), lab, node), command).split())


def check(lab: Lab, node: str, expected: Collection[str], timeout: float = 120) -> None:
    """Wait until exactly the nodes `expected` respond to the task on `node`.

    :param timeout: seconds, scaled by `Lab.timeout`
    :raises LabError: with the nodes that responded last
    """

    def complete() -> bool:
        names = responders(lab, node)
        if names != set(expected):
            raise NotYet(f"responses from {', '.join(sorted(names)) or 'no node'}")
        return True

    description = f"{node}: responses of {SERVICE} from {', '.join(sorted(expected))}"
    until(complete, lab.timeout(timeout), description, LabError, pause=2, failure=lambda error: LabError(error.message))
