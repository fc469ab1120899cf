"""Stops the services and pauses the containers that write to the volumes of a group while these are read."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.backup import quiesce
from omega.backup.plan import Group
from omega.backup.stopping import ask
from omega.consul.client import Client, ConsulError

if TYPE_CHECKING:
    from docker import DockerClient

SERVICE_ID = "com.docker.swarm.service.id"  # the label that a task's container has


@dataclass
class Rest:
    """What was paused and stopped; complete after the block of `at_rest`."""

    containers: list[str] = field(default_factory=list)  # paused
    services: list[str] = field(default_factory=list)  # stopped
    paused_seconds: float = 0.0
    stopped_seconds: float = 0.0
    problem: str = ""  # why the data was not at rest as it should be, "" if it was

    def report(self) -> dict[str, Any]:
        """Return the entries for the run's report."""
        stopped = {"stopped": self.services, "stopped_seconds": self.stopped_seconds} if self.services else {}
        return {"paused_seconds": self.paused_seconds, **stopped}


@contextlib.contextmanager
def at_rest(
    client: DockerClient,
    group: Group,
    journal: str,
    run: str,
    node: str,
    consul: Callable[[], Client] | None,
    seconds: float,
) -> Iterator[Rest]:
    """Stop or pause everything that writes to the volumes of a group while the block runs; yield a Rest.

    If the mode is `stop` and the services cannot be stopped, their containers on this node are paused instead, and
    `problem` has the cause: a backup with a fault is better than none.

    :param journal: path of the journal of paused containers
    :param run: the ID of this run
    :param node: this node's name
    :param consul: returns a client of Consul; None: this call has no access to Consul
    :param seconds: timeout for the block
    :raises omega.docker.engine.EngineError: as `omega.backup.quiesce.paused`
    """
    rest, stopped, problems = Rest(), ask.Rest(), []
    volumes = [volume.name for volume in group.volumes]
    with contextlib.ExitStack() as stack:
        if group.mode == "stop":
            services = sorted({item.labels[SERVICE_ID] for item in group.containers if SERVICE_ID in item.labels})
            try:
                if consul is None:
                    raise ask.StopError("this call cannot ask Consul", "run `salt-call backup.run`")
                stopped = stack.enter_context(ask.stopped(consul(), node, volumes, services, seconds))
                rest.services = stopped.names
            except (ask.StopError, ConsulError) as error:
                problems.append(f"saved with its containers paused, because its services were not stopped: {error}")
        since = time.time()
        with quiesce.paused(client, group.containers, journal, run, volumes) as paused:
            rest.containers = paused.names
            yield rest
        if group.mode == "stop" and not problems:
            problems.append(quiesce.started(client, volumes, since))
    rest.paused_seconds, rest.stopped_seconds = paused.seconds, stopped.seconds
    rest.problem = "; ".join(filter(None, [*problems, paused.problem, stopped.problem]))
