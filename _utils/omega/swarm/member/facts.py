"""The facts from which a node decides on its next step in the swarm, and that step."""

from __future__ import annotations

import datetime
from dataclasses import dataclass, field
from typing import Any, cast

from omega.swarm import check
from omega.swarm.api import Local, Node
from omega.swarm.record import Published, Record, Snapshot


@dataclass(frozen=True)
class Step:
    """The one thing that a node does next."""

    kind: str  # one of omega.swarm.member.steps.STEPS, "done" or "refuse"
    reason: str  # one clause for the reader
    names: tuple[str, ...] = ()  # other nodes that it is about


@dataclass(frozen=True)
class Wanted:
    """What the pillar says and the caller allows."""

    node: str
    role: str
    address: str
    managers: dict[str, str]  # {name: address}
    swarm: dict[str, Any] = field(default_factory=dict)  # settings for `swarm init` and a join
    readdress: bool = False  # a node whose address has changed may leave and join again
    rejoin: bool = False  # a node whose certificate has expired may leave and join again
    min_free_mb: int = 0  # free space below which a node is not taken into the swarm or made a manager

    @property
    def others(self) -> dict[str, str]:
        """{name: address} of the managers-to-be but this node."""
        return {name: address for name, address in self.managers.items() if name != self.node}

    @property
    def other_names(self) -> str:
        """The names of `others` for a sentence."""
        return " or ".join(self.others) or "a manager"


@dataclass(frozen=True)
class Facts:
    """Everything a decision is made from. Made by keywords only; `of` fills in what one look at this node gives."""

    # What the site says and the caller allows.
    node: str  # this node's name
    role: str  # the role it should have
    address: str  # the address it should have, with or without a port
    managers: tuple[str, ...] = ()  # names of the nodes with role manager, in the site's order
    readdress: bool = False  # a node whose address has changed may leave and join again
    rejoin: bool = False  # a node whose certificate has expired may leave and join again

    # What this node's engine, clock and interfaces say.
    local: Local = field(default_factory=Local)  # its engine's part in a swarm
    now: datetime.datetime | None = None  # its clock
    clock: str = ""  # why that cannot be trusted yet
    has_address: bool | None = None  # whether an interface has `address`; None: not asked
    towards: str = ""  # the address it has towards the managers, where it lacks `address`
    problem: str = ""  # why it must not become a manager
    unlock: str = ""  # of a locked swarm state: "ready" if there is a key to try, else why there is none

    # What Consul contains.
    record: Record | None = None  # the record of the swarm's birth
    holder: str = ""  # who has the lock of the election
    token_cluster: str = ""  # ClusterID of the swarm that the worker token belongs to
    token_old: bool = False  # the worker token is not the swarm's
    published: dict[str, Published] = field(default_factory=dict)  # by name
    unlisted: str = ""  # the NodeID that this node has to give up, as the managers have marked it
    demoted: dict[str, str] = field(default_factory=dict)  # {name: NodeID} of managers that others demoted
    stale: bool = False  # Consul has no leader, this is what one server knows
    alive: frozenset[str] | None = None  # names of the nodes that Consul sees alive; None: not asked

    # What other nodes say.
    nodes: tuple[Node, ...] = ()  # the swarm's node list, where it was needed
    listening: tuple[str, ...] = ()  # names of managers-to-be that answer on the swarm port
    # {address: why it cannot be reached, or ""} of the other managers; None: not asked
    reach: dict[str, str] | None = None
    blocked: dict[str, str] = field(default_factory=dict)  # {name: why it cannot be promoted}

    # What this run has done and seen so far.
    expected: frozenset[str] = frozenset()  # names that Consul sees alive, for which a run waits after its bootstrap
    successors_late: bool = False  # it has waited long enough for other managers, before this node steps down
    unaware: bool = False  # others demoted this manager, and its engine has had the time to notice
    restarted: bool = False  # it has restarted the engine

    @classmethod
    def of(cls, want: Wanted, local: Local, snapshot: Snapshot, **more: Any) -> Facts:
        """
        Return the Facts of one look at this node.

        :param more: further fields
        """
        return cls(
            node=want.node,
            role=want.role,
            address=want.address,
            managers=tuple(want.managers),
            readdress=want.readdress,
            rejoin=want.rejoin,
            local=local,
            record=snapshot.record,
            holder=snapshot.holder,
            token_cluster=snapshot.token_cluster,
            published=snapshot.published,
            unlisted=snapshot.unlisted.get(want.node, ""),
            demoted=snapshot.demoted,
            stale=snapshot.stale,
            **more,
        )

    @property
    def host(self) -> str:
        """`address` without a port."""
        return check.split(self.address)[0]

    @property
    def known_record(self) -> Record:
        """`record`, for the decisions and steps that `plan.decide` reaches only if there is one."""
        return cast(Record, self.record)

    @property
    def own(self) -> Published:
        """This node's published entry; an empty one if there is none."""
        return self.published.get(self.node) or Published()
