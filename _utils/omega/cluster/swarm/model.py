"""Data model of the local node and the swarm's nodes, as the engine describes them. No I/O."""

from __future__ import annotations

import datetime
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from omega.board.docker import engine_compatibility
from omega.cluster import damage
from omega.system import containerd, dockerd, quorum
from omega.system.errors import ClassifiedFailure

WORKER, MANAGER = "worker", "manager"


class SwarmError(ClassifiedFailure):
    """
    A swarm operation failed. The message is one line with the cause and a hint, and never contains a token.

    `kind` is "no_daemon", "timeout", "inactive", "pending", "locked", "error", "not_manager", "no_leader", "not_found",
    "conflict", "refused" (by a check of rpiomega) or "api" (any other error from the engine).
    """

    TRANSIENT = frozenset({"no_daemon", "timeout", "pending", "no_leader", "conflict"})


@dataclass(frozen=True)
class LocalNode:
    """This node as its own engine describes it. state: inactive, pending, active, locked or error."""

    state: str = "inactive"
    node_id: str = ""
    cluster_id: str = ""
    control: bool = False  # ControlAvailable: the node runs as a manager
    error: str = ""
    address: str = ""
    hostname: str = ""
    managers: tuple[str, ...] = ()
    joined: bool = False  # a node certificate exists
    warnings: tuple[str, ...] = ()
    engine: dict[str, Any] = field(default_factory=dict, hash=False)  # the fields of /info for compatibility checks
    data_root: str = ""
    image_root: str = ""  # image directory, if it is outside data_root
    certified: str = ""  # role in the node certificate
    begins: datetime.datetime | None = None  # validity period of the node certificate
    expires: datetime.datetime | None = None
    unaccepted: bool = False  # a join is pending or has failed, and no manager has accepted the node

    @property
    def leaderless(self) -> bool:
        """Whether this is a manager of a swarm that has no Raft leader."""
        return self.state == "active" and self.control and bool(self.error)

    @property
    def role(self) -> str:
        """Role as far as the engine knows it; empty outside of a swarm."""
        if self.state != "active":
            return ""
        return MANAGER if self.control else WORKER


@dataclass(frozen=True)
class SwarmEntry:
    """One entry of the swarm's node list."""

    id: str
    hostname: str
    role: str
    availability: str
    state: str
    address: str = ""
    leader: bool = False
    reachable: bool = False
    member: bool = False  # a Raft member: a manager, or a node whose demotion is incomplete
    labels: dict[str, str] = field(default_factory=dict)
    created: datetime.datetime | None = None  # by the leader's clock
    attrs: dict[str, Any] = field(default_factory=dict, compare=False, repr=False)  # as the engine describes it

    @property
    def ready(self) -> bool:
        """Whether the managers receive the node's heartbeats."""
        return self.state == "ready"

    @property
    def half_demoted(self) -> bool:
        """
        Whether this is a worker that is still a Raft member.

        This happens when a node is demoted while the swarm has no leader, and rejoins Raft before its engine learns of
        the demotion. The engine has lost its Raft log, so after a promotion it would crash at every start with
        "tocommit is out of range" (moby#29180; seen on 26.1.5).
        """
        return self.role == WORKER and self.member

    @classmethod
    def of(cls, attrs: dict[str, Any]) -> SwarmEntry:
        """Create a Node from the engine's decoded description."""
        spec = attrs.get("Spec") or {}
        manager = attrs.get("ManagerStatus") or {}
        state = (attrs.get("Status") or {}).get("State", "")
        # A manager that force-new-cluster removed from Raft keeps its role in the spec, and cannot be demoted.
        evicted = state == "down" and not manager
        return cls(
            id=attrs["ID"],
            hostname=(attrs.get("Description") or {}).get("Hostname", ""),
            role=WORKER if evicted else spec.get("Role", ""),
            availability=spec.get("Availability", ""),
            state=state,
            address=(attrs.get("Status") or {}).get("Addr", ""),
            leader=bool(manager.get("Leader")),
            # The stale entry of a reinstalled board stays "reachable", because its address answers, but it no longer
            # votes (seen on 20.10).
            reachable=manager.get("Reachability") == "reachable" and state != "down",
            member=bool(manager),
            labels=spec.get("Labels") or {},
            created=_parse_time(attrs.get("CreatedAt")),
            attrs=attrs,
        )


