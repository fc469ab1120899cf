"""Finds an app's backups in the repositories of the nodes that have had it. Only the master can open them all."""

from __future__ import annotations

import glob
import os
import time
from collections.abc import Collection
from typing import Any

from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.records import placement_history, record_store
from omega.apps.records.placement_history import MANAGERS, AppBackup, Assignment
from omega.backup import history, repositories
from omega.repository import catalog, restic
from omega.repository.errors import ResticError
from omega.repository.generations import GenerationRecord
from omega.repository.restic import Repository
from omega.system import job, layout
from omega.system.errors import BadInput

CLOCK_SKEW = 60  # seconds; a snapshot further in the future would hide all later backups


class AppCatalog:
    """The backups of all apps. Each repository is listed at most once. The methods raise Failure.

    :param folder: the master's /etc/rpiomega/backup
    :param secrets: the master's secrets folder
    :param target: read only this one of `restic.configured_targets`
    """

    def __init__(
        self,
        folder: str = layout.BACKUP_CONFIG,
        secrets: str = layout.SECRETS,
        program: str = "restic",
        target: str = "",
    ) -> None:
        self._targets = {}  # {target: {`AppBackup.repository`: the repository}}
        selected = [target] if target else restic.configured_targets(folder)
        for name in selected:
            current = repositories.all_repositories(folder, program, "nodes", name)
            self._targets[name] = current | repositories.all_repositories(folder, program, "retired", name)
        self._secrets = secrets
        self._nodes = GenerationRecord.load(os.path.join(secrets, "backup")).nodes
        self._records = record_store.read_all(secrets)
        self._listed: dict[str, list[dict[str, Any]]] = {}

    def repository(self, name: str, target: str) -> Repository:
        """Return the repository of an `AppBackup`, or the current one of a node."""
        if name not in self._targets.get(target, {}):
            raise BadInput(f"the master knows no backup repository of {name} on the {target}", "rpiomega apply")
        return self._targets[target][name]

    def version(self, app: str) -> AppVersion:
        """Return the current version of an app."""
        record = self._record(app)
        if not record:
            raise BadInput(f"the master has no record of {app}", "deploy it on any node, then restore it")
        return record.version

    def earlier_versions(self, app: str) -> dict[str, AppVersion]:
        """Return the versions in an app's history by their IDs."""
        ids = map(os.path.basename, glob.glob(record_store.history_path(self._secrets, app, "*")))
        records = {name: record_store.read_earlier(self._secrets, app, name) for name in ids}
        return {name: record.version for name, record in records.items() if record}

    def volumes(self, app: str) -> list[str]:
        """Return `AppVersion.backed_up_volumes`; of an app that was removed, only its folder."""
        if record := self._record(app):
            return record.version.backed_up_volumes()
        return [naming.folder_of(app)]

    def backups(self, app: str, source: str = "") -> list[AppBackup]:
        """Return the backups that nodes made while they had an app, oldest first.

        :param source: return all that this node has made instead, on the owner's word
        """
        assignments = [Assignment(source)] if source else self._assignments(app)
        nodes = {assignment.node for assignment in assignments}
        managers = {name for name, entry in self._nodes.items() if entry.role != "worker"}
        if MANAGERS in nodes:
            nodes |= managers

        def had_app(node: str, snapshot: dict[str, Any]) -> bool:
            holder = placement_history.node_at(assignments, catalog.time_of(snapshot))
            if holder != MANAGERS:
                return holder == node
            has_folder = catalog.has_volume(snapshot, naming.folder_of(app))
            return node in managers and (not has_folder or f"primary={app}" in snapshot["tags"])

        volumes = set(self.volumes(app))
        former = {name for version in self.earlier_versions(app).values() for name in version.backed_up_volumes()}
        found = []
        for node in nodes & self._nodes.keys():
            # Each snapshot is checked, since a late one could otherwise make an old run the newest.
            valid = [snapshot for snapshot in self._snapshots(node) if had_app(node, snapshot)]
            earlier: set[str] = set()
            for run in _runs(valid, volumes | former):
                saved = volumes.intersection(name for snapshot in run for name in catalog.volumes_of(snapshot))
                if naming.folder_of(app) in saved:
                    found.append(self._describe(node, run, volumes, sorted(earlier - saved)))
                    earlier = saved
        return sorted(found, key=lambda backup: backup.time)

    def snapshots_of(self, backup: AppBackup) -> list[dict[str, Any]]:
        """Return the snapshots of one of `backups`, as `history.snapshots` would."""
        return [snapshot for snapshot in self._snapshots(backup.node) if snapshot["id"] in backup.snapshots]

    def moved_volumes(self) -> dict[str, set[str]]:
        """Return {node: the volumes of the apps that have left it, and have a complete backup from a later node}."""
        moved: dict[str, set[str]] = {}
        for app in filter(self._record, self._records):
            backups = self.backups(app)
            for backup in backups:
                if backup.node != backups[-1].node and not backups[-1].missing:
                    moved.setdefault(backup.node, set()).update(self.volumes(app))
        return moved

    def _record(self, app: str) -> record_store.AppRecord | None:
        """A damaged record must not keep the other apps from their backups."""
        record = record_store.parse(self._records[app], app) if app in self._records else None
        return record if isinstance(record, record_store.AppRecord) else None

    def _assignments(self, app: str) -> list[Assignment]:
        recorded = placement_history.read(record_store.placement_history_path(self._secrets, app))
        if not recorded and (record := self._record(app)):
            return [Assignment(record.home)]
        return recorded

    def _snapshots(self, node: str) -> list[dict[str, Any]]:
        if node not in self._listed:
            names = [f"{node}.{number + 1}" for number in range(len(self._nodes[node].passwords))] + [node]
            targets = [[known[name] for name in names if name in known] for known in self._targets.values()]
            try:
                self._listed[node] = history.from_targets(targets)
            except ResticError as error:
                if error.kind != "no_repository":  # as after `rpiomega backup delete`
                    error.subject = f"the backups of {node}"
                    raise
                job.note(f"the backups of {node} no longer exist")
                self._listed[node] = []
        return self._listed[node]

    def _describe(self, node: str, run: list[dict[str, Any]], volumes: set[str], missing: list[str]) -> AppBackup:
        own = [snapshot for snapshot in run if volumes.intersection(catalog.volumes_of(snapshot))]
        source = history.source(run[-1])
        names = {repository.url: name for name, repository in self._targets[source.target].items()}
        return AppBackup(
            node=node,
            repository=names[source.url],
            target=source.target,
            time=catalog.time_of(own[-1]),
            snapshots=[snapshot["id"] for snapshot in run],
            size=sum(map(catalog.size_of, own)),
            missing=missing,
        )


def _runs(snapshots: list[dict[str, Any]], volumes: Collection[str]) -> list[list[dict[str, Any]]]:
    """Group the snapshots that have any of these volumes by their backup run."""
    runs: dict[str, list[dict[str, Any]]] = {}
    for snapshot in snapshots:
        is_past = catalog.time_of(snapshot) < time.time() + CLOCK_SKEW
        if is_past and any(catalog.has_volume(snapshot, name) for name in volumes):
            runs.setdefault(catalog.tag(snapshot, "run"), []).append(snapshot)
    return list(runs.values())
