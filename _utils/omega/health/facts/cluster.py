"""Reads a node's view of the cluster. Needs neither quorum nor Salt."""

from __future__ import annotations

import base64
import dataclasses
import glob
import json
import os
from collections import Counter
from dataclasses import dataclass, field
from typing import Annotated, Any, Optional

from omega.agent import api
from omega.agent.board import Board
from omega.apps.migrate import originals
from omega.apps.model.naming import APP_LABEL
from omega.apps.model.state import AppState
from omega.apps.records import record_store, update_journal
from omega.apps.records.update_notices import Notice
from omega.apps.run import crashes, inspection, oom_kills, replicas, runtime
from omega.apps.run.crashes import Crashes
from omega.apps.run.oom_kills import OomKill
from omega.backup import saved
from omega.board import mark, security_updates, usage
from omega.board.formula import formula_tree, revisions
from omega.board.usage import Usage
from omega.cluster.services import service_states as services
from omega.cluster.services.service_states import Service
from omega.health.facts import damage, storage, stored_files
from omega.system import arp, dockerd, events, layout, mounts, remote_placement, service_data
from omega.system.schema import Keys, Name

RECORD = "/v1/kv/rpiomega/swarm/record?stale"
PUBLISHED = "/v1/kv/rpiomega/swarm/nodes/?recurse&stale"
MAINTENANCE = "/v1/kv/rpiomega/swarm/maintenance/?recurse&stale"
# Consul's serf states by number (hashicorp/serf, serf/serf.go: MemberStatus).
MEMBER = {1: "alive", 2: "leaving", 3: "left", 4: "failed"}
MAX_HOSTNAME = 253  # a worker reports its own, and must not make the answer of a manager too large
B2 = "/usr/local/bin/b2"
SwarmRecord = Annotated[dict[str, Any], Keys({}, state=str, by=Name, cluster_id=Name)]


@dataclass(frozen=True)
class SwarmStatus:
    """The engine's swarm state. `error`: a connection or swarm error; `running`: the number of containers."""

    error: str = ""
    state: str = ""
    manager: bool = False
    node_id: Name = ""
    address: str = ""
    cluster_id: Name = ""
    version: str = ""
    running: int = 0


@dataclass(frozen=True)
class SwarmNode:
    """An entry of the swarm's node list; `name`: its hostname, or its `id` before it has reported one.

    `data`: its labels of services' data. `vouched`: see `omega.system.remote_placement`. `is_active`: it is neither
    drained nor paused.
    """

    id: Name = ""
    name: str = ""
    state: str = ""
    manager: bool = False
    reachable: bool = False
    leader: bool = False
    vouched: bool = True
    data: dict[str, str] = field(default_factory=dict)
    is_active: bool = True


@dataclass(frozen=True)
class ConsulMember:
    """A Consul agent; `state` is its Serf status: alive, leaving, left or failed."""

    state: str = "absent"
    server: bool = False
    address: str = ""


@dataclass(frozen=True)
class Published:
    """A node's current and previous NodeIDs, as published in Consul."""

    node_id: str = ""
    previous: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class ConsulStatus:
    """`leader`, `peers`: addresses; `record`: that of the swarm; `maintenance`: node -> record of its maintenance.

    A worker's `members` and `published` have only the servers and itself: the full lists of all nodes would grow with
    the square of their number.
    """

    error: str = ""
    members: dict[str, ConsulMember] = field(default_factory=dict)
    leader: str = ""
    peers: list[str] = field(default_factory=list)
    record: SwarmRecord = field(default_factory=dict)
    published: dict[str, Published] = field(default_factory=dict)
    maintenance: dict[Name, dict[str, str]] = field(default_factory=dict)


