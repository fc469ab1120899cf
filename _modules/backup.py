"""Back up this node with restic, list its snapshots and, on the master, apply the retention policy.

The configuration comes from ``/etc/rpiomega/backup``, which the state ``backup`` writes, so ``salt-call --local`` works
without a Salt master. No function takes or returns a secret. Errors are raised as ``CommandExecutionError`` with one
line that gives the cause and the next step.
"""

from dataclasses import asdict, replace

from salt.exceptions import CommandExecutionError

from omega.agent import rpc
from omega.apps.data import snapshots as checkpoint_snapshots
from omega.backup import calls, first_backup, retention
from omega.backup import run as backup_run
from omega.backup import settings as backup_settings
from omega.backup.restore.calls import list_app_backups
from omega.repository import restic
from omega.repository.errors import disk_errors
from omega.system import execution, layout
from omega.system.errors import Failure

__virtualname__ = "backup"
__func_alias__ = {"list_": "list"}


def __virtual__():
    return __virtualname__


def _dirs():
    """Return the backup directories: the defaults, or `backup.*_dir` from the minion configuration."""
    names = {"settings": "backup.settings_dir", "state": "backup.state_dir", "run": "backup.run_dir"}
    return backup_settings.BackupDirs(**{key: __opts__[name] for key, name in names.items() if __opts__.get(name)})


def _load_config():
    """Return this node's (directories, settings, repository)."""
    dirs = _dirs()
    repository = restic.node_repository(dirs.settings)
    program = __opts__.get("backup.restic")
    return dirs, backup_settings.load(dirs.settings), replace(repository, program=program or repository.program)


def _consul_snapshot(folder):
    token = __opts__.get("backup.consul_token_file") or layout.CONSUL_MANAGEMENT_TOKEN
    result = __salt__["consul.snapshot_rotate"](path=folder, keep=1, token_file=token)
    if not result.get("res"):
        raise Failure(f"cannot take a Consul snapshot: {result.get('message')}", "see `consul members`")


@execution.errors_of_node
def run(groups=None):
    """Back up this node. The timer ``rpiomega-backup`` calls this function.

    Depending on a volume's mode, its containers are paused for a moment. A failed group does not stop the others.
    The exit code is 1 if ``ok`` is False.

    :param groups: group names as shown by `plan`, as a list or comma-separated; by default, all groups
    :return: dict: ``id``, ``started`` and ``ended`` (Unix time), ``ok``, ``message``, ``hint``, ``groups`` and
        ``skipped``. Each group has ``name``, ``mode``, ``snapshot``, ``bytes_added``, ``bytes_total``, ``files``,
        ``paused_seconds``, ``ok``, ``message`` and ``warnings``. Each skipped item has ``name``, ``why`` and ``hint``
        (empty if the item was skipped deliberately).
    :raises CommandExecutionError: backups are not configured; another backup, restore or drill is running

    CLI Example:

    .. code-block:: bash

        salt-call --local --retcode-passthrough backup.run
        salt-call --local backup.run groups=volume:db_data
    """
    only = groups.split(",") if isinstance(groups, str) else groups or ()
    with disk_errors("backup"):
        dirs, settings, repository = _load_config()
        report = backup_run.run(dirs, settings, repository, only, _consul_snapshot)
    if not report["ok"]:
        __context__["retcode"] = 1
    return report


@execution.errors_of_node
def run_requested():
    """Take the first backup of each new app and stack of this node. The unit ``rpiomega-backup-new`` calls this.

    Nothing else is saved or paused. A backup is postponed while a command changes its app, and while another backup, a
    restore or a drill runs or waits. A failure is recorded for ``rpiomega status``. The exit code is 1 only if no
    target was available: systemd then tries again after half an hour.

    :return: dict: for each app or stack that was not postponed, a report like that of `run`. If the data was left to
        the nightly backup, ``deferred`` says why.
    :raises CommandExecutionError: backups are not configured

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.run_requested
    """
    with disk_errors("backup"):
        reports = first_backup.run_in_background(*_load_config())
    if any(report.get("unavailable") for report in reports.values()):
        __context__["retcode"] = 1
    return reports


