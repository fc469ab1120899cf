"""
Restore files and volumes of this node from its snapshots, and prove that they can be restored (the drill).

No function needs a Salt master: the drill's timer runs `salt-call --local backup_restore.drill`.
"""

import contextlib

from omega.backup import drill as drills
from omega.backup import restic, restore, restore_node, restore_volume, settings
from omega.core import execution
from omega.docker import engine

__virtualname__ = "backup_restore"


def __virtual__():
    return __virtualname__


@execution.errors_of_node
def file(path, to=None, at=None, dry_run=False, force=False):
    """
    Restore a file or a folder of this node. If the present one differs, it is kept as NAME.before-restore-DATE.

    :param path: its absolute path as it was saved
    :param to: restore into this folder instead; it is created if it is missing
    :param at: take the newest snapshot up to then (2026-11-28, '2026-11-28 14:00', or seconds since 1970); default: now
    :param dry_run: return what would be done, write nothing
    :param force: do not keep the present file or folder
    :return: dict: what, snapshot (its ID), time (seconds since 1970), target, kept (path, or ""), files, bytes,
        actions (a line for each step), seconds
    :raises CommandExecutionError: no snapshot has the path; a running container uses it; no space; another run works;
        restic failed

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.file /home/pi/notes.txt at='2026-11-28 14:00'
    """
    wanted = restore.Wanted(at, bool(dry_run), bool(force))
    with contextlib.ExitStack() as stack:
        client = None
        with contextlib.suppress(engine.EngineError):  # then no container runs
            client = stack.enter_context(_engine())
        return restore.restore_file(restic.own(), str(path), wanted, to, settings.Places(), client).data()


@execution.errors_of_node
def volume(name, at=None, dry_run=False, force=False):
    """
    Restore a Docker volume of this node. The saved data is written beside the present data, compared with the manifest
    of the snapshot, and then exchanged for it; the present data is kept as _data.before-restore-DATE. A volume that is
    saved as a dump is restored by the command of the label rpiomega.backup.restore: in the running container, whose
    database is first dumped to the file `kept`, or else in a temporary container without a network.

    :param name: the volume's name; a missing volume is created
    :param at: take the newest snapshot up to then (2026-11-28, '2026-11-28 14:00', or seconds since 1970); default: now
    :param dry_run: return what would be done, write nothing
    :param force: also while containers use it: they are paused for the exchange, then restarted; also into a running
        database
    :return: dict: as `file` returns it, in_use (the names of the containers that use it) and stopped (services that do
        not run again; then the exit code is 1: run `docker service update --force NAME` on a manager)
    :raises CommandExecutionError: containers use it; no snapshot has it; no space; the restored data is not what the
        manifest says; another run works; restic or the engine failed

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.volume db_data dry_run=True
    """
    with _engine() as client:
        wanted = restore.Wanted(at, bool(dry_run), bool(force))
        report = restore_volume.restore_volume(restic.own(), client, str(name), wanted, settings.Places())
    if report.stopped:
        __context__["retcode"] = 1
    return report.data()


@execution.errors_of_node
def node(at=None, dry_run=False, force=False, only=()):
    """
    Restore what a backup run of this node saved, on the board that replaces it: folders of `backup.paths` outside /etc,
    then all volumes. Present data that differs is kept as NAME.before-restore-DATE. If one of them fails, the others
    are still restored.

    :param at: take the newest run up to then (2026-11-28, '2026-11-28 14:00', or seconds since 1970); default: the
        newest run from before this card's first run, or of this card if there is none
    :param dry_run: return what would be done, write nothing
    :param force: also volumes that containers use: they are paused for the exchange, then restarted
    :param only: restore only these, a list of names from `left` of an earlier restore; default: all
    :return: dict: what, run (its ID), snapshot, time, files, bytes, actions (a line for each step), kept, seconds and
        left (list of name, why, hint, failed); the exit code is 1 if one failed
    :raises CommandExecutionError: there is no run; the repository cannot be read

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.node dry_run=True
    """
    own = settings.load()
    try:
        client, problem = engine.connect(own.docker_url, timeout=300), ""
    except engine.EngineError as error:
        client, problem = None, error.cause
    try:
        wanted = restore.Wanted(at, bool(dry_run), bool(force))
        work = restore_node.Restore(restic.own(), client, own.node, wanted, settings.Places(), problem, only or ())
        report = work.run()
    finally:
        if client is not None:
            client.close()
    if report["stopped"] or any(one["failed"] for one in report["left"]):
        __context__["retcode"] = 1
    return report


@execution.errors_of_node
def finish():
    """
    Complete or undo the restores of volumes that were interrupted. The unit of `rpiomega restore` calls it at its end.

    :return: list of lines, one for each volume
    :raises CommandExecutionError: no engine answers; another run works

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.finish
    """
    places = settings.Places()
    names = restore_volume.pending(places)
    if not names:
        return []
    with _engine() as client, restore.alone(places):
        return [line for name in names for line in [restore_volume.finish(client, name, places)] if line]


@execution.errors_of_node
def drill():
    """
    Restore the newest snapshot of each group into a scratch folder, compare it with its manifest, run the services'
    check commands on it, and let restic read a part of the repository. It changes neither the running services nor the
    saved data.

    :return: dict: started, ended (seconds since 1970), ok, cause, checks (list of dicts: name, ok, cause, hint,
        seconds)
    :raises CommandExecutionError: another run works; this node has no backups

    CLI Example:

    .. code-block:: bash

        salt-call --local backup_restore.drill
    """
    own = settings.load()
    try:
        client = engine.connect(own.docker_url, timeout=1000)
    except engine.EngineError:
        client = None  # reported by the checks that need an engine
    try:
        report = drills.Drill(restic.own(), settings.Places(), client, download=own.download).run()
    finally:
        if client is not None:
            client.close()
    if not report["ok"]:
        __context__["retcode"] = 1
    return report


@contextlib.contextmanager
def _engine():
    client = engine.connect(settings.load().docker_url, timeout=300)
    try:
        yield client
    finally:
        client.close()
