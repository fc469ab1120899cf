"""The gate before every release: a version gets no permission and no public route unasked."""

from __future__ import annotations

import copy
import shlex
import time
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any

from omega.apps import naming
from omega.apps.records.record_store import ADDRESS_PERMISSION, PUBLIC_PERMISSION, DeploymentRecord
from omega.apps.version import AppVersion
from omega.core import routes
from omega.plans.base import Question
from omega.plans.cluster import Cluster
from omega.plans.facts import manager_logins


@dataclass(frozen=True)
class Admission:
    """The `record` to release, once the owner has agreed to the `questions`."""

    record: DeploymentRecord
    questions: list[Question]


def admit(
    cluster: Cluster, current: DeploymentRecord, target: DeploymentRecord, allow: Collection[str] = ()
) -> Admission:
    """Compare a release with the current one. `allow`: the values of --allow."""
    regained = sorted(target.permissions.keys() - current.permissions.keys() - set(allow))
    if not regained or "all" in allow:
        return Admission(target, [])
    statement = f"that version needs permissions which the app no longer has: {', '.join(regained)}"
    options = shlex.join(f"--allow={permission}" for permission in regained)
    return Admission(target, [Question("permission", statement, f"to give them back, add {options}")])


def earlier_record(
    cluster: Cluster, earlier: DeploymentRecord, current: DeploymentRecord, timeout: int
) -> DeploymentRecord:
    """Return `restored_record` with the current registry logins, for a release with this `timeout` in seconds."""
    record = replace(restored_record(earlier, current), created=time.time(), timeout=timeout)
    if any(name.startswith(PUBLIC_PERMISSION) for name in earlier.permissions.keys() - record.permissions.keys()):
        cluster.warn("warning: that version had a public route which you no longer share: its routes will be private")
    logins = record.app_version.logins | current.app_version.logins
    logins |= manager_logins(cluster, logins)
    return replace(record, version=replace(record.app_version, logins=logins))


def restored_record(earlier: DeploymentRecord, current: DeploymentRecord) -> DeploymentRecord:
    """Return an earlier record for the app's current node. It shares no route that the owner no longer shares."""
    earlier = _with_address_of(earlier, current)
    version = earlier.app_version.with_placement_of(current.app_version)
    record = replace(earlier, node=current.node, version=version.rejecting(_rejected(version, current.app_version)))
    record = replace(record, auto_update=current.auto_update, update_key=current.update_key)
    public = {name for name in earlier.permissions if name.startswith(PUBLIC_PERMISSION)}
    if public <= current.permissions.keys():
        return record
    permissions = {name: effect for name, effect in earlier.permissions.items() if name not in public}
    return replace(record, compose=_with_private_routes(earlier.compose), permissions=permissions)


def _with_address_of(earlier: DeploymentRecord, current: DeploymentRecord) -> DeploymentRecord:
    """Give a record the label and the permission of the current address. Another app may have the earlier one now."""
    address = current.app_version.address
    if earlier.app_version.address == address:
        return earlier
    stack = copy.deepcopy(earlier.compose)
    labels = stack["services"][naming.SUPERVISOR]["deploy"]["labels"]
    labels.pop(naming.ADDRESS_LABEL, None)
    permissions = dict(earlier.permissions)
    permissions.pop(ADDRESS_PERMISSION + earlier.app_version.address, None)
    if address:
        labels[naming.ADDRESS_LABEL] = address
        permissions[ADDRESS_PERMISSION + address] = current.permissions[ADDRESS_PERMISSION + address]
    return replace(earlier, compose=stack, permissions=permissions)


def _rejected(earlier: AppVersion, current: AppVersion) -> set[str]:
    """Return the digests that must not come back unasked. Undoing a rollback rejects nothing more."""
    rejected = set(current.rejected)
    if rejected & earlier.digests:
        return rejected
    return rejected | current.digests


def _with_private_routes(stack: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of a supervisor's stack in which no route answers the Internet."""
    stack = copy.deepcopy(stack)
    supervisor = stack["services"][naming.SUPERVISOR]
    for entry in supervisor.get(routes.EXTENSION, []):
        entry.pop("public", None)
    labels = supervisor["deploy"]["labels"]
    for key, value in labels.items():
        if key.lower().endswith(".entrypoints"):
            names = [routes.PUBLIC_ENTRY_POINTS.get(name, name) for name in routes.entry_point_names(value)]
            labels[key] = ",".join(names)
    return stack
