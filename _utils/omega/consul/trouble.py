"""Finds out why a Consul agent does not answer: how its container ended, and the last error in its log."""

from __future__ import annotations

from typing import TYPE_CHECKING

from omega.docker import containers
from omega.docker import engine as docker_engine

if TYPE_CHECKING:
    from docker import DockerClient

    from omega.consul.client import ConsulError

# Marks of an error in the log, the most important first: after a panic come the stacks of all goroutines.
MARKS = ("panic: ", "fatal error: ", "[ERROR]")
LINES, WIDTH = 200, 300  # of the log: lines looked at, characters shown


def last_error(name: str, engine: DockerClient | None = None) -> str:
    """Return in one line what is wrong with the agent's container, "" if it runs and its log has no error.

    :param name: the container's name
    :param engine: without one the node's own engine is asked
    """
    try:
        found = containers.container(engine or docker_engine.connect(), name)
        if found is None:
            return f"there is no container {name}"
        with docker_engine.asking(f"container {name}: the engine does not give its log"):
            lines = found.logs(tail=LINES).decode(errors="replace").splitlines()
    except docker_engine.EngineError as error:
        return str(error)
    again, state = found.attrs.get("RestartCount"), found.attrs["State"]
    ended = found.status != "running"
    # A container that ends again and again also runs for a moment after each start.
    text = worst(lines, ended or bool(again))
    how = f"{name} is {found.status}, exit code {state.get('ExitCode')}" if ended else name
    if again and not ended:
        how = f"{name} has restarted {again} times"
    return f"{how}; the last error in its log: {text}" if text else how if ended else ""


def worst(lines: list[str], ended: bool) -> str:
    """Return the last line with the most important of MARKS; without any, the last line if the program ended, else "".

    :param lines: of the log, the oldest first
    :param ended: whether the program ended
    """
    lines = [" ".join(line.split()) for line in lines if line.strip()]
    marked = (line for mark in MARKS for line in reversed(lines) if mark in line)
    return next(marked, lines[-1] if ended and lines else "")[:WIDTH]


def explained(error: ConsulError, name: str) -> str:
    """Return a ConsulError as text, with what the agent's container says if the agent did not answer."""
    said = last_error(name) if error.transient else ""
    return f"{error}; {said}" if said else str(error)
