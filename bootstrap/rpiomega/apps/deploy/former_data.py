"""Asks before a project starts on the data that a removed app or stack of the same name has left."""

from __future__ import annotations

from collections.abc import Collection

from omega.apps.data import storage
from omega.apps.model import image_names, permissions
from omega.apps.records import source_store
from omega.apps.records.record_store import DeploymentRecord, StackRecord
from omega.plans.base import Plan, Question
from omega.plans.cluster import Cluster
from omega.plans.deploy import DeployFacts
from omega.system import layout
from omega.system.service_data import PREFIXES, VOLUME


def confirm(cluster: Cluster, facts: DeployFacts, allow: Collection[str]) -> None:
    """Raise Refused (``former_data``) unless an app is the removed project itself, or the owner agrees."""
    record = facts.record
    name = record.version.name
    if facts.removed:
        _ask(cluster, name, record, facts.removed, [record.node], allow)
    elif not facts.previous:
        labelled = _labelled_volumes(cluster).get(record.node, set())
        if any(volume["name"] in labelled for volume in record.version.own_volumes()):  # the app would adopt it
            _ask(cluster, name, record, _read_outline(cluster, name), [record.node], allow)
        elif facts.report.has_data and (failed := _read_outline(cluster, name)) and failed.source != record.source:
            _ask(cluster, name, record, failed, [record.node], allow)  # a first deployment that failed has no record


def confirm_stack(cluster: Cluster, name: str, record: StackRecord, allow: Collection[str]) -> None:
    """Like `confirm`, for a stack that has neither a record nor services."""
    defined = {volume["name"] for volume in record.compose.get("volumes", {}).values() if not volume.get("external")}
    generated = tuple(f"{name}_{service}_" for service in record.services)  # for anonymous volumes, and an image's
    # A node that is down has only the labels; a global service, or a new swarm, has none.
    found = _labelled_volumes(cluster)
    for node, sizes in cluster.query_available(cluster.site.addresses, storage.find, name).items():
        found.setdefault(node, set()).update(sizes)
    nodes = [
        node for node in sorted(found) if any(item in defined or item.startswith(generated) for item in found[node])
    ]
    if nodes:
        _ask(cluster, name, record, _read_outline(cluster, name), nodes, allow)


def remember(cluster: Cluster, name: str, record: DeploymentRecord) -> None:
    """Have the master note which project may write data under a name. A failed deployment leaves data too."""
    if cluster.dry_run:
        return
    services = {service: {"image": image} for service, image in _programs(record)}
    outline = StackRecord(record.created, record.timeout, source=record.source, compose={"services": services})
    cluster.call(cluster.site.master, source_store.save_outline, layout.SECRETS, name, outline.to_text())


def _read_outline(cluster: Cluster, name: str) -> StackRecord | None:
    return cluster.query(cluster.site.master, source_store.read_outline, layout.SECRETS, name)


def _labelled_volumes(cluster: Cluster) -> dict[str, set[str]]:
    """Return {node: the volumes that its labels name}."""
    placement = cluster.placement
    prefix = PREFIXES[VOLUME]
    found: dict[str, set[str]] = {}
    for node_id, node in placement.swarm.nodes.items():
        if volumes := {label.removeprefix(prefix) for label in node.data if label.startswith(prefix)}:
            found.setdefault(placement.node_name(node_id), set()).update(volumes)
    return found


def _ask(
    cluster: Cluster,
    name: str,
    record: DeploymentRecord,
    removed: DeploymentRecord | None,
    nodes: list[str],
    allow: Collection[str],
) -> None:
    """`removed`: None if nobody knows what wrote the data."""
    if {permissions.FORMER_DATA, permissions.ALL}.intersection(allow):
        return
    if removed and removed.source == record.source and _programs(removed) <= _programs(record):
        return
    statement = f"{record.source} would start on the data that the removed {name} has left on {', '.join(nodes)}"
    if removed and removed.source:
        images = ", ".join(sorted({image for _, image in _programs(removed)}))
        statement += f"; that was {removed.source} with {images}"
    hint = (
        f"choose another name with --name, or delete that data with `rpiomega rm {name} --volumes`;"
        f" to use it, add {permissions.allow_options([permissions.FORMER_DATA])}"
    )
    cluster.execute(Plan([Question("former_data", statement, hint)], needs_confirmation=False))


def _programs(record: DeploymentRecord) -> set[tuple[str, str]]:
    """Return (service, its image without a tag) for all services."""
    return {(name, image_names.split_tag(service["image"])[0]) for name, service in record.services.items()}
