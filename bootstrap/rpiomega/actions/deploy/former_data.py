"""Asks before a project starts on the data that a removed app of the same name has left."""

from __future__ import annotations

from collections.abc import Collection

from omega.apps import permissions
from omega.apps.records.record_store import AppRecord
from omega.core import image_names
from omega.plans.base import Plan, Question
from omega.plans.cluster import Cluster
from omega.plans.deploy import DeployFacts

PERMISSION = "former-data"  # for --allow


def confirm(cluster: Cluster, facts: DeployFacts, allow: Collection[str]) -> None:
    """Raise Refused (``former_data``) unless it is the removed project itself, or the owner agrees."""
    removed, record = facts.removed, facts.record
    if not removed or {PERMISSION, permissions.ALL}.intersection(allow):
        return
    if removed.source == record.source and _programs(removed) <= _programs(record):
        return
    app = record.version.name
    images = ", ".join(sorted({image for _, image in _programs(removed)}))
    statement = (
        f"{record.source} would start on the data that {record.node} keeps of the removed app {app},"
        f" which was {removed.source} with {images}"
    )
    hint = (
        f"choose another name with --name, or delete that data with `rpiomega rm {app} --volumes`;"
        f" to use it, add {permissions.allow_options([PERMISSION])}"
    )
    cluster.execute(Plan([Question("former_data", statement, hint)], needs_confirmation=False))


def _programs(record: AppRecord) -> set[tuple[str, str]]:
    """Return (service, its image without a tag) for all services."""
    return {(name, image_names.split_tag(service["image"])[0]) for name, service in record.services.items()}
