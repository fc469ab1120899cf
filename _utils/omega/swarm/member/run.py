"""
One run of `swarm.member` on one node: its goal, the objects that it works with, and its state between two steps.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Callable

from omega.core import clock as core_clock
from omega.site import nodes as site_nodes
from omega.swarm import check
from omega.swarm.api import MANAGER, WORKER, Engine, SwarmError
from omega.swarm.member.facts import Facts, Wanted
from omega.swarm.nodes.labels import KEEP
from omega.swarm.waits import Failed

if TYPE_CHECKING:
    from collections.abc import Mapping

    from omega.swarm.record import Store
    from omega.swarm.settings.key import Keyring

JOINED_EVENT = "rpiomega/swarm/joined"


@dataclass(frozen=True)
class Timeouts:
    """Seconds that the parts of a run may take."""

    bootstrap: float = 300  # until another node has initialised the swarm
    # Until a node that recorded its intent and was interrupted comes back: its lock outlives it by TTL and lock-delay.
    initializer: float = 45
    join: float = 120
    promote: float = 120  # until this node is promoted; also: until those that are joining right now are
    gather: float = 30  # after this run recorded the swarm, for managers-to-be that Consul sees alive
    engine: float = 60  # of an engine that does not answer
    consul: float = 15  # of a Consul that does not answer
    election: float = 25  # of a Consul without a leader: after its leader's restart it takes 20 until there is another
    clock: float = 90  # until the clock is synchronised, before an init or a join
    notice: float = 20  # until the engine of a manager that was demoted has noticed it


def wanted(
    site: dict[str, Any],
    node: str,
    role: str | None = None,
    address: str | None = None,
    managers: Mapping[str, str] | None = None,
    swarm: Mapping[str, Any] | None = None,
    **allowed: Any,
) -> Wanted:
    """
    Return the Wanted of `node` from the site's pillar; arguments that are given replace the pillar's values.

    :param allowed: readdress, rejoin, min_free_mb, as in Wanted
    :raises SwarmError: "refused" naming the key that is missing
    """
    entry = site_nodes.nodes(site).get(node) or {}
    if role is None:
        found = [name for name in site_nodes.roles(site, node) if name in (MANAGER, WORKER)]
        if len(found) != 1:
            what = "has both roles manager and worker" if found else "has neither role manager nor worker"
            raise SwarmError("refused", f"{node} {what} in rpiomega:nodes:{node}:roles of the site's pillar")
        role = found[0]
    if managers is None:
        managers = {name: site_nodes.address(site, name) for name in site_nodes.with_role(site, MANAGER)}
    address = address or entry.get("address")
    if not address:
        raise SwarmError("refused", f"no address for {node}: rpiomega:nodes:{node}:address of the site's pillar")
    # Sent with the join, so that a node to be drained or paused gets no task before a manager sets its availability.
    availability = entry.get("availability")
    swarm = {**(swarm or {}), "availability": "" if availability == KEEP else availability}
    return Wanted(node=node, role=role, address=str(address), managers=dict(managers), swarm=swarm, **allowed)


@dataclass
class Run:
    """One run on one node; omega.swarm.member.loop carries it out."""

    engine: Engine
    store: Store
    want: Wanted
    timeouts: Timeouts = field(default_factory=Timeouts)
    # Called with this node's name when it waits for a manager; best effort.
    notify: Callable[[str], None] = lambda node: None
    keyring: Keyring | None = None  # with the unlock key, if there may be one
    # Called with this node's name, restarts its engine; returns what went wrong in words, or None.
    restart: Callable[[str], str | None] = lambda node: "this run has no way to restart it"
    synchronised: Callable[[], bool | None] = core_clock.synchronised

    # What it returns.
    changes: dict[str, Any] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)  # clauses for the comment
    warnings: list[str] = field(default_factory=list)

    # What it remembers.
    since: dict[str, float] = field(default_factory=dict)  # {what it waits for: when that began}
    looked: bool = False  # it has looked at this node before
    present: bool = False  # the other managers see that it is going on
    first_role: str | None = None  # the role this node had published before the run
    clock_trusted: bool = False  # it goes on, though nobody has confirmed the clock
    bootstrapped: float = 0.0  # when it recorded the swarm
    expected: set[str] = field(default_factory=set)  # names of the managers-to-be that it waited for after that
    asked: str = ""  # address of the manager through which it has asked to join
    refused_token: str = ""  # worker token that a manager has refused
    restarted: bool = False  # it has restarted the engine
    successors_late: bool = False  # it has waited long enough for other managers, before this node steps down

    def over(self, what: str, timeout: float) -> bool:
        """Return whether `timeout` seconds have passed since the first call for `what`."""
        return time.monotonic() - self.since.setdefault(what, time.monotonic()) > timeout

    def host_problems(self, facts: Facts) -> tuple[list[str], list[str]]:
        """Return (problems, warnings) of this host, as omega.swarm.check.host_problems."""
        return check.host_problems(facts.local, self.want.min_free_mb)

    def refuse_unfit(self, facts: Facts) -> None:
        """Raise Failed if this host is not fit for a swarm."""
        problems = self.host_problems(facts)[0]
        if problems:
            raise Failed(f"{facts.node}: {'; '.join(problems)}")
