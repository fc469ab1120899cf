"""The section ``consul``: what this node's agent knows. It answers without a leader."""

from __future__ import annotations

import base64
import json
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Annotated, Any

from omega.agent import api
from omega.agent.board import Board
from omega.board import mark
from omega.health.facts.swarm import Engine, swarm_status
from omega.system.schema import Keys, Name

if TYPE_CHECKING:
    from omega.health.facts.model import FactsRequest

RAFT = "/v1/operator/raft/configuration?stale"
RECORD = "/v1/kv/rpiomega/swarm/record?stale"
PUBLISHED = "/v1/kv/rpiomega/swarm/nodes/?recurse&stale"
MAINTENANCE = "/v1/kv/rpiomega/swarm/maintenance/?recurse&stale"
# Consul's serf states by number (hashicorp/serf, serf/serf.go: MemberStatus).
MEMBER = {1: "alive", 2: "leaving", 3: "left", 4: "failed"}
SwarmRecord = Annotated[dict[str, Any], Keys({}, state=str, by=Name, cluster_id=Name)]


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
    the square of their number. It has no `peers`, which are Raft's voters.
    """

    error: str = ""
    members: dict[str, ConsulMember] = field(default_factory=dict)
    leader: str = ""
    peers: list[str] = field(default_factory=list)
    record: SwarmRecord = field(default_factory=dict)
    published: dict[str, Published] = field(default_factory=dict)
    maintenance: dict[Name, dict[str, str]] = field(default_factory=dict)


@dataclass(frozen=True)
class ConsulFacts:
    consul: ConsulStatus = field(default_factory=ConsulStatus)


def read(board: Board, request: FactsRequest, engine: Engine) -> ConsulFacts:
    """Return the section."""
    members, error = read_members(board)
    if error:
        return ConsulFacts(ConsulStatus(error=error))
    name = mark.of_board(board).node
    is_manager = swarm_status(engine).manager
    may_read_raft = is_manager or members.get(name, ConsulMember()).server
    leader, error = read_leader(board)
    status = ConsulStatus(
        error=error,
        members=members,
        leader=leader,
        peers=read_voters(board)[0] if may_read_raft else [],
        record=_record(api.consul(board, RECORD)[0]),
        published=_published(api.consul(board, PUBLISHED)[0]),
        maintenance=_maintenance(api.consul(board, MAINTENANCE)[0]),
    )
    return ConsulFacts(status if is_manager else as_seen_by(name, status))


def read_members(board: Board) -> tuple[dict[str, ConsulMember], str]:
    """Return the agents by name, and the error of the request."""
    entries, error = api.consul(board, "/v1/agent/members")
    members = {}
    for entry in entries or []:
        is_server = entry["Tags"].get("role") == "consul"
        members[entry["Name"]] = ConsulMember(MEMBER.get(entry["Status"], "unknown"), is_server, entry["Addr"])
    return members, error


def read_leader(board: Board) -> tuple[str, str]:
    """Return the leader's address, and the error of the request. Having no leader is no error."""
    leader, error = api.consul(board, "/v1/status/leader")
    return str(leader or "").rsplit(":", 1)[0], error


def read_voters(board: Board) -> tuple[list[str], str]:
    """Return the addresses of Raft's voters, and the error of the request. Only managers and servers may ask."""
    raft, error = api.consul(board, RAFT)
    voters = [server["Address"] for server in (raft or {}).get("Servers") or [] if server["Voter"]]
    return sorted(address.rsplit(":", 1)[0] for address in voters), error


def as_seen_by(name: str, consul: ConsulStatus) -> ConsulStatus:
    """Return what a node that is no manager reports: everything if it is a server, else the servers and itself."""
    servers = {other for other, member in consul.members.items() if member.server}
    if name in servers:
        return consul
    reported = servers | {name}
    return replace(
        consul,
        members={other: member for other, member in consul.members.items() if other in reported},
        published={other: ids for other, ids in consul.published.items() if other in reported},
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


def _maintenance(entries: Any) -> dict[str, dict[str, str]]:
    """Return {name: what Consul records} of the nodes in maintenance, from the answer to `MAINTENANCE`."""
    found = {}
    for entry in entries or []:
        record = _record([entry])
        if isinstance(record, dict):
            found[entry["Key"].rpartition("/")[2]] = {key: str(value or "") for key, value in record.items()}
    return found
