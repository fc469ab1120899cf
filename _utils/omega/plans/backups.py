"""An app's backups, whichever node made them. The master reads the repositories, so a former node may be dead."""

from __future__ import annotations

from collections.abc import Collection

from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.records.placement_history import AppBackup, newest_backup
from omega.backup.restore import calls
from omega.backup.restore.calls import BackupContents
from omega.plans.cluster import Cluster
from omega.system import rfc3339, units
from omega.system.errors import Refused


def list_all(cluster: Cluster, apps: Collection[str], source: str = "") -> dict[str, list[AppBackup]]:
    """Return the backups of each app, oldest first. `source`: as for `AppCatalog.backups`. Raise Failure."""
    return cluster.query(cluster.site.master, calls.list_app_backups, list(apps), source)


def find(cluster: Cluster, app: str, at: float, source: str = "") -> AppBackup:
    """Return the `newest_backup` of an app. Raise Refused (``no_backup``) if there is none."""
    return _choose(list_all(cluster, [app], source)[app], app, at, source)


def find_with_contents(cluster: Cluster, app: str, at: float, source: str) -> tuple[AppBackup, BackupContents]:
    """Return the results of `find` and `read_contents`, for which the master lists the repositories only once."""
    found = cluster.query(cluster.site.master, calls.find_app_backups, app, at, source)
    backup = _choose(found.backups, app, at, source)
    return backup, found.contents or read_contents(cluster, app, backup)


def _choose(backups: list[AppBackup], app: str, at: float, source: str) -> AppBackup:
    if backup := newest_backup(backups, at):
        return backup
    if backups:
        oldest = rfc3339.local(backups[0].time)
        raise Refused("no_backup", f"the oldest backup of {app} is from {oldest}", "use a later --at")
    if source:
        raise Refused("no_backup", f"{source} has no backup of {app}", f"see `rpiomega backup list --app {app}`")
    raise Refused("no_backup", f"{app} has no backup yet", "`rpiomega backup now` creates one")


def describe(app: str, backup: AppBackup) -> list[str]:
    """Return a line for a backup, and a warning if it seems incomplete."""
    lines = [f"{app}: backup of {rfc3339.local(backup.time)} from {backup.node}, {units.size(backup.size)}"]
    if backup.missing:
        cause = f"unlike the backup before, it has no snapshot of {', '.join(backup.missing)}"
        lines.append(f"warning: {cause}; see `rpiomega backup list --app {app}`")
    return lines


def read_contents(cluster: Cluster, app: str, backup: AppBackup) -> BackupContents:
    """Return what a backup has, without changing anything. Raise Failure if it is unreadable or damaged."""
    master = cluster.site.master
    return cluster.query(master, calls.read_app_backup, app, backup.snapshots, backup.repository, backup.target)


def provide(cluster: Cluster, app: str, backup: AppBackup, node: str, path: str = "") -> list[str]:
    """
    Return the IDs under which a node can read a backup, after copying it to the node's repository if needed.

    :param path: the node needs only this path of the app
    :raises Failure: the copy has failed; another call continues it
    """
    if backup.repository == node:
        return backup.snapshots
    cluster.warn(f"copying from the backups of {backup.node} to those of {node}")
    master = cluster.site.master
    return cluster.call(master, calls.transfer, app, backup.snapshots, backup.repository, backup.target, node, path)


def stage(
    cluster: Cluster,
    node: str,
    version: AppVersion,
    snapshots: list[str],
    trees: list[Tree],
    places: dict[str, str],
    libraries: Collection[str] = (),
) -> None:
    """
    Write the verified content of trees beside the live data, which may be in use; see `omega.backup.restore.staging`.

    :param snapshots: from `provide`
    :param trees: with the node's real paths, each within the `BackupContents`
    :param places: {a tree's path: where its content goes}, on the same file system
    :param libraries: the paths of those trees of which the node needs only the files that it lacks
    :raises Failure: the backup is damaged, or does not fit; another call continues the download
    """
    cluster.call(node, calls.stage, version.without_settings(), snapshots, trees, places, list(libraries))
