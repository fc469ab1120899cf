"""Restore this node's files and volumes from its snapshots, and run restore drills.

All functions work with ``salt-call --local``, without a Salt master.
"""

from dataclasses import asdict

from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.backup import settings
from omega.backup.restore import calls, replacement
from omega.backup.restore import drill as drills
from omega.repository import catalog, restic
from omega.system import execution

__virtualname__ = "backup_restore"


def __virtual__():
    return __virtualname__


def _request(scope, at, dry_run, **fields):
    return calls.RestoreRequest(scope, at=catalog.parse_time(at) or 0.0, dry_run=bool(dry_run), **fields)


@execution.errors_of_node
def file(path, to=None, at=None, dry_run=False):
    """Restore a file or directory. If the current version differs, it is kept; see `rpiomega kept`.

    :param path: absolute path at the time of the backup
    :param to: restore into this directory instead, creating it if needed
    :param at: use the latest backup up to this time (2026-11-28, '2026-11-28 14:00' or Unix time); by default, the
        latest
    :param dry_run: report the actions without performing them
    :return: dict: what, snapshot (ID), time (Unix time), target, kept (path or ""), files, bytes, actions (one line per
        step), seconds
    :raises CommandExecutionError: no snapshot contains the path; a running container uses it; not enough space; another
        backup, restore or drill is running; restic failed

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.file /home/pi/notes.txt at='2026-11-28 14:00'
    """
    return calls.restore_file(_request("file", at, dry_run, path=str(path), to=to or ""))


@execution.errors_of_node
def app_file(app, name, path="", to=None, at=None, dry_run=False, snapshots=()):
    """Restore a file or directory in a mount of an app. The files that it replaces are kept; see `rpiomega kept`.

    :param app: the name of the app, which may be running
    :param name: the source of the mount: a path of this node, or the name of a volume
    :param path: relative to the mount; by default, the whole mount
    :param to: as for `file`
    :param at: as for `file`
    :param dry_run: report the actions without performing them
    :param snapshots: use these snapshots from `transfer`
    :return: as for `file`
    :raises CommandExecutionError: as for `file`; a link is on the way; this node lacks the lease of a replicated app

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.app_file shop /srv/rpiomega-data/shop/project/config settings.yaml
    """
    names = {"app": str(app), "name": str(name), "path": str(path), "to": to or ""}
    return calls.restore_app_file(_request("app_file", at, dry_run, snapshots=list(snapshots), **names))


@execution.errors_of_node
def volume(name, at=None, dry_run=False, force=False):
    """Restore a Docker volume or bind mount on this node.

    The data is written to a staging directory, verified and swapped with the current
    data, which is kept; see `rpiomega kept`. A dump is loaded with the command in the label
    rpiomega.backup.restore: in the running container, after dumping its database to the file `kept`, or otherwise in a
    temporary container without a network.

    :param name: volume name or bind mount path; a missing volume is created
    :param at: use the latest backup up to this time (2026-11-28, '2026-11-28 14:00' or Unix time); by default, the
        latest
    :param dry_run: report the actions without performing them
    :param force: restore even if the volume is in use: containers are paused for the swap and then restarted, and a
        running database is replaced
    :return: dict: the keys of `file`, plus in_use (container names) and stopped (services that did not restart; the
        exit code is then 1: run `docker service update --force NAME` on a manager)
    :raises CommandExecutionError: the volume is in use, or has an app's data; no snapshot contains it; not enough
        space; a dump is damaged; another backup, restore or drill is running; restic or Docker failed

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.volume db_data dry_run=True
    """
    report = calls.restore_volume(_request("volume", at, dry_run, name=str(name), force=bool(force)))
    if report["stopped"]:
        __context__["retcode"] = 1
    return report


@execution.errors_of_node
def node(at=None, dry_run=False, force=False, only=(), skip=(), allowed=()):
    """Restore this node's backup on its replacement board: `backup.paths` outside /etc, then all volumes.

    Current data that differs is kept; see `rpiomega kept`. A failed item does not stop the others. Login
    files such as .ssh/authorized_keys and .bashrc are restored as NAME.from-backup; a bind mount in a system location
    such as /etc or /var/lib is restored only if `allowed` or `backup.volumes` names it.

    :param at: use the latest backup up to this time (2026-11-28, '2026-11-28 14:00' or Unix time); by default, the
        latest backup from before this node was reinstalled, or else the latest
    :param dry_run: report the actions without performing them
    :param force: also restore volumes in use: containers are paused for the swap and then restarted
    :param only: list of names from `left` of an earlier restore; by default, everything is restored
    :param skip: list of the folders and volumes of the apps that other nodes have now
    :param allowed: list of the paths that this node's apps and stacks may write; `rpiomega` takes them from its records
    :return: dict: what, run (ID), snapshot, time, files, bytes, actions (one line per step), kept, seconds and left
        (items not restored: name, why, hint, failed); the exit code is 1 if an item failed
    :raises CommandExecutionError: there is no backup; the repository cannot be read

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.node dry_run=True
    """
    request = _request("node", at, dry_run, force=bool(force), only=only or [], skip=skip, allowed=allowed)
    report = calls.restore_node(request)
    if report["stopped"] or any(item["failed"] for item in report["left"]):
        __context__["retcode"] = 1
    return report


