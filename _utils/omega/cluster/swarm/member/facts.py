"""Inputs and output of the decisions of `swarm.member`: desired membership, gathered facts and next step."""

from __future__ import annotations

import datetime
from dataclasses import dataclass, field
from typing import Any, cast

from omega.cluster.swarm import check
from omega.cluster.swarm.api import LocalNode, SwarmEntry
from omega.cluster.swarm.record import StoreSnapshot, SwarmMembership, SwarmRecord


@dataclass(frozen=True)
class MemberStep:
    """The next step that a node takes."""

    kind: str  # one of omega.cluster.swarm.member.steps.STEPS, "done" or "refuse"
    reason: str  # a phrase for the state's comment
    names: tuple[str, ...] = ()  # the other nodes involved


@dataclass(frozen=True)
class MemberSpec:
    """The desired membership of a node, from the pillar and the state's arguments."""

    node: str
    role: str
    address: str
    managers: dict[str, str]  # {name: address}
    availability: str = ""  # sent with `swarm init` or the join; "" means active
    address_pool: tuple[str, ...] = ()  # subnets for overlay networks, for `swarm init`
    cert_expiry: str | None = None  # lifetime of a new swarm's node certificates; None: Docker's default
    min_free_mb: int = 0  # MiB that must be free before the node joins or is promoted

    @property
    def others(self) -> dict[str, str]:
        """{name: address} of the other nodes with the role manager."""
        return {name: address for name, address in self.managers.items() if name != self.node}

    @property
    def other_names(self) -> str:
        """The names of `others`, joined for a message."""
        return " or ".join(self.others) or "a manager"


@dataclass(frozen=True)
class MemberFacts:
    """All inputs of a decision. Create it with keyword arguments or with `of`."""

    # Desired state.
    node: str  # this node's name
    role: str  # desired role
    address: str  # desired advertise address, with or without a port
    managers: tuple[str, ...] = ()  # names of the nodes with role manager, in the site's order

    # Local engine, clock and network interfaces.
    local: LocalNode = field(default_factory=LocalNode)  # the engine's swarm state
    now: datetime.datetime | None = None  # local time
    clock: str = ""  # why the local time cannot be trusted yet
    has_address: bool | None = None  # whether an interface has `address`; None if unknown
    source_address: str = ""  # source address towards the managers, if the node lacks `address`
    problem: str = ""  # why the node must not be promoted

    # Consul.
    record: SwarmRecord | None = None
    holder: str = ""  # name of the node that holds the election lock
    token_cluster: str = ""  # ClusterID of the swarm that the worker token belongs to
    token_outdated: bool = False  # the published worker token differs from the swarm's
    published: dict[str, SwarmMembership] = field(default_factory=dict)  # by name
    unlisted: str = ""  # a NodeID that the managers have marked for this node to discard
    stale: bool = False  # read from one server, because Consul has no leader
    alive: frozenset[str] | None = None  # names of the nodes that are alive in Consul; None if not queried

    # Other nodes.
    nodes: tuple[SwarmEntry, ...] = ()  # the swarm's node list, if a decision needs it
    listening: tuple[str, ...] = ()  # names of manager candidates that listen on the swarm port
    # {address: why it is unreachable, or ""} of the other managers; None if not probed
    reachability: dict[str, str] | None = None
    blocked: dict[str, str] = field(default_factory=dict)  # {name: why it cannot be promoted}

    # Progress of this run.
    expected: frozenset[str] = frozenset()  # live nodes to wait for after this node's bootstrap
    successor_timed_out: bool = False  # the wait for managers to replace this node has timed out
    restarted: bool = False  # this run has restarted the engine

    @classmethod
    def of(cls, spec: MemberSpec, local: LocalNode, snapshot: StoreSnapshot, **more: Any) -> MemberFacts:
        """Combine the desired membership, the engine's state and Consul's keys; `more` sets further fields."""
        return cls(
            node=spec.node,
            role=spec.role,
            address=spec.address,
            managers=tuple(spec.managers),
            local=local,
            record=snapshot.record,
            holder=snapshot.holder,
            token_cluster=snapshot.token_cluster,
            published=snapshot.published,
            unlisted=snapshot.unlisted.get(spec.node, ""),
            stale=snapshot.stale,
            **more,
        )

    @property
    def host(self) -> str:
        """`address` without a port."""
        return check.split(self.address)[0]

    @property
    def known_record(self) -> SwarmRecord:
        """`record`, for decisions and steps that `plan.decide` reaches only when a record exists."""
        return cast(SwarmRecord, self.record)

    @property
    def own(self) -> SwarmMembership:
        """This node's published membership; empty if it has published none."""
        return self.published.get(self.node) or SwarmMembership()
