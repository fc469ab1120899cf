"""
`rpiomega move`: copies an app's data to another node while the app runs, and stops the app only for the last changes.

The node label of the app's folder decides where the app runs, so moving it is the commit. The old data is kept.
"""

from __future__ import annotations

import dataclasses
import os
import time

from omega.apps import naming
from omega.apps.record_store import DeploymentRecord
from omega.apps.version import AppVersion
from rpiomega.actions import replication
from rpiomega.actions.deploy import app, records
from rpiomega.actions.deploy.update import installed_state
from rpiomega.actions.managers import connect
from rpiomega.actions.services import Swarm, read_swarm
from rpiomega.actions.volume.plan import MoveRequest, check_move
from rpiomega.actions.volume.run import Copier
from rpiomega.apps import permissions
from rpiomega.errors import BadInput, NodeError, Refused, on_interrupt
from rpiomega.node.steps.apps import ControlApp, InspectApp, InstallVersion, ReadApps, RemoveApp
from rpiomega.node.steps.services import LabelData
from rpiomega.node.steps.volume import ChangeVolume, InspectVolumes, InstallCopies, InstallRsync
from rpiomega.remote import report
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session


def move(session: Session, name: str, target: str, timeout: int) -> None:
    """Move an app after a confirmation. The same call completes an interrupted move.

    :raises Refused: the app cannot run on the target, or other containers depend on it
    :raises NodeError: the move has failed, and the app runs on its old node
    """
    records.require_own(session, name)
    session.require_confirmable()
    swarm = read_swarm(session)
    if name in (replicated := replication.gather(session)).apps:  # needs no master, which may be the dead node
        if replication.move(session, swarm, replicated, name, target, timeout):
            _report_replicated(session, swarm, name, target)
        return
    holder = swarm.app_node(name)
    record = records.read(session, name).get(name)
    if not record:
        raise BadInput(f"the master has no record of {name}", "run `rpiomega deploy` in the project's folder")
    if AppVersion.from_text(record.app).replicate:
        raise Refused("cannot_move", f"{name} is replicated, but no manager reports its copies", "rpiomega status")
    if any(session.site.nodes[node].is_remote for node in (holder, target)) or not swarm.node_id(target):
        raise BadInput("an app moves only between nodes at home that are in service", "see `rpiomega status`")
    if holder == record.node == target:
        session.say(f"{name} is already on {target}")
        return
    mover = _Mover(session, swarm, record, record.node if holder == target else holder, target, timeout)
    is_stopped = installed_state(session, swarm, name, record)[1]
    if holder != target:
        mover.preflight()
    if session.confirm():
        with on_interrupt(f"Run the same command again. If {name} is down meanwhile: rpiomega start {name}"):
            mover.run(holder == target, is_stopped)


def _report_replicated(session: Session, swarm: Swarm, name: str, node: str) -> None:
    """Say that a replicated app has moved, once its URLs answer. Only the master knows them, and it may be down."""
    if connect(session, node).step(ReadApps(), dry_run=True)[name].is_stopped:
        session.say(f"{name} is on {node}; its stopped services stay stopped")
        return
    try:
        record = records.read(session, name).get(name)
    except NodeError:
        record = None
    if record and (error := app.request_urls(session, swarm, dataclasses.replace(record, node=node))[1]):
        raise error
    session.say(f"{name} runs on {node}")