@execution.errors_of_node
def plan(volumes=None):
    """Return what a backup would save, skip and fail on, without changing anything.

    :param volumes: only these volume names and bind mounts, as a list or comma-separated; by default, everything
    :return: dict: ``groups`` (list of ``name``, ``mode``, ``paths``, ``volumes``, ``containers``, those of them that
        are ``paused``, ``from_snapshot`` for a replicated app, ``warnings``), ``skipped`` (list of ``name``, ``why``,
        ``hint``) and ``failed`` (list of ``name``, ``message``, ``hint``)
    :raises CommandExecutionError: backups are not configured; a Docker request failed

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.plan
    """
    names = volumes.split(",") if isinstance(volumes, str) and volumes else volumes or []
    return asdict(calls.read_backup_plan(names, _dirs()))


@execution.errors_of_node
def list_(volume=""):
    """Return the snapshots in this node's repository and in the retired ones that it may read, oldest first.

    :param volume: return only the snapshots that contain this volume or bind mount
    :return: list of dicts: ``id``, ``time`` (Unix time), ``group``, ``mode``, ``run``, ``paths``, and the ``target``
        that a restore would read: disk or bucket
    :raises CommandExecutionError: the repository cannot be read

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.list volume=db_data
    """
    return [asdict(snapshot) for snapshot in calls.snapshots_in(_load_config()[2], str(volume or ""))]


@execution.errors_of_node
def list_apps(names, source=""):
    """Return the backups of apps, from each node that had the app at the time. Run it on the master.

    :param names: the apps, as a list or comma-separated
    :param source: return only this node's backups, even those from a time when it did not have the app
    :return: dict: for each app a list, oldest first, of ``node``, ``repository``, ``target``, ``time`` (Unix time),
        ``snapshots`` (IDs), ``size`` (bytes) and ``missing`` (the volumes that only the backup before has)
    :raises CommandExecutionError: this node is not the master; a repository cannot be read

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.list_apps shop
    """
    if not isinstance(names, list):
        names = str(names).split(",")
    return rpc.to_json(list_app_backups(names, source))


@execution.errors_of_node
def acknowledge():
    """End the finding and the alert about the snapshots that have vanished from this node's repositories so far.

    :return: their number
    :raises CommandExecutionError: the state file cannot be written

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.acknowledge
    """
    return calls.acknowledge_vanished(_dirs())


@execution.errors_of_node
def release():
    """Clean up after a killed backup: unpause the containers that it paused and record it as interrupted.

    The systemd unit calls this after every backup. It does nothing after a backup that finished.

    :return: dict: ``unpaused`` (container names), ``problems`` (error messages; the exit code is 1 if there are any)
        and ``interrupted`` (bool)
    :raises CommandExecutionError: a backup is running; containers are paused and Docker does not respond

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.release
    """
    with disk_errors("backup"):
        dirs = _dirs()
        result = backup_run.release(dirs, backup_settings.load(dirs.settings))
    if result["problems"]:
        __context__["retcode"] = 1
    return result


@execution.errors_of_node
def extract(snapshot, target):
    """Copy the files of an update's checkpoint into a new directory, each under its full path. Changes no app.

    :param snapshot: as the failed update has printed it. Without ``id:``, Salt would read some IDs as numbers
    :param target: an absolute path that does not exist yet
    :return: `target`
    :raises CommandExecutionError: the target exists; there is no such snapshot; restic failed

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.extract id:1a2b3c4d /srv/failed
    """
    _, _, repository = _load_config()
    checkpoint_snapshots.extract(repository, str(snapshot).removeprefix("id:"), target)
    return target


@execution.errors_of_node
def forget(folder=layout.BACKUP_CONFIG, record=layout.RETENTION_RECORD, program="restic"):
    """Forget the snapshots that ``backup.keep`` does not retain, and prune the repository of each node.

    The timer ``rpiomega-backup-forget`` calls this function on the master.

    A repository with a snapshot dated in the future is skipped and reported, because restic counts back from the latest
    snapshot and would expire all others. Pruned data stays hidden in the bucket for ``backup.hidden_days`` days;
    the disk keeps all snapshots for that long.

    :param folder: configuration directory that the state ``backup`` writes on the master
    :param record: file to write the result to
    :param program: the restic executable
    :return: dict: node -> snapshot counts ``{"kept", "removed"}``
    :raises CommandExecutionError: this node is not the master, or a repository failed (one line each; the others are
        still processed)

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.forget
    """
    results = retention.forget_all(folder, record, program)
    errors = [f"{node}: {item['message']}; {item['hint']}" for node, item in results.items() if not item["ok"]]
    if errors:
        raise CommandExecutionError("\n".join(errors))
    return {node: {"kept": item["kept"], "removed": item["removed"]} for node, item in results.items()}
