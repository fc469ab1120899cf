"""`rpiomega update`: deploys the images that the tags of an app or stack name now. It needs no project folder."""

from __future__ import annotations

import copy
import dataclasses
import time
from collections.abc import Sequence

from omega.apps.record_store import DeploymentRecord
from omega.apps.version import AppVersion
from rpiomega.actions import backup
from rpiomega.actions.deploy import app, checks, records
from rpiomega.actions.deploy.run import release_stack
from rpiomega.actions.services import Swarm, read_swarm
from rpiomega.errors import BadInput, ChecksFailed, NodeError, NodesFailed, Refused
from rpiomega.node.steps.apps import ReadApps
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session


def update(session: Session, names: Sequence[str], timeout: int, with_backup: bool) -> None:
    """Update these deployments, or all, one after the other. Raise ChecksFailed if one has failed."""
    session.require_swarm()
    found = records.read(session)
    swarm = read_swarm(session)
    if unknown := sorted({*names} - found.keys()):
        raise BadInput(f"`rpiomega deploy` has not deployed {unknown[0]}", "`rpiomega ps` lists the apps and stacks")
    updater = _Updater(session, swarm, with_backup)
    failed = False
    for name in names or found:
        try:
            updater.update(name, dataclasses.replace(found[name], timeout=timeout))
        except (NodeError, NodesFailed) as error:
            failed = True
            session.warn(f"{name}: not updated: {error.message}", *getattr(error, "__notes__", ()))
            session.warn(*[f"  next: {error.hint}"] * bool(error.hint))
    if failed:
        raise ChecksFailed


def installed_state(session: Session, swarm: Swarm, name: str, record: DeploymentRecord) -> tuple[str, bool]:
    """Return the node of an app, and whether a service of it is stopped.

    :raises Refused: ``other_version``: the node does not run the version of the record
    """
    node = swarm.app_node(name)
    state = session.node(node).step(ReadApps(), dry_run=True).get(name)
    if not state or state.version != AppVersion.from_text(record.app).id:
        cause = f"{node} runs another version than the master has recorded, as after an interrupted deployment"
        raise Refused("other_version", cause, "run `rpiomega deploy` in the project's folder")
    return node, state.is_stopped


class _Updater:
    def __init__(self, session: Session, swarm: Swarm, with_backup: bool) -> None:
        self.session = session
        self.swarm = swarm
        self.with_backup = with_backup
        self._backups: dict[str, float] = {}  # {node: the Unix time after its backup}

    def update(self, name: str, old: DeploymentRecord) -> None:
        session = self.session
        version = AppVersion.from_text(old.app) if old.app else None
        node, is_stopped = installed_state(session, self.swarm, name, old) if version else ("", False)
        resolver = session.node(node) if version else Node(self.swarm.manager)
        pins, errors = checks.pin(resolver, old.images, version.logins if version else {})
        if unchecked := [f"{image}: {error}" for image, error in errors.items() if old.images[image] != image]:
            raise Refused("no_registry", f"cannot check {'; '.join(unchecked)}", "check the Internet connection")
        newer = {old.images[image]: pin for image, pin in pins.items() if pin != old.images[image]}
        session.say(*(f"{name}: {checks.short(before)} -> {checks.short(after)}" for before, after in newer.items()))
        if not newer or is_stopped:
            session.say(f"{name}: {'skipped, because a service is stopped' if newer else 'up to date'}")
        if not newer or is_stopped or session.dry_run:
            return

        record = dataclasses.replace(old, created=time.time(), images=old.images | pins)
        if version:
            images = {key: newer.get(service["image"], service["image"]) for key, service in version.services.items()}
            record = dataclasses.replace(record, app=app.pull(session, node, version, images)[0].to_text(), node=node)
            nodes = {node} if "data" in version.paths().values() else set()
        else:
            record = dataclasses.replace(record, compose=copy.deepcopy(old.compose))
            for service in record.compose["services"].values():
                service["image"] = newer.get(service["image"], service["image"])
            states = [service.state for service in self.swarm.services.values() if service.state.stack == name]
            nodes = {*self.swarm.node_names(node_id for state in states if state.data for node_id in state.nodes)}
        backed_up = self._back_up(nodes)
        is_replicated = bool(version and version.replicate)
        try:
            if version:
                session.say(*app.release(session, self.swarm, record, old, with_data=is_replicated), f"{name}: updated")
            else:
                release_stack(session, self.swarm, name, record)
        except NodeError as error:
            if backed_up and not is_replicated:
                restore = f"rpiomega restore app {name}" if version else "rpiomega restore volume VOLUME --force"
                at = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(backed_up))
                error.add_note(f"if the new version has changed the data: {restore} --at '{at}'")
            raise

    def _back_up(self, nodes: set[str]) -> float:
        """Back up those of the nodes that this run has not; return a Unix time that selects the backups, or 0."""
        site = self.session.site
        if not (self.with_backup and site.backup.bucket and nodes <= {*site.backed_up}):
            self.session.warn(*["warning: updating without a backup"] * bool(nodes))
            return 0.0
        if pending := sorted(nodes - self._backups.keys()):
            errors = backup.run(self.session, pending, "backup")[1].errors
            for node, error in errors.items():
                raise Refused("no_backup", f"the backup of {node} failed: {error}", "fix that, or add --no-backup")
            self._backups |= dict.fromkeys(pending, time.time() + 1)
        return max((self._backups[node] for node in nodes), default=0.0)
