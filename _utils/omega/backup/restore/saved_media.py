"""Finds the mounts that were full of photos or the like in a backup. What is left of them may not show that."""

from __future__ import annotations

import collections
from collections.abc import Collection, Sequence
from typing import Any

from omega.apps.data import libraries
from omega.apps.model import naming, ownership
from omega.apps.model.version import AppVersion
from omega.apps.sealed import definition
from omega.backup import history
from omega.backup.restore import app_data
from omega.backup.restore.app_data import SavedData
from omega.repository import restic
from omega.system.mounts import mount_point


def find(version: AppVersion, data: Sequence[SavedData]) -> list[str]:
    """Return `calls.BackupContents.media`. Raise ResticError."""
    decided = {path for path, use in version.uses.items() if use in (ownership.OWN, ownership.LIBRARY)}
    decided |= {naming.folder_of(version.name), *ownership.labelled_uses(version), *version.read_only_paths()}
    paths = {*version.data_paths(), *(item.path for item in data)} - decided
    found: list[str] = []
    for items in app_data.by_snapshot([item for item in data if not item.is_dump]):
        sources = {item.source_of(path): path for item in items for path in paths if item.has(path)}
        if sources:
            samples = _sample(items[0].snapshot, sources)
            found += [sources[source] for source, names in samples.items() if libraries.is_media(names)]
    return sorted(path.removeprefix(f"{definition.FOREIGN_VOLUMES}/") for path in found)


def _sample(snapshot: dict[str, Any], sources: Collection[str]) -> dict[str, list[str]]:
    """Return {source: the names of some of its files, and of all that belong to a database}, without hidden ones."""
    samples: dict[str, list[str]] = collections.defaultdict(list)

    def add(entry: dict[str, Any]) -> None:
        path = entry.get("path", "")
        source = mount_point(path, sources)
        if entry.get("type") != "file" or not source or "/." in path.removeprefix(source):
            return
        if len(samples[source]) < libraries.SAMPLE_SIZE or libraries.is_database_name(entry["name"]):
            samples[source].append(entry["name"])

    restic.run(history.source(snapshot), ["ls", "--recursive", snapshot["id"], *sorted(sources)], add)
    return samples
