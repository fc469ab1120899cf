"""The approval before every release: a version gets no permission and no public route unasked."""

from __future__ import annotations

import time
from collections.abc import Collection
from dataclasses import dataclass, replace

from omega.apps.model import exposure, permissions
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import ADDRESS_PERMISSION, PUBLIC_PERMISSION, AppRecord
from omega.plans.base import Question
from omega.plans.cluster import Cluster
from omega.plans.facts import manager_logins, read_neighbours, recorded_neighbours


@dataclass(frozen=True)
class Admission:
    """The `record` to release, once the owner has agreed to the `questions`."""

    record: AppRecord
    questions: list[Question]


def admit(cluster: Cluster, current: AppRecord, target: AppRecord, allow: Collection[str] = ()) -> Admission:
    """
    Compare an app's `target` with its `current` record, and with today's neighbours. The caller holds the app's lock.

    A missing permission is a question. Without that of a public route, the version runs with private routes.

    :param allow: the values of --allow
    """
    app = target.version.name
    comparison = permissions.compare(app, current, target, read_neighbours(cluster, app, current, target), allow)
    record = replace(target, permissions=comparison.wanted)
    public = [name for name in comparison.missing if name.startswith(PUBLIC_PERMISSION)]
    if public and not _may_publish(cluster, app, public):
        record = replace(
            record, routes=exposure.made_private(record.routes), permissions=_without_public(record.permissions)
        )
    return Admission(record, _questions(app, _without_public(comparison.missing)))


def admit_copy(cluster: Cluster, current: AppRecord, earlier: AppRecord, allow: Collection[str] = ()) -> list[Question]:
    """Return the questions before a sealed copy of an earlier version. Of all permissions, it uses only the paths."""
    app = current.version.name
    missing = permissions.compare(app, current, earlier, recorded_neighbours(cluster, app), allow).missing
    of_paths = ("path:", *permissions.OF_OVERLAPS)
    return _questions(app, {name: effect for name, effect in missing.items() if name.startswith(of_paths)})


def _questions(app: str, missing: dict[str, str]) -> list[Question]:
    if not missing:
        return []
    statement = f"that version of {app} {permissions.describe_missing(missing)}"
    return [Question("permission", statement, f"if you trust it, add {permissions.allow_options(missing)}")]


def _may_publish(cluster: Cluster, app: str, public: list[str]) -> bool:
    hosts = ", ".join(name.removeprefix(PUBLIC_PERMISSION) for name in public)
    cluster.warn(f"warning: at {hosts}, that version of {app} may show the Internet more than you share now")
    if cluster.ask("Make its routes public again?", False):
        return True
    cluster.warn(f"warning: all its routes will be private; to share them, add {permissions.allow_options(public)}")
    return False


def _without_public(effects: dict[str, str]) -> dict[str, str]:
    return {name: effect for name, effect in effects.items() if not name.startswith(PUBLIC_PERMISSION)}


def earlier_record(cluster: Cluster, earlier: AppRecord, current: AppRecord, timeout: int) -> AppRecord:
    """Return `restored_record` with the current registry logins, for a release with this `timeout` in seconds."""
    record = replace(restored_record(earlier, current), created=time.time(), timeout=timeout)
    logins = record.version.logins | current.version.logins
    logins |= manager_logins(cluster, logins)
    return replace(record, version=replace(record.version, logins=logins))


def restored_record(earlier: AppRecord, current: AppRecord) -> AppRecord:
    """Return an earlier record for the app's current node. Release it only through `admit`."""
    earlier = _with_address_of(earlier, current)
    version = earlier.version.with_placement_of(current.version)
    record = replace(earlier, node=current.node, version=version.rejecting(_rejected(version, current.version)))
    return replace(record, auto_update=current.auto_update, update_key=current.update_key, proxied=current.proxied)


def _with_address_of(earlier: AppRecord, current: AppRecord) -> AppRecord:
    """Give a record the permission of the current address. Another app may have the earlier one now."""
    address = current.version.address
    if earlier.version.address == address:
        return earlier
    allowed = dict(earlier.permissions)
    allowed.pop(ADDRESS_PERMISSION + earlier.version.address, None)
    if address:
        allowed[ADDRESS_PERMISSION + address] = current.permissions[ADDRESS_PERMISSION + address]
    return replace(earlier, permissions=allowed)


def _rejected(earlier: AppVersion, current: AppVersion) -> set[str]:
    """Return the digests that must not come back unasked. Undoing a rollback rejects nothing more."""
    rejected = set(current.rejected)
    if rejected & earlier.digests:
        return rejected
    return rejected | current.digests
