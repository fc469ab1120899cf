"""Back up this node with restic, and inspect its backups.

The configuration comes from ``/etc/rpiomega/backup``, which the state ``backup`` writes, so ``salt-call --local`` works
without a Salt master. No function takes or returns a secret. Errors are raised as ``CommandExecutionError`` with one
line that gives the cause and the next step.
"""

from dataclasses import asdict, replace

from salt.exceptions import CommandExecutionError

from omega.backup import progress, restic
from omega.backup import run as backup_run
from omega.backup import settings as backup_settings
from omega.backup import state as backup_state
from omega.consul import client as consul_client
from omega.core import consul_agent, layout
from omega.core.errors import Failure

__virtualname__ = "backup"
__func_alias__ = {"list_": "list"}

_MANAGEMENT_TOKEN = f"{layout.SECRETS}/consul/management.token"


def __virtual__():
    return __virtualname__


def _dirs():
    """Return the backup directories: the defaults, or `backup.*_dir` from the minion configuration."""
    opts = globals().get("__opts__") or {}
    names = {"settings": "backup.settings_dir", "state": "backup.state_dir", "run": "backup.run_dir"}
    return backup_settings.BackupDirs(**{key: opts[name] for key, name in names.items() if opts.get(name)})


def _load_config():
    """Return this node's (directories, settings, repository)."""
    dirs = _dirs()
    repository = restic.node_repository(dirs.settings)
    program = (globals().get("__opts__") or {}).get("backup.restic")
    return dirs, backup_settings.load(dirs.settings), replace(repository, program=program or repository.program)


def _failed(error):
    return CommandExecutionError(str(error))


def _consul_snapshot(folder):
    token = (globals().get("__opts__") or {}).get("backup.consul_token_file") or _MANAGEMENT_TOKEN
    result = __salt__["consul.snapshot_rotate"](path=folder, keep=1, token_file=token)
    if not result.get("res"):
        raise Failure(f"cannot take a Consul snapshot: {result.get('message')}", "see `consul members`")


def _consul():
    """Return a client for this node's Consul agent. It uses the agent's token, because a timer run has no pillar."""
    return consul_client.from_salt(__opts__, __pillar__, token=consul_agent.own_token())


def run(groups=None):
    """Back up this node. The timer ``rpiomega-backup`` calls this function.

    Depending on a volume's mode, its containers are paused or its services are stopped while it is read. A failed group
    does not stop the others. The exit code is 1 if ``ok`` is False.

    :param groups: group names as shown by `plan`, as a list or comma-separated; by default, all groups
    :return: dict: ``id``, ``started`` and ``ended`` (Unix time), ``ok``, ``message``, ``hint``, ``groups`` and
        ``skipped``. Each group has ``name``, ``mode``, ``snapshot``, ``bytes_added``, ``bytes_total``, ``files``,
        ``paused_seconds``, ``ok``, ``message`` and ``warnings``, plus ``stopped`` (service names) and
        ``stopped_seconds`` if services were stopped. Each skipped item has ``name``, ``why`` and ``hint`` (empty if the
        item was skipped deliberately).
    :raises CommandExecutionError: backups are not configured; another backup, restore or drill is running

    CLI Example:

    .. code-block:: bash

        salt-call --local --retcode-passthrough backup.run
        salt-call --local backup.run groups=volume:db_data
    """
    only = groups.split(",") if isinstance(groups, str) else groups or ()
    try:
        dirs, settings, repository = _load_config()
        report = backup_run.run(dirs, settings, repository, only, _consul_snapshot, consul=_consul)
    except (Failure, OSError) as error:
        raise _failed(error) from None
    if not report["ok"]:
        __context__["retcode"] = 1
    return report


def plan():
    """Return what a backup would save, skip and fail on, without changing anything.

    :return: dict: ``groups`` (list of ``name``, ``mode``, ``paths``, ``volumes``, ``containers``), ``skipped`` (list of
        ``name``, ``why``, ``hint``) and ``failed`` (list of ``name``, ``message``, ``hint``)
    :raises CommandExecutionError: backups are not configured; a Docker request failed

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.plan
    """
    try:
        dirs, settings, _ = _load_config()
        backup_plan, client = backup_run.current_plan(dirs, settings)
    except (Failure, OSError) as error:
        raise _failed(error) from None
    if client is not None:
        client.close()
    groups = [
        {
            "name": item.name,
            "mode": item.mode,
            "paths": [*item.paths],
            "volumes": [volume.name for volume in item.volumes],
            "containers": [container.name for container in item.containers],
        }
        for item in backup_plan.groups
    ]
    return {
        "groups": groups,
        "skipped": [asdict(item) for item in backup_plan.skipped],
        "failed": [{"name": item.name, "message": item.message, "hint": item.hint} for item in backup_plan.failed],
    }


def list_(group=None, latest=0):
    """Return the snapshots in this node's repository, oldest first.

    :param group: return only the snapshots of this group
    :param latest: maximum number of snapshots per path set; 0 for all
    :return: list of dicts: ``id``, ``time``, ``group``, ``mode``, ``run``, ``paths``, ``files``, ``bytes``
    :raises CommandExecutionError: the repository cannot be read

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.list group=files
    """
    try:
        tags = ["rpiomega", *([f"group={group}"] if group else [])]
        snapshots = restic.snapshots(_load_config()[2], tags, int(latest))
    except (Failure, OSError) as error:
        raise _failed(error) from None
    return [_summarize(item) for item in snapshots]


def _summarize(snapshot):
    tags = dict(tag.split("=", 1) for tag in snapshot.get("tags") or [] if "=" in tag)
    summary = snapshot.get("summary") or {}
    return {
        "id": snapshot["short_id"],
        "time": snapshot["time"],
        **{key: tags.get(key, "") for key in ("group", "mode", "run")},
        "paths": snapshot.get("paths") or [],
        "files": summary.get("total_files_processed"),
        "bytes": summary.get("total_bytes_processed"),
    }


def status():
    """Return the results of the last backup and drill, and the progress of a running one. Reads only local files.

    :return: dict: ``last`` (see `run`), ``success`` (Unix time of the last successful backup), ``drill``, ``proven``
        (Unix time of the last successful drill) and ``now`` (progress); each is None if there is none

    CLI Example:

    .. code-block:: bash

        salt-call --local backup.status
    """
    dirs = _dirs()
    return {**backup_state.read(dirs.state_file), "now": progress.read(dirs.progress)}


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
    try:
        dirs = _dirs()
        result = backup_run.release(dirs, backup_settings.load(dirs.settings))
    except (Failure, OSError) as error:
        raise _failed(error) from None
    if result["problems"]:
        __context__["retcode"] = 1
    return result
