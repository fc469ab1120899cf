"""An app's backups, whichever node made them. The master reads the repositories, so a former node may be dead."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import asdict, dataclass, field
from typing import Any

from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.records.placement_history import AppBackup, newest_backup
from omega.plans.cluster import Cluster
from omega.system import rfc3339, schema, units
from omega.system.errors import Refused


@dataclass(frozen=True)
class BackupContents:
    """
    What a backup has of the data of an app's current version, and of the version that wrote it.

    :param version: the ID of the latter, which is untrusted
    :param trees: with the paths as the versions write them, the app's folder first; an external volume has its name as
        its path. They exclude what no snapshot or dump of the backup has
    :param media: those of the mounts, written in the same way, whose files in the backup look like a library
    """

    version: str
    trees: list[Tree]
    media: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class _FoundBackups:
    """The answer of `backup_restore.find_app`."""

    backups: list[AppBackup]
    contents: Any


def list_all(cluster: Cluster, apps: Collection[str], source: str = "") -> dict[str, list[AppBackup]]:
    """Return the backups of each app, oldest first. `source`: as for `backup.list_apps`. Raise Failure."""
    arguments = {"names": list(apps), "source": source}
    listed = cluster.call_salt(cluster.site.master, "backup.list_apps", arguments, read_only=True, local=True)
    return dict(_decode(cluster, dict[str, list[AppBackup]], listed))


def find(cluster: Cluster, app: str, at: float, source: str = "") -> AppBackup:
    """Return the `newest_backup` of an app. Raise Refused (``no_backup``) if there is none."""
    return _choose(list_all(cluster, [app], source)[app], app, at, source)


def find_with_contents(cluster: Cluster, app: str, at: float, source: str) -> tuple[AppBackup, BackupContents]:
    """Return the results of `find` and `read_contents`, for which the master starts Salt and lists only once."""
    arguments = {"app": app, "at": at, "source": source}
    answer = cluster.call_salt(cluster.site.master, "backup_restore.find_app", arguments, read_only=True, local=True)
    found: _FoundBackups = _decode(cluster, _FoundBackups, answer)
    return _choose(found.backups, app, at, source), _decode(cluster, BackupContents, found.contents)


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
    function = "backup_restore.app_contents"
    answer = cluster.call_salt(cluster.site.master, function, _arguments(app, backup), read_only=True, local=True)
    contents: BackupContents = _decode(cluster, BackupContents, answer)
    return contents


def provide(cluster: Cluster, app: str, backup: AppBackup, node: str, path: str = "") -> list[str]:
    """
    Return the IDs under which a node can read a backup, after copying it to the node's repository if needed.

    :param path: the node needs only this path of the app
    :raises Failure: the copy has failed; another call continues it
    """
    if backup.repository == node:
        return backup.snapshots
    cluster.warn(f"copying from the backups of {backup.node} to those of {node}")
    arguments = {**_arguments(app, backup), "to": node, "path": path}
    copies = cluster.call_salt(cluster.site.master, "backup_restore.transfer", arguments, local=True, detach=True)
    return list(_decode(cluster, list[str], copies))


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
    arguments: dict[str, Any] = {
        "version": version.without_settings().to_text(),
        "snapshots": snapshots,
        "trees": [asdict(tree) for tree in trees],
        "places": places,
    }
    if libraries:
        arguments["libraries"] = list(libraries)
    cluster.call_salt(node, "backup_restore.stage", arguments, local=True, detach=True)


def _arguments(app: str, backup: AppBackup) -> dict[str, Any]:
    return {"app": app, "snapshots": backup.snapshots, "source": backup.repository, "target": backup.target}


def _decode(cluster: Cluster, kind: Any, answer: Any) -> Any:
    try:
        return schema.decode(kind, answer, "backups")
    except ValueError as error:
        hint = "run `rpiomega apply` in case its modules are outdated"
        raise Refused("invalid_answer", f"invalid answer: {error}", hint, cluster.site.master) from None
