"""Findings about the owner's services and their data. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from omega.core import service_data
from omega.core.service_data import ANONYMOUS, DISPOSABLE, HERE, LABEL, MISSING, VOLUME, Data
from rpiomega.health.doctor.finding import Finding
from rpiomega.health.status.view import Entry, Picture
from rpiomega.node.steps.services import ENDED, Service

APPLY = "on the master: sudo salt '*' state.apply"


def check(picture: Picture) -> Iterator[Finding]:
    """Yield the findings of all services."""
    for name, service in picture.services.items():
        if not any(awaits(service, record) for record in picture.maintenance.values()):
            yield from _down(picture, name, service)
        yield from _unpinned(picture, name, service)
    yield from _copies(picture)
    yield from _unsaved(picture)
    yield from _anonymous(picture)


def awaits(service: Service, record: dict[str, str]) -> bool:
    """Return whether a service is stopped until the maintenance with this record ends."""
    return bool(service.awaits) and service.awaits == record.get("node_id")


def _down(picture: Picture, name: str, service: Service) -> Iterator[Finding]:
    """Yield a finding if fewer tasks run than should, with the cause if that is the node of its data."""
    # The swarm needs some seconds more than SSH to notice that a node is off.
    silent = [
        node for node in _entries(picture, service.nodes) if node.name in picture.unreached and node.state != "ready"
    ]
    running, by = service.running - len(silent), picture.reporter
    if running >= service.desired:
        return
    what = f"service {name}: {running} of {service.desired} tasks run"
    why, hint = service.error or "the swarm reports no error", f"on {by}: sudo docker service ps --no-trunc {name}"
    node = by
    if service.error == ENDED:
        why += ", as at a restart of its node, and its `restart_policy` does not start it again"
        hint = f"on {by}: sudo docker service update --detach --force {name}"
    for data in (one for one in service.data if one.kind != ANONYMOUS and one.label in service.pins):
        holder = _holder(picture, data)
        if holder is None:
            what += f": no node has its {data}"
            hint = f"restore it (docs/backup.md), then {APPLY}"
        elif holder.state != "ready":
            node, what = holder.name, f"{name} is down: its {data} is on {holder.name}, which is offline"
            hint = f"switch {node} on; if the board is lost: rpiomega replace {node}"
        elif holder.data[data.label] == MISSING:
            node, what = holder.name, f"{name} is down: its {data} is missing on {holder.name}"
            hint = _from_other_node(picture, data, node) or service_data.missing_hint(data, node)
        else:
            continue
        why = "it does not start without its data"
        break
    # One that moves off a node in maintenance may have no task for a moment.
    severity = "warning" if running or picture.maintenance and node == by else "error"
    yield Finding(node, "service", severity, what, why, hint)


def _from_other_node(picture: Picture, data: Data, holder: str) -> str:
    """Return the hint for a missing volume of which another node has a copy, as after `volume move`; else ""."""
    for node, facts in picture.facts.items():
        if node != holder and (copies := {data.source, f"{data.source}.moved"} & {*facts.volumes}):
            return (
                f"`rpiomega restore volume {data.source} --node {holder}`; if {holder} has no backup of it, {node} has "
                f"the volume {min(copies)}: docs/data.md, A node died after a move"
            )
    return ""


def _unsaved(picture: Picture) -> Iterator[Finding]:
    """Yield a finding for each node whose last backup was made before some data came there."""
    pinned = {one.label: one for service in picture.services.values() for one in service.data if one.source}
    for node in picture.swarm_nodes:
        last = (picture.backups[node.name].state.get("last") or {}) if node.name in picture.backups else {}
        listed = [*(last.get("groups") or ()), *(last.get("skipped") or ())]
        known = {name for one in listed for name in (one["name"].removeprefix("volume:"), *(one.get("volumes") or ()))}
        new = [str(one) for label, one in pinned.items() if node.data.get(label) == HERE and one.source not in known]
        if new and last.get("groups"):
            what, why = f"its last backup does not have {', '.join(new)}", "a new board would not get this data back"
            yield Finding(node.name, "backup-lacks", "warning", what, why, f"rpiomega backup now {node.name}")


def _unpinned(picture: Picture, name: str, service: Service) -> Iterator[Finding]:
    """Yield a finding if Swarm may start a service on a node that does not have its data."""
    data = [one for one in service.data if one.kind != ANONYMOUS]
    if not (data and service.mobile):
        return
    nodes = _entries(picture, service.nodes)
    node = nodes[0].name if len(nodes) == 1 else "NODE"
    labels = " ".join(f"--label-add {one.label}={HERE}" for one in data)
    constraints = " ".join(f"--constraint-add {one.constraint}" for one in data)
    hint = f"on a manager: docker node update {labels} {node} && docker service update --detach {constraints} {name}"
    stack = picture.site.swarm.stacks.get(service.of_stack)
    yield Finding(
        nodes[0].name if nodes else picture.reporter,
        "unpinned-data",
        "warning",
        f"service {name} has local data ({', '.join(map(str, data))}) and no constraint to its node",
        "after a reboot or a failure it may start on another node, with empty data",
        APPLY if stack else hint,
    )


def _copies(picture: Picture) -> Iterator[Finding]:
    """Yield a finding for each volume of a service that has data on a node where no service is meant to use it."""
    users: dict[str, list[Service]] = {}
    for service in picture.services.values():
        for data in (one for one in service.data if one.kind == VOLUME):
            users.setdefault(data.source, []).append(service)
    for volume, services in sorted(users.items()):
        data = Data(VOLUME, volume)
        having = {name for name, facts in picture.facts.items() if volume in facts.volumes}
        holder = _holder(picture, data) if any(data.label in one.pins for one in services) else None
        if holder and holder.data[data.label] == MISSING:
            continue  # the other copy is the only one: `_down` says how to use it
        used = {node.name for one in services for node in _entries(picture, one.nodes)} | (
            {holder.name} if holder else set()
        )
        split = len(used) > 1 and any(one.mobile for one in services)
        others = sorted(having - used) or sorted(having)[1:] * split
        if others and used and not any(one.everywhere for one in services):
            yield Finding(
                others[0],
                "volume-copies",
                "error",
                f"volume {volume} has data on {' and '.join(sorted(having | used))}",
                f"its services use that of {' and '.join(sorted(used))}; the other copy may have data that they lack",
                f"compare them (docs/data.md, A volume on two nodes); to drop the copy, on {others[0]}: "
                f"docker ps -aq --filter volume={volume} | xargs -r docker rm; docker volume rm {volume}",
            )


def _anonymous(picture: Picture) -> Iterator[Finding]:
    """Yield a finding for each service whose container writes to a volume that ends with its task."""
    found = {
        service: (node, paths) for node, facts in picture.facts.items() for service, paths in facts.anonymous.items()
    }
    for service, (node, paths) in sorted(found.items()):
        yield Finding(
            node,
            "anonymous-volume",
            "warning",
            f"service {service} keeps data in an anonymous volume at {', '.join(sorted({*paths}))}",
            "its next task gets an empty one",
            f"list `{paths[0]}` under its `volumes:` in a stack of the site file, which keeps the data; or under its "
            f"`labels:` write `{LABEL}: {DISPOSABLE}:{paths[0]}`",
        )


def _entries(picture: Picture, node_ids: list[str]) -> list[Entry]:
    return [node for node in picture.swarm_nodes if node.id in node_ids]


def _holder(picture: Picture, data: Data) -> Entry | None:
    """Return the entry that has the label of some data; a node that has joined again has two for a while."""
    holders = [node for node in picture.swarm_nodes if data.label in node.data]
    return max(holders, key=lambda node: node.state == "ready", default=None)