@dataclass(frozen=True)
class ClusterStatus:
    """The result of `read_cluster_status`.

    :param nodes: the swarm's nodes (managers only)
    :param deployed: the swarm's services by name (managers only)
    :param recorded: the names of the apps and stacks that have a record (the master only)
    :param services: systemd unit -> whether it is active
    :param b2: the version of the b2 command
    :param saved: see `omega.backup.saved`
    :param file_systems: by path
    :param blank: whether the board was never bootstrapped
    :param site: the site file that the node serves as Salt master
    :param formula_version: with `formula_digest`, of its formula as Salt master; see `omega.board.formula.formula_tree`
    :param volumes: the names of its non-empty volumes
    :param anonymous: service -> container paths of its non-empty anonymous volumes
    :param apps: the apps on this node
    :param stopped_imports: the Compose projects of this node that an unfinished import has stopped
    :param lacks_supervisor_image: so no app can start on this node
    :param has_ingress: it holds the ingress address
    :param pool: its status of replication
    :param absent_disks: the mount points of /etc/fstab that are not mounted
    :param memory: app, stack or single service -> the bytes that its containers use on this node
    :param log: see `omega.system.events`
    :param update_problems: of the unattended updates (the master only)
    :param has_failed_security_updates: see `omega.board.security_updates`
    :param damage: see `omega.health.facts.damage`
    :param applied: see `omega.board.formula.revisions`
    :param busy: "Docker" or "Consul" if it has not responded because the node is overloaded; the rest is then
        incomplete
    """

    swarm: SwarmStatus = field(default_factory=SwarmStatus)
    nodes: list[SwarmNode] = field(default_factory=list)
    deployed: dict[str, Service] = field(default_factory=dict)
    recorded: list[Name] = field(default_factory=list)
    consul: ConsulStatus = field(default_factory=ConsulStatus)
    services: dict[str, bool] = field(default_factory=dict)
    b2: str = ""
    saved: dict[str, Any] = field(default_factory=dict)
    file_systems: dict[str, storage.FileSystem] = field(default_factory=dict)
    usage: Usage = field(default_factory=Usage)
    blank: bool = False
    site: str = ""
    formula_version: formula_tree.Version = ""
    formula_digest: str = ""
    volumes: list[str] = field(default_factory=list)
    anonymous: dict[str, list[str]] = field(default_factory=dict)
    apps: dict[Name, AppState] = field(default_factory=dict)
    lacks_supervisor_image: bool = False
    has_ingress: bool = False
    crashes: Crashes = field(default_factory=Crashes)
    oom_kills: list[OomKill] = field(default_factory=list)
    pool: Optional[replicas.PoolState] = None
    absent_disks: list[str] = field(default_factory=list)
    memory: dict[str, int] = field(default_factory=dict)
    log: list[events.Event] = field(default_factory=list)
    update_problems: list[Notice] = field(default_factory=list)
    has_failed_security_updates: bool = False
    damage: dict[Name, str] = field(default_factory=dict)
    applied: revisions.Applied = field(default_factory=revisions.Applied)
    damaged_files: list[stored_files.DamagedFile] = field(default_factory=list)
    busy: str = ""
    stopped_imports: list[Name] = field(default_factory=list)


def read_cluster_status(board: Board, ingress: str = "") -> ClusterStatus:
    """Return what `rpiomega status` shows of a node. With `ingress`, an address, the leader requests all routes."""
    info, error = api.docker_info(board)
    if daemon := api.busy_daemon(board):
        return ClusterStatus(busy=daemon)
    swarm = _swarm(info or {}, error)
    nodes = None
    deployed = None
    if swarm.manager:
        nodes, error = api.docker(board, "/nodes")
        swarm = dataclasses.replace(swarm, error=swarm.error or error)
        if nodes:
            deployed = services.read(board, nodes, _ingress_to_probe(ingress, swarm, nodes))
    folders = [info["DockerRootDir"]] if (info or {}).get("DockerRootDir") else []
    version = formula_tree.version(board)
    name = mark.of_board(board).node
    consul = _consul(board)
    return ClusterStatus(
        blank=not name,
        swarm=swarm,
        nodes=[_node(node) for node in nodes or []],
        deployed=deployed or {},
        recorded=list(record_store.read_all(board.path(layout.SECRETS))),
        consul=consul if swarm.manager else as_seen_by(name, consul),
        services=_salt_units(board),
        b2=_b2(board.path(B2)),
        saved=saved.state(board),
        site=formula_tree.served_site(board),
        formula_version=version,
        formula_digest=formula_tree.committed_digest(board.path(layout.FORMULA)) if version else "",
        file_systems=storage.file_systems(board, folders),
        usage=usage.read(board),
        **(_volumes(board) if info else {}),
        **(_apps() if info and board.live else {}),
        log=events.read(board.path(events.PATH)),
        update_problems=update_journal.open_problems() if board.live else [],
        has_failed_security_updates=bool(security_updates.failing_since(board.path(security_updates.STAMPS))),
        has_ingress=bool(ingress) and board.live and arp.is_own_address(ingress),
        pool=replicas.read_status() if board.live else None,
        damage=damage.find(board, info, consul.error),
        applied=revisions.read(board.path(revisions.PATH)),
        damaged_files=stored_files.find(board),
        busy=api.busy_daemon(board),  # after all queries
    )


