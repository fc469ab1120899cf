"""Quiesces a backup group: stops the services or pauses the containers that write to its volumes."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.backup import quiesce
from omega.backup.groups import BackupGroup
from omega.backup.stopping import requester
from omega.consul.client import Client, ConsulError

if TYPE_CHECKING:
    from docker import DockerClient

SERVICE_ID = "com.docker.swarm.service.id"  # label that Docker sets on a task's container


@dataclass
class QuiesceResult:
    """The containers that were paused and the services that were stopped. Complete after `quiesced` exits."""

    containers: list[str] = field(default_factory=list)  # paused
    services: list[str] = field(default_factory=list)  # stopped
    paused_seconds: float = 0.0
    stopped_seconds: float = 0.0
    problem: str = ""  # why the data may be inconsistent; "" if it is consistent

    def report(self) -> dict[str, Any]:
        """Return the fields to add to the group's entry in the backup report."""
        stopped = {"stopped": self.services, "stopped_seconds": self.stopped_seconds} if self.services else {}
        return {"paused_seconds": self.paused_seconds, **stopped}


@contextlib.contextmanager
def quiesced(
    client: DockerClient,
    group: BackupGroup,
    journal: str,
    run_id: str,
    node: str,
    consul: Callable[[], Client] | None,
    timeout: float,
) -> Iterator[QuiesceResult]:
    """Stop or pause every writer of the group's volumes for the duration of the block.

    If the mode is `stop` and the services cannot be stopped, their containers on this node are paused instead and
    `problem` reports the cause: a crash-consistent backup is better than none.

    :param journal: path of the pause journal
    :param node: this node's name
    :param consul: factory for a Consul client; None if Consul is not available
    :param timeout: seconds that the services may stay stopped
    :raises omega.docker.engine.EngineError: a container could not be paused or unpaused
    """
    result, stopped, problems = QuiesceResult(), requester.StopResult(), []
    volumes = [volume.name for volume in group.volumes]
    with contextlib.ExitStack() as stack:
        if group.mode == "stop":
            services = sorted(
                {container.labels[SERVICE_ID] for container in group.containers if SERVICE_ID in container.labels}
            )
            try:
                if consul is None:
                    raise requester.StopError("no Consul client is available", "run `salt-call backup.run`")
                stopped = stack.enter_context(requester.services_stopped(consul(), node, volumes, services, timeout))
                result.services = stopped.names
            except (requester.StopError, ConsulError) as error:
                problems.append(f"services could not be stopped, so their containers were paused instead: {error}")
        since = time.time()
        with quiesce.paused(client, group.containers, journal, run_id, volumes) as paused:
            result.containers = paused.names
            yield result
        if group.mode == "stop" and not problems:
            problems.append(quiesce.detect_new_container(client, volumes, since))
    result.paused_seconds, result.stopped_seconds = paused.seconds, stopped.seconds
    result.problem = "; ".join(filter(None, [*problems, paused.problem, stopped.problem]))
