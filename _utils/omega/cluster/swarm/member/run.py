"""One run of a membership state on one node: its desired membership, clients, timeouts and progress."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING, Any, Callable

from omega.board.site import nodes as site_nodes
from omega.cluster.consul.client import ConsulError
from omega.cluster.swarm import check
from omega.cluster.swarm.api import MANAGER, WORKER, Engine, SwarmError
from omega.cluster.swarm.member.facts import MemberFacts, MemberSpec
from omega.cluster.swarm.nodes.labels import DRAIN, KEEP
from omega.cluster.swarm.waits import StepFailed
from omega.system import clock as core_clock
from omega.system.timer import Timer

if TYPE_CHECKING:
    from omega.cluster.swarm.record import SwarmStore

JOINED_EVENT = "rpiomega/swarm/joined"


@dataclass(frozen=True)
class Timeouts:
    """Timeouts of the membership states in seconds; `swarm.member` documents each key."""

    bootstrap: float = 900
    initializer: float = 45  # the lock of an interrupted run outlives it by the session's TTL and the lock-delay
    join: float = 120
    promote: float = 120
    gather: float = 30
    engine: float = 60
    consul: float = 15
    election: float = 25  # Consul needs up to 20 s to elect a leader after the old leader restarts
    clock: float = 90

    @classmethod
    def parse(cls, given: object) -> Timeouts:
        """
        Return the defaults, overridden by a state's argument `timeouts`.

        :raises SwarmError: "refused" for an unknown key, or a value that is not a non-negative number
        """
        if given is None:
            return cls()
        if not isinstance(given, dict):
            raise SwarmError("refused", f"timeouts {given!r}: must be a mapping, such as {{join: 300}}")
        known = [each.name for each in fields(cls)]
        for key, seconds in given.items():
            if key not in known:
                raise SwarmError("refused", f"timeouts: unknown key {key}; valid keys: {', '.join(known)}")
            if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or seconds < 0:
                raise SwarmError("refused", f"timeouts.{key} {seconds!r}: must be a number of seconds, 0 or more")
        return cls(**given)

    def for_error(self, error: SwarmError | ConsulError) -> float:
        """Return the seconds for which a transient error is retried."""
        if isinstance(error, SwarmError):
            return self.engine
        return self.election if error.kind == "no_leader" else self.consul


@dataclass
class SharedProgress:
    """Progress that the membership states of one `state.apply` pass on to each other."""

    bootstrapped_at: float = 0.0  # monotonic time at which this node recorded the swarm; 0 if it did not
    predicted: MemberFacts | None = None  # with test=True: the facts after the steps that earlier states would take


def member_spec(
    site: dict[str, Any], node: str, role: str | None = None, address: str | None = None, **options: Any
) -> MemberSpec:
    """
    Return the desired membership of `node` from the pillar. Arguments that are given override the pillar.

    :param options: address_pool, cert_expiry and min_free_mb, as in MemberSpec
    :raises SwarmError: "refused", naming the missing pillar key
    """
    entry = site_nodes.nodes(site).get(node) or {}
    if role is None:
        found = [name for name in site_nodes.roles(site, node) if name in (MANAGER, WORKER)]
        if len(found) != 1:
            what = "has both roles manager and worker" if found else "has neither role manager nor worker"
            raise SwarmError("refused", f"{node} {what} in rpiomega:nodes:{node}:roles of the site's pillar")
        role = found[0]
    managers = {name: site_nodes.address(site, name) for name in site_nodes.with_role(site, MANAGER)}
    address = address or entry.get("address")
    if not address:
        raise SwarmError("refused", f"no address for {node}: rpiomega:nodes:{node}:address of the site's pillar")
    # Sent with the join, so that a drained or paused node gets no task before a manager sets its availability.
    availability = entry.get("availability") or KEEP
    if site_nodes.is_remote(entry):
        availability = DRAIN  # until a manager has labelled it: see omega.cluster.swarm.nodes.labels.admit_remote
    return MemberSpec(node, role, str(address), managers, "" if availability == KEEP else availability, **options)


@dataclass
class MemberRun:
    """One run on one node, which omega.cluster.swarm.member.loop executes."""

    engine: Engine
    store: SwarmStore
    spec: MemberSpec
    timeouts: Timeouts = field(default_factory=Timeouts)
    # Called with this node's name when it is waiting for a manager; best effort.
    notify: Callable[[str], None] = lambda node: None
    # Called with this node's name to restart its engine; returns an error message or None.
    restart: Callable[[str], str | None] = lambda node: "no restart function is configured"
    synchronised: Callable[[], bool | None] = core_clock.synchronised
    # Ends the run early by returning a description of the reached goal. By default the run continues to "done".
    goal: Callable[[MemberFacts], str] = lambda facts: ""
    shared: SharedProgress = field(default_factory=SharedProgress)

    # Results.
    changes: dict[str, Any] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)  # additions to the comment
    warnings: list[str] = field(default_factory=list)

    # Progress.
    since: dict[str, Timer] = field(default_factory=dict)  # {name of a wait: a timer started with it}
    present: bool = False  # the presence session has been started
    first_role: str | None = None  # the role that this node had published before the run
    clock_trusted: bool = False  # the run continues with an unsynchronised clock
    expected: set[str] = field(default_factory=set)  # candidates that the run waited for after its bootstrap
    join_address: str = ""  # address of the manager used for the last join attempt
    rejected_token: str = field(default="", repr=False)  # the last worker token that a manager rejected
    restarted: bool = False  # the engine has been restarted
    successor_timed_out: bool = False  # the wait for managers to replace this node has timed out

    def timed_out(self, what: str, timeout: float, extend: bool = True) -> bool:
        """Return whether `timeout` seconds have passed since the first call for `what`; `extend` is as for `Timer`."""
        if what not in self.since:
            self.since[what] = Timer(extend)
        return self.since[what].remaining(timeout) < 0

    def host_problems(self, facts: MemberFacts) -> tuple[list[str], list[str]]:
        """Return (problems, warnings) of this host, as omega.cluster.swarm.check.host_problems."""
        return check.host_problems(facts.local, self.spec.min_free_mb)

    def preflight(self, facts: MemberFacts) -> None:
        """Raise StepFailed if this host fails a preflight check."""
        problems = self.host_problems(facts)[0]
        if problems:
            raise StepFailed(f"{facts.node}: {'; '.join(problems)}")
