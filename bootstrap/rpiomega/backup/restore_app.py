"""`rpiomega restore app` and `restore file APP:PATH`, and the apps that the restore of their node has not covered."""

from __future__ import annotations

import posixpath
from collections.abc import Collection
from dataclasses import replace

from omega.apps.model import naming
from omega.apps.model.permissions import Footprint
from omega.apps.records import placement_history, record_store
from omega.apps.records.placement_history import AppBackup
from omega.apps.records.record_store import AppRecord
from omega.backup.restore.calls import RestoreRequest
from omega.plans import backups
from omega.plans.restore import AppRestoreOptions, gather, plan_restore, prepare
from omega.system import layout, rfc3339
from omega.system.errors import Failure
from omega.system.service_data import bound_folder, is_system_path, within
from rpiomega.apps import records
from rpiomega.apps.app_files import DeployedApp
from rpiomega.apps.cluster import SshCluster
from rpiomega.remote.session import Session


def restore_app(session: Session, name: str, options: AppRestoreOptions) -> None:
    """Restore an app after a confirmation. Raise as `omega.plans.restore.prepare`, or NodeError if it has failed."""
    records.require_own(session, name)
    session.require_confirmable()
    session.require_backups()
    cluster = SshCluster(session)
    with cluster.lock(name, options.timeout):
        cluster.execute(prepare(cluster, name, options))


def select_file_backup(app: DeployedApp, request: RestoreRequest) -> RestoreRequest | None:
    """Return the request for an app's file with the backup to use; None if a dry run would have to copy that first.

    :raises Refused: ``no_backup``
    """
    session = app.cluster.session
    version = app.record.version
    folders = {item["name"]: bound_folder(item.get("driver_opts", {})) for item in version.compose["volumes"].values()}
    path = posixpath.normpath(posixpath.join(folders.get(request.name, request.name), request.path))
    if not any(within(path, root) for root in version.data_roots()):
        return request  # such as a read-only host path, which belongs to the node
    placement_history_path = record_store.placement_history_path(layout.SECRETS, version.name)
    if all(
        assignment.node == app.node
        for assignment in app.cluster.query(session.site.master.name, placement_history.read, placement_history_path)
    ):
        return request

    session.require_backups()
    backup = backups.find(app.cluster, version.name, request.at)
    if backup.repository == app.node:
        return replace(request, at=backup.time)
    if request.dry_run:
        session.warn(*backups.describe(version.name, backup), f"would copy {path} from it to {app.node}")
        return None
    return replace(request, snapshots=backups.provide(app.cluster, version.name, backup, app.node, path))


def data_of_other_nodes(session: Session, node: str) -> list[str]:
    """Return the folders and volumes of the apps whose data is on a running node other than `node`.

    Without an answer of the swarm and the master, return none: an unused copy does less harm than a missing one.
    Host paths are left out, because other apps of `node` may use the same paths.
    """
    try:
        placement = SshCluster(session).placement
        deployed = record_store.intact_apps(records.read_texts(session))
    except Failure:
        return []
    data = []
    for app, record in deployed.items():
        if placement.holder(app) != node and not placement.is_lost(app):
            data.append(naming.folder_of(app))
            # A volume with a name of the owner's choice may also exist on `node`, for another app.
            volumes = [volume["name"] for volume in record.version.own_volumes()]
            data += [name for name in volumes if name.startswith(f"{app}_")]
    return data


def allowed_paths(session: Session, node: str) -> list[str]:
    """Return the host paths that the owner has allowed a node's apps and the stacks to write, such as /etc/pihole.

    Without an answer of the master, return none: the restore then names the system locations that it has refused.
    """
    try:
        deployed = record_store.intact(records.read_texts(session))
    except Failure:
        return []
    paths = set()
    for name, record in deployed.items():
        if not isinstance(record, AppRecord) or record.node == node:
            paths |= {mount.path for mount in Footprint.of(name, record).mounts if mount.writable}
    return sorted(path for path in paths if not is_system_path(path))


def restore_moved_apps(session: Session, nodes: Collection[str], at: float) -> list[str]:
    """Restore the apps that came to some restored nodes after their last backups.

    :param at: the Unix time up to which the nodes were restored
    :return: a line with the next step for each app that does not have its newest backup afterwards
    """
    apps = records.read_apps(session)
    cluster = SshCluster(session)
    apps = {name: replace(record, node=cluster.placement.holder(name) or record.node) for name, record in apps.items()}
    apps = {name: record for name, record in apps.items() if record.node in nodes}
    if not apps:
        return []
    problems = []
    for name, listed in backups.list_all(cluster, apps).items():
        record = apps[name]
        backup = placement_history.newest_backup(listed, at)
        if backup and backup.node != record.node and (cause := _restore_if_missing(cluster, record, backup)):
            command = f"rpiomega restore app {name} --node {record.node} --at '{rfc3339.local(backup.time)}'"
            problems.append(f"app {name}: its newest backup is from {backup.node}, but {cause}; next: {command}")
    return problems


def _restore_if_missing(cluster: SshCluster, record: AppRecord, backup: AppBackup) -> str:
    """Return why the app was not restored, or "". Older data may have been in use since, so the owner decides."""
    name = record.version.name
    if cluster.placement.holder(name) and not cluster.placement.is_data_missing(name):
        return f"the restore of {record.node} has brought older data"
    if backup.missing:
        return f"it lacks {', '.join(backup.missing)}"
    options = AppRestoreOptions(record.timeout)
    try:
        with cluster.lock(name, record.timeout):
            contents = backups.read_contents(cluster, name, backup)
            plan = plan_restore(gather(cluster, record, backup, contents, options), options)
            cluster.execute(replace(plan, needs_confirmation=False))  # the restore of its node was confirmed
    except Failure as error:
        return f"its restore has failed: {error.message}"
    return ""
