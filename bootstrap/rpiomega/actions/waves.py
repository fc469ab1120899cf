"""The order in which nodes stop: workers, managers, the swarm's leader, the Salt master. Each wave at once."""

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
    """Return `names` in waves, none of them empty.

    :param leader: the node that leads the swarm, empty if nobody knows
    """
    managers = {node.name for node in site.managers}

    def rank(name: str) -> int:
        return 3 if name == site.master.name else 2 if name == leader else int(name in managers)

    waves = [[name for name in names if rank(name) == number] for number in range(4)]
    return [wave for wave in waves if wave]


class Seen:
    """The connections to the nodes, and what each reported before anything was changed."""

    def __init__(self) -> None:
        self.remotes: dict[str, Remote] = {}
        self.facts: dict[str, ClusterStatus] = {}
        self.errors: dict[str, NodeError] = {}

    @property
    def leader(self) -> str:
        """Return the node that leads the swarm, empty if none says so."""
        own = {fact.swarm.node_id: name for name, fact in self.facts.items() if fact.swarm.node_id}
        nodes = [node for fact in self.facts.values() for node in fact.nodes]
        return next((own.get(node.id, "") for node in nodes if node.leader), "")


def look(session: Session) -> Seen:
    """Query all nodes at once for their view of the cluster. Raise Stopped if interrupted."""
    seen = Seen()
    session.warn(f"querying {count(len(session.site.nodes), 'node')}...")

    def ask(row: Row) -> None:
        remote = session.node(row.name, row).remote
        seen.remotes[row.name] = remote
        seen.facts[row.name] = Node(remote, row.event).step(ReadClusterStatus(), dry_run=True)

    seen.errors = session.run(session.site.nodes, ask, quiet=True, all_at_once=True).errors
    return seen


class Turns:
    """Lets the nodes of a wave begin once all earlier waves have ended, also if nodes of these have failed."""

    def __init__(self, waves: list[list[str]], pool: Pool):
        self._waves, self._pool = waves, pool
        self._done = {name: threading.Event() for wave in waves for name in wave}

    def take(self, row: Row, work: Callable[[Row], None]) -> None:
        """Wait for this node's turn, then call `work(row)`. Raise Stopped if the user stops meanwhile."""
        try:
            for wave in self._waves[: self._number(row.name)]:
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

    def _number(self, name: str) -> int:
        return next(number for number, wave in enumerate(self._waves) if name in wave)