class _Mover(Copier):
    def __init__(
        self, session: Session, swarm: Swarm, record: DeploymentRecord, source: str, target: str, timeout: int
    ) -> None:
        super().__init__(session, source, target)
        self.swarm = swarm
        self.record = record
        self.timeout = timeout
        self.version = AppVersion.from_text(record.app)
        self.name = self.version.name
        self.paths = [naming.folder_of(self.name), *self.version.host_data()]

    def preflight(self) -> None:
        """Print what will be moved. Raise Refused with all that stands in the way."""
        version = self.version
        source = self.source
        target = self.target
        disks = {path: disk for path, disk in version.disks.items() if not path.startswith(self.paths[0])}
        here = self.step(source, InspectApp(self.record.app))
        there = self.step(target, InspectApp(dataclasses.replace(version, disks=disks).to_text()))
        self.version = dataclasses.replace(version, disks=there.disks)
        problems = [f"{target}: {problem}" for problem in there.problems]
        problems += [f"container {other} on {source} shares its data or network" for other in here.partners]
        problems += [f"{path} is a whole disk" for path in self.paths if here.disks.get(path) == path]
        problems += [f"its external volume {volume} would stay behind" for volume in version.external("volumes")]
        uncopied = [path for path in there.new_paths if version.paths()[path] in ("read-only", "shared")]
        problems += [
            f"{target} does not have {path}"
            for path in uncopied
            if not any(path.startswith(f"{p}/") for p in self.paths)
        ]
        if problems:
            raise Refused("cannot_move", "; ".join(problems), "see `rpiomega help apps move-an-app`", self.name)
        facts = {node: self.step(node, InspectVolumes(self.paths)) for node in (source, target)}
        check_move(MoveRequest(tuple(self.paths), target, source), facts, {"refused": {}, "on_target": False})
        self.session.say(
            *(f"{path}: {report.size(facts[source][path].size)}, {source} -> {target}" for path in self.paths)
        )
        self.session.say(f"{self.name} stops for the final copy; the data on {source} is kept under another name")
        if wanted := self.record.permissions:
            self.session.say(f"its permissions on {target}:", *permissions.lines(wanted, self.session.site, target))

    def run(self, is_copied: bool, is_stopped: bool) -> None:
        """Move the app. `is_copied`: an interrupted move has already switched to the target."""
        if not is_copied:
            self._copy_and_switch()
        self.step(self.source, RemoveApp(self.name))
        for path in self.paths:
            kept = self.step(self.source, ChangeVolume("retire", path))
            self.step(self.target, ChangeVolume("finalize", path))
            self.session.say(*[f"{self.source} keeps the old data in {os.path.normpath(kept)}"] * bool(kept))
        record = dataclasses.replace(self.record, node=self.target, app=self.version.to_text())
        records.save(self.session, self.name, record)
        if self.session.site.backup.bucket:
            self.session.say(f"the moved data has no backup on {self.target} yet: rpiomega backup now {self.target}")
        if not is_stopped and (error := app.request_urls(self.session, self.swarm, record)[1]):
            raise error

    def _copy_and_switch(self) -> None:
        app.pull(self.session, self.target, self.version, {})
        for node in (self.source, self.target):
            self.step(node, InstallRsync())
        for path in self.paths:
            self.copy_live(path)
        stopped_at = time.monotonic()
        try:
            self._control(self.source, "hold")
            for path in self.paths:
                self.copy(path, final=True)
            self.step(self.target, InstallCopies(self.paths, self.source))
            self.step(self.target, InstallVersion(self.version.to_text()))
        except NodeError:
            self._control(self.source, "resume")
            raise
        self._pin(self.target)
        try:
            self._control(self.target, "resume")
        except NodeError as error:
            self.step(self.target, RemoveApp(self.name))
            self._pin(self.source)
            self._control(self.source, "resume")
            for path in self.paths:
                self.step(self.target, ChangeVolume("retire", path))
            error.add_note(f"{self.name} runs on {self.source} again")
            raise
        self.session.say(f"{self.name} runs on {self.target}, after {time.monotonic() - stopped_at:.0f} s of downtime")

    def _pin(self, node: str) -> None:
        Node(self.swarm.manager).step(LabelData(naming.label_of(self.name), self.swarm.node_id(node)))

    def _control(self, node: str, action: str) -> None:
        connect(self.session, node).step(ControlApp(self.name, action, timeout=self.timeout))
