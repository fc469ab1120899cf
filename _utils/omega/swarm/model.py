"""This node and the swarm's nodes, as their engines describe them, and what follows from their states. Pure."""

from __future__ import annotations

import datetime
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from omega.core import dockerd, engine_fit, quorum
from omega.core.errors import KindOfFailure
from omega.docker import store

WORKER, MANAGER = "worker", "manager"


class SwarmError(KindOfFailure):
    """
    A swarm call failed; str() is one line with the cause and the next step, never a token.

    kind: "no_daemon", "timeout", "inactive", "pending", "locked", "error", "not_manager", "no_leader",
    "not_found", "conflict", "refused" (this project's own rule) or "api" (anything else the engine said).
    """

    TRANSIENT = frozenset({"no_daemon", "timeout", "pending", "no_leader", "conflict"})


@dataclass(frozen=True)
class Local:
    """This node as its own engine describes it. state: inactive, pending, active, locked or error."""

    state: str = "inactive"
    node_id: str = ""
    cluster_id: str = ""
    control: bool = False
    error: str = ""
    address: str = ""
    hostname: str = ""
    managers: tuple[str, ...] = ()
    joined: bool = False  # a node certificate exists
    warnings: tuple[str, ...] = ()
    engine: dict[str, Any] = field(default_factory=dict, hash=False)  # what engine_fit judges of its /info
    data_root: str = ""
    image_root: str = ""  # folder of its images, if that is not below data_root
    certified: str = ""  # role in the node certificate
    begins: datetime.datetime | None = None  # of the node certificate
    expires: datetime.datetime | None = None
    unaccepted: bool = False  # in "pending" or "error", and its files show that no manager has accepted it yet

    @property
    def leaderless(self) -> bool:
        """Whether this is a manager of a swarm that has no Raft leader."""
        return self.state == "active" and self.control and bool(self.error)

    @property
    def role(self) -> str:
        """Role as far as the engine knows it; empty outside of a swarm."""
        return "" if self.state != "active" else MANAGER if self.control else WORKER


@dataclass(frozen=True)
class Node:
    """One entry of the swarm's node list."""

    id: str
    hostname: str
    role: str
    availability: str
    state: str
    address: str = ""
    leader: bool = False
    reachable: bool = False
    member: bool = False  # of Raft: a manager, or one whose demotion has not ended
    labels: dict[str, str] = field(default_factory=dict)
    created: datetime.datetime | None = None  # by the leader's clock

    @property
    def ready(self) -> bool:
        """Whether the node's engine answers the managers."""
        return self.state == "ready"

    @property
    def half_demoted(self) -> bool:
        """
        A worker that is still a member of Raft: it was demoted while the swarm had no leader, and became a manager once
        more before its engine heard of that. Since that engine has lost the member's log, it would end at each start
        with "tocommit is out of range" if it were promoted (moby#29180; seen on 26.1.5).
        """
        return self.role == WORKER and self.member

    @classmethod
    def of(cls, attrs: dict[str, Any]) -> Node:
        """Node of one decoded item of the engine's answer."""
        spec, manager = attrs.get("Spec") or {}, attrs.get("ManagerStatus") or {}
        state = (attrs.get("Status") or {}).get("State", "")
        # A manager that force-new-cluster has given up keeps its role, and cannot be demoted: it is not in Raft.
        given_up = state == "down" and not manager
        return cls(
            id=attrs["ID"],
            hostname=(attrs.get("Description") or {}).get("Hostname", ""),
            role=WORKER if given_up else spec.get("Role", ""),
            availability=spec.get("Availability", ""),
            state=state,
            address=(attrs.get("Status") or {}).get("Addr", ""),
            leader=bool(manager.get("Leader")),
            # The stale entry of a reinstalled board stays "reachable", because the board answers at its address, but
            # it does not vote any more (seen on 20.10).
            reachable=manager.get("Reachability") == "reachable" and state != "down",
            member=bool(manager),
            labels=spec.get("Labels") or {},
            created=_moment(attrs.get("CreatedAt")),
        )


def _moment(text: Any) -> datetime.datetime | None:
    """Return the time, to the second, of the engine's "2026-01-02T03:04:05.678901234Z"; None if it is no time."""
    try:
        return datetime.datetime.fromisoformat(f"{text[:19]}+00:00")
    except (TypeError, ValueError):
        return None


def describe(local: Local) -> str:
    """Return one clause on the state of this node, with what to do if it is not a usable one."""
    if local.state == "locked":
        return "the swarm state of this node is locked: run `docker swarm unlock` on this node with the unlock key"
    if local.state == "error":
        return (
            f"the engine reports its swarm state as broken: {local.error or 'no cause given'}; see "
            "`journalctl -u docker`; to give up this node's membership run `docker swarm leave` by hand"
        )
    if local.state == "pending":
        where = ", ".join(local.managers) or "no manager known"
        return f"the engine is still trying to join a swarm ({where})"
    if local.state == "inactive":
        return "this node is in no swarm"
    if local.leaderless:
        return (
            f"the swarm has no leader, too few of its managers are reachable ({local.error}); "
            "bring managers back: the swarm then recovers"
        )
    return f"this node is a {local.role} of swarm {local.cluster_id or '(unknown)'}"


def demotion_problem(nodes: Iterable[Node], node_id: str) -> str:
    """
    Return why the manager `node_id` cannot be demoted, empty if it can: of the managers that stay, a majority
    must be reachable. (swarmkit refuses some of these, after the call: manager/controlapi/node.go.)

    :param nodes: Nodes of the whole swarm
    """
    # An entry without a hostname is of a join that has not ended: no member of Raft yet.
    stay = [node for node in nodes if node.role == MANAGER and node.id != node_id and node.hostname]
    if not stay:
        return "it is the last manager: promote another node first, or end the swarm by hand"
    reachable = [node for node in stay if node.reachable]
    if not quorum.has_quorum(len(reachable), len(stay)):
        return (
            f"without it only {len(reachable)} of {len(stay)} managers would be reachable, and the quorum lost: bring "
            "the others back or promote another node first"
        )
    return ""


def local_of(info: dict[str, Any], cert: dict[str, Any], unaccepted: bool = False) -> Local:
    """
    Return the Local of this node.

    :param info: decoded /info
    :param cert: as omega.swarm.certificate.certificate returns it
    :param unaccepted: its files show that no manager has accepted it yet
    """
    swarm = info.get("Swarm") or {}
    state = dockerd.swarm_state(swarm)
    cluster_id = (swarm.get("Cluster") or {}).get("ID") or cert.get("cluster_id", "")
    return Local(
        state=state,
        node_id=swarm.get("NodeID") or cert.get("node_id", ""),
        cluster_id="" if state == "inactive" else cluster_id,
        control=bool(swarm.get("ControlAvailable")),
        error=swarm.get("Error") or "",
        address=swarm.get("NodeAddr") or "",
        hostname=info.get("Name") or "",
        managers=tuple(sorted(peer["Addr"] for peer in swarm.get("RemoteManagers") or [])),
        joined=bool(cert) and state != "inactive",
        warnings=("memory",) if info.get("MemoryLimit") is False else (),
        engine={key: info[key] for key in engine_fit.INFO if key in info},
        data_root=info.get("DockerRootDir") or "",
        image_root=store.image_root(info),
        certified=cert.get("role", ""),
        begins=cert.get("begins"),
        expires=cert.get("expires"),
        unaccepted=unaccepted and not swarm.get("NodeID"),
    )