def _parse_time(text: Any) -> datetime.datetime | None:
    """Parse an engine timestamp such as "2026-01-02T03:04:05.678901234Z" to the second; None if invalid."""
    try:
        return datetime.datetime.fromisoformat(f"{text[:19]}+00:00")
    except (TypeError, ValueError):
        return None


def describe(local: LocalNode) -> str:
    """Describe this node's swarm state for a message, with a hint if the state is unhealthy."""
    if local.state == "locked":
        return (
            "the swarm state of this node is locked: run `docker swarm unlock` on it, then turn autolock off with "
            "`docker swarm update --autolock=false`"
        )
    if local.state == "error":
        hint = repair_hint(local)
        if not damage.of_swarm(local.error):
            hint = f"see `journalctl -u docker`; if nothing else helps, {hint}"
        return f"the engine reports its swarm state as broken: {local.error or 'no cause given'}; {hint}"
    if local.state == "pending":
        where = ", ".join(local.managers) or "no manager known"
        return f"the engine is still trying to join a swarm ({where})"
    if local.state == "inactive":
        return "this node is in no swarm"
    if local.leaderless:
        return (
            f"the swarm has no leader: too few managers are reachable ({local.error}); "
            "bring managers back online and the swarm recovers by itself"
        )
    return f"this node is a {local.role} of swarm {local.cluster_id or '(unknown)'}"


def repair_hint(local: LocalNode) -> str:
    """Return how to replace a membership that is unusable. Only a worker's is certain not to be the swarm's last."""
    if local.certified == WORKER:
        return "run `docker swarm leave` on this worker, then apply again"
    return f"run `{damage.HINT}`"


def demotion_problem(nodes: Iterable[SwarmEntry], node_id: str) -> str:
    """
    Return why the manager `node_id` cannot be demoted, or "". The remaining managers must have a quorum.

    swarmkit itself rejects only some of these cases (manager/controlapi/node.go).

    :param nodes: all nodes of the swarm
    """
    # An entry without a hostname belongs to an unfinished join, and is not a Raft member yet.
    remaining = [node for node in nodes if node.role == MANAGER and node.id != node_id and node.hostname]
    if not remaining:
        return "it is the last manager: promote another node first, or dissolve the swarm manually"
    reachable = sum(node.reachable for node in remaining)
    if not quorum.has_quorum(reachable, len(remaining)):
        return (
            f"the swarm would lose its quorum, with only {reachable} of {len(remaining)} managers reachable: bring "
            "the other managers back or promote another node first"
        )
    return ""


def local_of(info: dict[str, Any], cert: dict[str, Any], unaccepted: bool = False) -> LocalNode:
    """
    Build the LocalNode from the engine's data.

    :param info: decoded /info
    :param cert: result of omega.cluster.swarm.certificate.certificate
    :param unaccepted: result of omega.cluster.swarm.certificate.never_member
    """
    swarm = info.get("Swarm") or {}
    state = dockerd.swarm_state(swarm)
    cluster_id = (swarm.get("Cluster") or {}).get("ID") or cert.get("cluster_id", "")
    return LocalNode(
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
        engine={key: info[key] for key in engine_compatibility.INFO if key in info},
        data_root=info.get("DockerRootDir") or "",
        image_root=containerd.image_root(info),
        certified=cert.get("role", ""),
        begins=cert.get("begins"),
        expires=cert.get("expires"),
        unaccepted=unaccepted and not swarm.get("NodeID"),
    )