def _consul(board: Board) -> ConsulStatus:
    members, error = api.consul(board, "/v1/agent/members")
    if error:
        return ConsulStatus(error=error)
    leader, error = api.consul(board, "/v1/status/leader")
    peers, _ = api.consul(board, "/v1/status/peers?stale")
    record, _ = api.consul(board, RECORD)
    published, _ = api.consul(board, PUBLISHED)
    maintained, _ = api.consul(board, MAINTENANCE)
    return ConsulStatus(
        error=error,
        members={
            member["Name"]: ConsulMember(
                state=MEMBER.get(member["Status"], "unknown"),
                server=member["Tags"].get("role") == "consul",
                address=member["Addr"],
            )
            for member in members or []
        },
        # With no leader the answer is an empty string, not an error.
        leader=str(leader or "").rsplit(":", 1)[0],
        peers=sorted(str(peer).rsplit(":", 1)[0] for peer in peers or []),
        record=_record(record),
        published=_published(published),
        maintenance=maintenance(maintained),
    )


def _ingress_to_probe(ingress: str, swarm: SwarmStatus, nodes: list[dict[str, Any]]) -> str:
    """Return `ingress` on the swarm's leader, otherwise "": one manager's probe is enough."""
    is_leader = any(node.leader and node.id == swarm.node_id for node in map(_node, nodes))
    return ingress if is_leader else ""


def _salt_units(board: Board) -> dict[str, bool]:
    """Return whether each unit runs or is starting, which takes Salt minutes on a slow board."""
    units = board.units(["salt-minion", "salt-master"], ["SubState"])
    return {name: values.get("SubState") in ("start", "running") for name, values in units.items()}


def as_seen_by(name: str, consul: ConsulStatus) -> ConsulStatus:
    """Return what a node that is no manager reports: everything if it is a server, else the servers and itself."""
    servers = {other for other, member in consul.members.items() if member.server}
    if name in servers:
        return consul
    reported = servers | {name}
    return dataclasses.replace(
        consul,
        members={other: member for other, member in consul.members.items() if other in reported},
        published={other: ids for other, ids in consul.published.items() if other in reported},
    )


def _swarm(info: dict[str, Any], error: str) -> SwarmStatus:
    swarm = info.get("Swarm") or {}
    return SwarmStatus(
        error=error or swarm.get("Error") or "",
        state=dockerd.swarm_state(swarm) if swarm else "",
        manager=bool(swarm.get("ControlAvailable")),
        node_id=swarm.get("NodeID", ""),
        address=swarm.get("NodeAddr", ""),
        cluster_id=(swarm.get("Cluster") or {}).get("ID", ""),
        version=info.get("ServerVersion", ""),
        running=info.get("ContainersRunning", 0),
    )


