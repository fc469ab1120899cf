"""Diagnose an unavailable Consul agent from the status and the log of its container."""

from __future__ import annotations

from typing import TYPE_CHECKING

from omega.board.docker import containers
from omega.board.docker import engine as docker_engine
from omega.cluster import damage

if TYPE_CHECKING:
    from docker import DockerClient

    from omega.cluster.consul.client import ConsulError

# By priority. The last line is of no use after a panic, which is followed by the stacks of all goroutines.
ERROR_MARKERS = ("panic: ", "fatal error: ", "[ERROR]")
LOG_TAIL = 200  # lines
MAX_LINE_LENGTH = 300


def last_error(name: str, engine: DockerClient | None = None) -> str:
    """
    Describe the problem of the agent's container in one line; "" if it is running and has logged no error.

    :param name: name of the container
    :param engine: default: the local engine
    """
    try:
        container = containers.container(engine or docker_engine.connect(), name)
        if container is None:
            return f"there is no container {name}"
        with docker_engine.api_errors(f"cannot read the log of container {name}"):
            lines = container.logs(tail=LOG_TAIL).decode(errors="replace").splitlines()
    except docker_engine.EngineError as error:
        return str(error)
    restarts = container.attrs.get("RestartCount")
    exited = container.status != "running"
    # A container in a restart loop is briefly "running" after each start.
    error_line = most_relevant_line(lines, exited or bool(restarts))
    if exited:
        status = f"{name} is {container.status}, exit code {container.attrs['State'].get('ExitCode')}"
    elif restarts:
        status = f"{name} has restarted {restarts} times"
    else:
        status = name
    if error_line:
        return f"{status}; the last error in its log: {error_line}"
    return status if exited else ""


def most_relevant_line(lines: list[str], exited: bool) -> str:
    """
    Return the last log line with the highest-priority error marker.

    :param lines: the log, oldest first
    :param exited: whether the agent exited; its last line is then returned if no line has a marker
    """
    lines = [" ".join(line.split()) for line in lines if line.strip()]
    marked = (line for marker in ERROR_MARKERS for line in reversed(lines) if marker in line)
    return next(marked, lines[-1] if exited and lines else "")[:MAX_LINE_LENGTH]


def damaged_state(name: str) -> str:
    """Return a message with a hint if the agent in the container `name` keeps exiting for its Raft data; else ""."""
    try:
        container = containers.container(docker_engine.connect(), name)
        if container is None or container.status != "restarting":
            return ""
        with docker_engine.api_errors(f"cannot read the log of container {name}"):
            cause = damage.of_consul(container.logs(tail=LOG_TAIL).decode(errors="replace"))
    except docker_engine.EngineError:
        return ""
    return f"Consul cannot use its state: {cause}; run `{damage.HINT}`" if cause else ""


def explain(error: ConsulError, name: str) -> str:
    """Return the message of `error`, followed by the `last_error` of the container `name` if it is transient."""
    detail = (damaged_state(name) or last_error(name)) if error.transient else ""
    return f"{error}; {detail}" if detail else str(error)
