"""The order in which nodes stop: workers, managers, the swarm's leader, the Salt master. A wave runs in parallel."""

from __future__ import annotations

import threading
from collections.abc import Callable

from rpiomega.errors import NodeError, Stopped
from rpiomega.node.steps.cluster import ClusterStatus, ReadClusterStatus
from rpiomega.remote.bulk import Row
from rpiomega.remote.node import Node
from rpiomega.remote.report import count
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Pool, Remote
from rpiomega.site import Site


def order(site: Site, names: list[str], leader: str = "") -> list[list[str]]:
    """Group `names` into non-empty waves. `leader`: the name of the swarm's leader; "" if unknown."""
    managers = {node.name for node in site.managers}

    def rank(name: str) -> int:
        if name == site.master.name:
            return 3
        if name == leader:
            return 2
        return 1 if name in managers else 0

    waves = [[name for name in names if rank(name) == number] for number in range(4)]
    return [wave for wave in waves if wave]


class ClusterFacts:
    """The connections to the nodes, and each node's status or error before any change."""

    def __init__(self) -> None:
        self.remotes: dict[str, Remote] = {}
        self.facts: dict[str, ClusterStatus] = {}
        self.errors: dict[str, NodeError] = {}

    @property
    def leader(self) -> str:
        """The name of the swarm's leader; "" if no node reports one."""
        names = {fact.swarm.node_id: name for name, fact in self.facts.items() if fact.swarm.node_id}
        nodes = [node for fact in self.facts.values() for node in fact.nodes]
        return next((names.get(node.id, "") for node in nodes if node.leader), "")


def gather_facts(session: Session) -> ClusterFacts:
    """Query all nodes at once for their view of the cluster. Raise Stopped if interrupted."""
    cluster = ClusterFacts()
    session.warn(f"querying {count(len(session.site.nodes), 'node')}...")

    def query(row: Row) -> None:
        remote = session.node(row.name, row).remote
        cluster.remotes[row.name] = remote
        cluster.facts[row.name] = Node(remote, row.event).step(ReadClusterStatus(), dry_run=True)

    cluster.errors = session.run(session.site.nodes, query, quiet=True, all_at_once=True).errors
    return cluster


class WaveBarrier:
    """Holds back the nodes of a wave until all earlier waves have ended, successfully or not."""

    def __init__(self, waves: list[list[str]], pool: Pool):
        self._waves, self._pool = waves, pool
        self._done = {name: threading.Event() for wave in waves for name in wave}

    def run(self, row: Row, work: Callable[[Row], None]) -> None:
        """Wait for the earlier waves, then call `work(row)`. Raise Stopped if the user interrupts."""
        try:
            for wave in self._waves[: self._wave_of(row.name)]:
                for name in wave:
                    if not self._done[name].is_set():
                        row.start(f"waiting for {name}")
                    while not self._done[name].wait(0.2):
                        if self._pool.stop.is_set():
                            raise Stopped
            if self._pool.stop.is_set():
                raise Stopped
            work(row)
        finally:
            self._done[row.name].set()

    def _wave_of(self, name: str) -> int:
        return next(number for number, wave in enumerate(self._waves) if name in wave)