def _volumes(board: Board) -> dict[str, Any]:
    """Return `volumes`, `anonymous` and `memory` of ClusterStatus."""
    listed = (api.docker(board, "/volumes")[0] or {}).get("Volumes") or []
    # One with options is a network volume, or a folder that may be on one.
    full = {one["Name"] for one in listed if not one.get("Options") and service_data.has_content(one["Mountpoint"])}
    anonymous: dict[str, list[str]] = {}
    memory: Counter[str] = Counter()
    for container in api.docker(board, "/containers/json")[0] or []:
        labels = container.get("Labels") or {}
        if owner := labels.get(APP_LABEL) or labels.get(dockerd.STACK_NAME) or labels.get(dockerd.SERVICE_NAME):
            memory[owner] += usage.container_memory(board, container["Id"])
        for mount in container.get("Mounts") or []:
            name = mount.get("Name", "")
            target = mount["Destination"]
            exempt = service_data.exemption(labels, name, target)
            if name in full and service_data.is_anonymous(name) and dockerd.SERVICE_NAME in labels and not exempt:
                anonymous.setdefault(labels[dockerd.SERVICE_NAME], []).append(target)
    named = sorted(name for name in full if not service_data.is_anonymous(name))
    return {"volumes": named, "anonymous": anonymous, "memory": dict(memory)}


def _apps() -> dict[str, Any]:
    """Return the fields of ClusterStatus that describe the node's apps."""
    return {
        "apps": inspection.states(),
        "stopped_imports": originals.list_stopped(),
        "lacks_supervisor_image": runtime.lacks_supervisor_image(),
        "crashes": crashes.read(),
        "oom_kills": oom_kills.read(),
        "absent_disks": sorted({*mounts.expected()} - mounts.known().keys()),
    }


def _b2(command: str) -> str:
    """Return the b2 command's version from its package metadata; running it takes seconds on a small board."""
    folder = os.path.dirname(os.path.dirname(os.path.realpath(command)))
    for path in glob.glob(f"{glob.escape(folder)}/lib/python3*/site-packages/b2-*.dist-info"):
        return os.path.basename(path)[len("b2-") : -len(".dist-info")]
    return ""


def _node(node: dict[str, Any]) -> SwarmNode:
    manager = node.get("ManagerStatus") or {}
    labels = node.get("Spec", {}).get("Labels") or {}
    return SwarmNode(
        id=node["ID"],
        # A node that has joined and not yet reported has no description.
        name=((node.get("Description") or {}).get("Hostname") or node["ID"])[:MAX_HOSTNAME],
        state=node["Status"]["State"],
        manager=bool(manager),
        # A reinstalled board answers at the address of its stale entry, so the engine still calls that one reachable.
        reachable=manager.get("Reachability") == "reachable" and node["Status"]["State"] != "down",
        leader=bool(manager.get("Leader")),
        is_active=node.get("Spec", {}).get("Availability", "active") == "active",
        vouched=remote_placement.MEMBER in labels,
        data={key: value for key, value in labels.items() if service_data.is_node_label(key)},
    )


def _record(entries: Any) -> dict[str, Any]:
    try:
        return json.loads(base64.b64decode(entries[0]["Value"]))
    except (TypeError, IndexError, KeyError, ValueError, RecursionError):  # a worker can write deeply nested JSON
        return {}


def _published(entries: Any) -> dict[str, Published]:
    """Return node -> what it publishes; empty values for a damaged entry."""
    found = {}
    for entry in entries or []:
        record = _record([entry])
        if not isinstance(record, dict):
            record = {}
        previous: list[Any] = record["previous"] if isinstance(record.get("previous"), list) else []
        found[entry["Key"].rpartition("/")[2]] = Published(
            node_id=record["node_id"] if isinstance(record.get("node_id"), str) else "",
            previous=[node_id for node_id in previous if isinstance(node_id, str)],
        )
    return found


def maintenance(entries: Any) -> dict[str, dict[str, str]]:
    """Return {name: what Consul records} of the nodes in maintenance, from the answer to `MAINTENANCE`."""
    found = {}
    for entry in entries or []:
        record = _record([entry])
        if isinstance(record, dict):
            found[entry["Key"].rpartition("/")[2]] = {key: str(value or "") for key, value in record.items()}
    return found
