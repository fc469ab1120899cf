"""Prints the picture of the cluster, as text and as JSON."""

from __future__ import annotations

import json
from typing import Any

from rich.console import Console
from rich.table import Table

from rpiomega.health.doctor.finding import Finding
from rpiomega.health.doctor.report import STYLES
from rpiomega.health.status.view import Picture, Quorum
from rpiomega.node.backup import BackupState
from rpiomega.node.steps.cluster import ClusterStatus
from rpiomega.remote.report import age, local

CLOCK_SKEW = 3600  # seconds that clocks may differ


def rows(picture: Picture) -> list[dict[str, Any]]:
    """Return one dict per node of the site: name, address, roles, swarm, consul, docker, b2, containers.

    With `backup` and `proven` where the site has backups.
    """
    found = []
    for name, node in picture.site.nodes.items():
        fact = picture.facts.get(name, ClusterStatus())
        found.append(
            {
                "name": name,
                "address": node.address,
                "roles": node.roles,
                "swarm": _swarm(picture, name),
                "consul": _consul(picture, name),
                "docker": fact.swarm.version,
                "b2": fact.b2,
                "containers": fact.swarm.running,
                **_backup(picture, name),
            }
        )
    return found


def backup_cells(facts: BackupState | None) -> tuple[str, str]:
    """Return the columns BACKUP and PROVEN of a node: an age or `never`, and what runs or failed; "" if not asked."""
    if not facts:
        return "", ""
    state, now = facts.state, facts.now
    success, proven = state.get("success"), state.get("proven")
    saved, proof = _age(success, now), _age(proven, now)
    if facts.running == "backup":
        saved += ", running"
    elif state.get("last") and not state["last"].get("ok"):
        saved += ", failed"
    if facts.running == "drill":
        proof += ", running"
    elif state.get("drill") and not state["drill"].get("ok"):
        proof += ", failed"
    return saved, proof


def _age(at: float | None, now: float) -> str:
    if not at:
        return "never"
    return "in the future" if at - now > CLOCK_SKEW else age(now - at)


def _backup(picture: Picture, name: str) -> dict[str, str]:
    if not picture.site.backup.bucket:
        return {}
    return dict(zip(("backup", "proven"), backup_cells(picture.backups.get(name)), strict=True))


def _swarm(picture: Picture, name: str) -> str:
    now_is = _member(picture, name)
    return f"{now_is}, maintenance" if name in picture.maintenance else now_is


def _member(picture: Picture, name: str) -> str:
    if name not in picture.facts:
        known = (one.state for one in picture.swarm_nodes if one.name == name and not one.is_former)
        return next(known, "unknown")
    swarm = picture.facts[name].swarm
    if swarm.state != "active":
        return swarm.state or "no engine"
    if picture.unlisted(name):
        return "not in the node list"
    role = "manager" if swarm.manager else "worker"
    return f"{role}, leader" if name == picture.swarm_leader else role


def _consul(picture: Picture, name: str) -> str:
    member = picture.members.get(name)
    if not member:
        return "absent" if name in picture.facts or picture.members else "unknown"
    kind = "leader" if name == picture.consul_leader else "server" if member.server else "client"
    return f"{member.state}, {kind}"


def text(out: Console, picture: Picture, findings: list[Finding]) -> None:
    """Print the table, the two quorums, and each finding with its hint."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    saved = ("BACKUP", "PROVEN") if picture.site.backup.bucket else ()
    for column in ("NODE", "ADDRESS", "ROLES", "SWARM", "CONSUL", "DOCKER", "B2", "CONTAINERS", *saved):
        table.add_column(column)
    for row in rows(picture):
        table.add_row(
            row["name"],
            row["address"],
            ",".join(row["roles"]),
            row["swarm"],
            row["consul"],
            row["docker"],
            row["b2"],
            str(row["containers"] or ""),
            *(row[column.lower()] for column in saved),
        )
    out.print(table)
    swarm = f"swarm {picture.cluster_id}".strip()
    # Only a manager knows of a swarm; of Consul each node does.
    nobody = "not there yet" if picture.asked_manager else "unknown, no manager was asked"
    out.print(f"{swarm}: {_words(picture, picture.swarm, picture.swarm_leader, nobody)}", highlight=False)
    stale = " (stale: what the agents remember)" if picture.consul_stale else ""
    silent = all(fact.consul.error and fact.b2 for fact in picture.facts.values())  # b2: the states were applied
    words = _words(
        picture, picture.consul, picture.consul_leader, "unknown, no agent answers" if silent else "not there yet"
    )
    out.print(f"Consul: {words}{stale}", highlight=False)
    for found in findings:
        out.print(f"[{STYLES[found.severity]}]{found.severity}[/] [bold]{found.node}[/]: ", end="", highlight=False)
        out.print(local(f"{found.what}; {found.why}"), markup=False, highlight=False, soft_wrap=True)
        out.print(f"  hint: {found.hint}", markup=False, highlight=False, soft_wrap=True)


def _words(picture: Picture, quorum: Quorum, leader: str, nobody: str) -> str:
    if not quorum.total:
        return nobody if picture.facts else "unknown, no node was reached"
    state = f"leader {leader}" if leader else "no leader"
    return f"{state}, {quorum.up} of {quorum.total} voters answer, {quorum.to_lose} more may fail"


def as_json(picture: Picture, findings: list[Finding]) -> str:
    """Return everything as one JSON document."""

    def quorum(found: Quorum, leader: str) -> dict[str, Any]:
        words = {"leader": leader, "voters": found.total, "up": found.up, "to_lose": found.to_lose}
        return {**words, "quorum": bool(found.holds and leader)}

    return json.dumps(
        {
            "nodes": rows(picture),
            "swarm": {"cluster_id": picture.cluster_id, **quorum(picture.swarm, picture.swarm_leader)},
            "consul": {"stale": picture.consul_stale, **quorum(picture.consul, picture.consul_leader)},
            "findings": [found.as_dict() for found in findings],
        },
        indent=2,
    )
