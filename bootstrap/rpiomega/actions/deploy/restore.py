"""`rpiomega restore app`: an app's data from one backup, with the version that wrote it."""

from __future__ import annotations

import dataclasses
import time

from omega.apps import naming
from omega.apps.record_store import DeploymentRecord
from omega.apps.version import AppVersion
from rpiomega.actions import restore as node_restore
from rpiomega.actions.deploy import app, records
from rpiomega.actions.managers import connect
from rpiomega.actions.services import read_swarm
from rpiomega.apps import ingress, permissions
from rpiomega.backup import restore as restores
from rpiomega.backup.restore import RestoreRequest
from rpiomega.errors import BadInput, NodeError, NodesFailed, on_interrupt
from rpiomega.node.steps.apps import ControlApp, InstallVersion, ReadDataVersion
from rpiomega.node.steps.services import LabelData
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session


def restore_app(session: Session, name: str, at: float, timeout: int) -> None:
    """Restore an app after a preview and a confirmation.

    :param at: use the newest backup up to this Unix time; 0: the newest
    :raises NodeError: the data or the version was not restored
    """
    records.require_own(session, name)
    session.require_confirmable()
    session.require_backups()
    swarm = read_swarm(session)
    current = records.read(session, name).get(name)
    if not current:
        hint = "deploy it with `--node` set to the node that has its backups (`rpiomega backup list`), then restore it"
        raise BadInput(f"the master has no record of {name}", hint)
    node = swarm.app_node(name)
    version = AppVersion.from_text(current.app)
    connection = connect(session, node)
    # A volume with a backup mode of its own is not in the snapshot of the app's folder.
    volumes = [volume["name"] for volume in version.compose["volumes"].values()]
    paths = [naming.folder_of(name), *(path for path, use in version.paths().items() if use == "data")]
    only = [f"volume {item}" for item in (*paths, *volumes)]
    request = RestoreRequest("node", at=at, dry_run=True, force=True, only=only, app=name)
    try:
        preview = node_restore.run(session, node, request)
    except NodesFailed as error:
        error.add_note(f"nothing was changed; for the backups of a former node: rpiomega move {name} --to NODE")
        raise
    session.say(
        restores.describe(node, preview)[0],
        f"{name} stops meanwhile, and returns to the version that wrote that data; its current data is kept on {node}",
    )
    if not session.confirm():
        return

    with on_interrupt(f"A restore that has started continues on {node}; run the same command again."):
        connection.step(ControlApp(name, "hold"))
        try:
            result = node_restore.run(session, node, dataclasses.replace(request, at=preview["time"], dry_run=False))
        except NodesFailed as error:
            error.add_note(f"{name} is stopped; to start it with the data that it has now: rpiomega start {name}")
            raise
    session.say(*restores.describe(node, result))
    if failed := restores.failures(result):
        raise NodeError(f"{name} is stopped, because this was not restored: {', '.join(failed)}", "see above")

    record = records.read_version(session, name, connection.step(ReadDataVersion(name), dry_run=True))
    if not record:
        session.warn("warning: the master no longer has the version that wrote this data: starting the current one")
    restored = AppVersion.from_text((record or current).app)
    restored = dataclasses.replace(restored, disks=version.disks, replicate=version.replicate)
    record = dataclasses.replace(
        record or current, created=time.time(), node=node, timeout=timeout, app=restored.to_text()
    )
    record = keep_private(session, record, current)
    # From now on, no failure may start the newer version on the older data.
    connection.step(InstallVersion(record.app))
    if swarm.holder(name)[1]:
        Node(swarm.manager).step(LabelData(naming.label_of(name), swarm.node_id(node)))
    lines = app.release(session, swarm, record, current, may_roll_back=False)
    session.say(f"app {name} was restored on {node}", *lines)


def keep_private(session: Session, restored: DeploymentRecord, current: DeploymentRecord) -> DeploymentRecord:
    """Return the restored record; with only private routes if it would share one that the owner no longer shares."""
    public = {name for name in restored.permissions if name.startswith(permissions.PUBLIC)}
    if public <= current.permissions.keys():
        return restored
    session.warn("warning: that version had a public route which you no longer share: all its routes are now private")
    others = {name: effect for name, effect in restored.permissions.items() if name not in public}
    return dataclasses.replace(restored, compose=ingress.with_private_routes(restored.compose), permissions=others)
