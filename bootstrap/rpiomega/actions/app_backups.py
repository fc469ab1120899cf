"""An app's backups, whichever node made them. The master reads the repositories, so a former node may be dead."""

from __future__ import annotations

from collections.abc import Collection

from omega.apps.records.placement_history import AppBackup
from omega.core import rfc3339
from rpiomega.actions.managers import connect_master
from rpiomega.errors import Refused
from rpiomega.remote import boundary, report
from rpiomega.remote.node import Event, Node
from rpiomega.remote.session import Session


def list_all(session: Session, apps: Collection[str], source: str = "") -> dict[str, list[AppBackup]]:
    """Return the backups of each app, oldest first. `source`: as for `backup.list_apps`. Raise CallError."""
    session.require_backups()
    notes: list[str] = []

    def on_event(event: Event) -> None:
        if event["event"] == "note" and event["text"] not in notes:  # each node's repository lacks the same target
            notes.append(event["text"])

    master = Node(connect_master(session).remote, on_event, session.wait)
    listed = master.call("backup.list_apps", names=list(apps), source=source, local=True, read_only=True)
    for note in notes:
        session.warn(f"warning: {note}")
    return dict(boundary.decode(dict[str, list[AppBackup]], listed, "backup.list_apps"))


def newest(backups: list[AppBackup], at: float) -> AppBackup | None:
    """Return the last of an app's backups up to a Unix time; 0: the last of all."""
    return next((backup for backup in reversed(backups) if not at or backup.time <= at), None)


def find(session: Session, app: str, at: float, source: str = "") -> AppBackup:
    """Return the `newest` backup of an app. Raise Refused (``no_backup``) if there is none."""
    backups = list_all(session, [app], source)[app]
    if backup := newest(backups, at):
        return backup
    if backups:
        oldest = rfc3339.local(backups[0].time)
        raise Refused("no_backup", f"the oldest backup of {app} is from {oldest}", "use a later --at")
    if source:
        raise Refused("no_backup", f"{source} has no backup of {app}", f"see `rpiomega backup list --app {app}`")
    raise Refused("no_backup", f"{app} has no backup yet", "`rpiomega backup now` creates one")


def provide(session: Session, app: str, backup: AppBackup, node: str, path: str = "") -> list[str]:
    """Return the IDs under which a node can read a backup, after copying it to the node's repository if needed.

    :param path: the node needs only this path of the app
    :raises CallError: the copy has failed; another call continues it
    """
    if backup.repository == node:
        return backup.snapshots
    session.warn(f"copying from the backups of {backup.node} to those of {node}")
    arguments = {"app": app, "snapshots": backup.snapshots, "source": backup.repository, "target": backup.target}
    return list(
        session.master().call("backup_restore.transfer", arguments, to=node, path=path, local=True, detach=True)
    )


def describe(app: str, backup: AppBackup) -> list[str]:
    """Return a line for a backup, and a warning if it seems incomplete."""
    lines = [f"{app}: backup of {rfc3339.local(backup.time)} from {backup.node}, {report.size(backup.size)}"]
    if backup.missing:
        cause = f"unlike the backup before, it has no snapshot of {', '.join(backup.missing)}"
        lines.append(f"warning: {cause}; see `rpiomega backup list --app {app}`")
    return lines