@execution.errors_of_node
def transfer(app, snapshots, source, target, to, path=""):
    """Copy a backup of an app to another node's repository, until the next `backup.forget`. Run it on the master.

    :param app: the app; no other data is copied
    :param snapshots: the backup's ``snapshots`` in `backup.list_apps`
    :param source: its ``repository``
    :param target: its ``target``
    :param to: the node that will restore it
    :param path: copy only this file or directory of the app
    :return: list: the IDs of the copies, for `stage`, `start_copy` and `app_file`
    :raises CommandExecutionError: this is not the master; there is no such repository or snapshot; restic failed

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.transfer shop '[ID]' rpiomega-2 disk rpiomega-3
    """
    return calls.transfer(str(app), snapshots, source, target, to, path)


@execution.errors_of_node
def app_contents(app, snapshots, source, target):
    """Return which version wrote a backup of an app, and which of the app's paths it has. Run it on the master.

    :param app: the app
    :param snapshots: the backup's ``snapshots`` in `backup.list_apps`
    :param source: its ``repository``
    :param target: its ``target``
    :return: dict: version (ID), trees (list of path, and the relative paths that are excluded) and media (the mounts
        that look like libraries in this backup)
    :raises CommandExecutionError: this is not the master; the backup lacks the app's folder; restic failed

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.app_contents shop '[ID]' rpiomega-2 disk
    """
    return asdict(calls.read_app_backup(str(app), snapshots, source, target))


@execution.errors_of_node
def find_app(app, at=0, source=""):
    """Return the backups of an app, and what the newest one has. Run it on the master.

    :param app: the app
    :param at: describe the newest backup up to this Unix time instead
    :param source: as for `backup.list_apps`
    :return: dict: backups (as from `backup.list_apps`) and contents (as from `app_contents`; None without that backup)
    :raises CommandExecutionError: as for these two

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.find_app shop
    """
    return asdict(calls.find_app_backups(str(app), at, source))


@execution.errors_of_node
def stage(version, snapshots, trees, places, libraries=()):
    """Write an app's data from a backup beside its live data, as `rpiomega restore app` does first.

    :param version: the text of the version that will run on it
    :param snapshots: the IDs of the backup's snapshots in this node's repository
    :param trees: as from `app_contents`, but with this node's real paths
    :param places: dict: for each tree's path, the path that gets its content; whatever is there is deleted
    :param libraries: the paths of those trees of which only the files are written that this node lacks
    :return: True
    :raises CommandExecutionError: not enough space; the backup is damaged; another backup, restore or drill is running

    CLI Example:

    .. code-block:: bash

        rpiomega restore app shop
    """
    calls.stage(AppVersion.from_text(version), snapshots, [Tree(**tree) for tree in trees], places, libraries)
    return True


@execution.errors_of_node
def start_copy(version, snapshots, timeout=300, dry_run=False):
    """Start a sealed copy of an app from a backup, for an hour, as `rpiomega try` does, but without a route.

    :param version: the text of the version to run. It has the app's secrets, so keep it off the command line
    :param snapshots: the IDs of the backup's snapshots
    :param timeout: seconds for the services to become ready
    :param dry_run: only check that the copy can be sealed, and fits
    :return: dict: size (bytes to restore), caveats (a line for each path that is not from the backup)
    :raises CommandExecutionError: the app has devices or privileges; not enough memory or space; the backup is damaged;
        the copy did not start; another backup, restore or drill is running

    CLI Example:

    .. code-block:: bash

        rpiomega try shop
    """
    return asdict(calls.start_copy(AppVersion.from_text(version), snapshots, float(timeout), dry_run))


@execution.errors_of_node
def finish():
    """Complete or roll back interrupted restores. The unit of `rpiomega restore` calls this when it stops.

    :return: list with one action line per restore
    :raises CommandExecutionError: Docker does not respond; another backup, restore or drill is running

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.finish
    """
    dirs = settings.BackupDirs()
    if not replacement.is_interrupted(dirs):
        return []
    with calls.optional_engine() as (client, _), replacement.transaction(client, dirs) as actions:
        return actions


@execution.errors_of_node
def drill():
    """Verify that the backups can be restored, without changing running services or backed-up data.

    Restores the latest snapshot of each group into a scratch directory, compares it with its manifest, runs the
    services' check commands on it, and has restic verify a subset of the repository. Starts a sealed copy of
    each app from its latest backup. A new app gets its first backup before that.

    :return: dict: started and ended (Unix time), ok, message, checks (list of name, ok, message, hint, note, seconds)
    :raises CommandExecutionError: backups are not configured; another backup, restore or drill is running

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.drill
    """
    with calls.optional_engine(timeout=1000) as (client, _):  # the checks that need Docker report its absence
        report = drills.Drill(restic.node_repository(), settings.BackupDirs(), client).run()
    if not report["ok"]:
        __context__["retcode"] = 1
    return report
