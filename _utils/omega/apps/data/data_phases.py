"""
The phases of a release that change an app's data; see `journal`. Each can be repeated after a power cut.

The caller holds the app's lock. All functions raise Failure or OSError, and then the journal stays.
"""

from __future__ import annotations

import contextlib
import os
from dataclasses import replace

from omega.apps.data import backends, scope, store
from omega.apps.data.model import ASIDE, FAILED, INCOMING, POOL, Checkpoint
from omega.apps.data.writers import Writers
from omega.apps.model.trees import Tree
from omega.apps.run import journal, replicas
from omega.apps.run.journal import ARRIVING, KEEPING, RETURNING, SETTING_ASIDE, ReleaseJournal
from omega.apps.run.runtime import App
from omega.system import files, job
from omega.system.errors import Failure
from omega.system.service_data import within


def save(app: App, draft: store.Draft, writers: Writers) -> Checkpoint:
    """SAVING: copy the last changes."""
    checkpoint = draft.save(writers)
    if checkpoint.kind == POOL:
        # The standby gets no other copy until the journal is closed, so a failover continues from this moment.
        try:
            replicas.call("", "flush", app.name)
        except replicas.ReplicationError as error:
            job.waiting(f"warning: the standby lacks the last writes of {app.name}: {error.message}")
    return checkpoint


def rewind(app: App, entry: ReleaseJournal, source: Checkpoint) -> ReleaseJournal:
    """RETURNING, on the owner's command: copy a source over the data. Return the journal."""
    is_saved = bool(entry.checkpoint)
    if not is_saved:  # the current data is given up, so the way back leads to the source too
        entry = replace(entry, previous=entry.version, checkpoint=source)
    entry = entry.enter(RETURNING)
    store.rewind(app, source, entry.release)
    if is_saved and source.reason == INCOMING:
        store.delete(app, source)
    return entry


def exchange(app: App, entry: ReleaseJournal) -> None:
    """SETTING_ASIDE and ARRIVING: rename the present data into the journal's checkpoint, and its source into place."""
    journal.free_reserve(app.name)
    if entry.phase == SETTING_ASIDE and entry.checkpoint:
        store.set_aside(app, entry.checkpoint)
    if entry.source:
        entry.enter(ARRIVING)
        store.bring_back(app, entry.source, entry.release)


def remove_emptied(checkpoint: Checkpoint) -> None:
    """Remove the directories that an app has left, which would pass for its data."""
    for tree in checkpoint.trees:
        with contextlib.suppress(OSError):  # it has other files, or is a mount point
            os.rmdir(tree.path)


def return_data(app: App, entry: ReleaseJournal, checkpoint: Checkpoint) -> None:
    """KEEPING and RETURNING: keep what a failed version wrote, and restore a checkpoint."""
    app.stop(entry.version)
    journal.free_reserve(app.name)
    is_renamed = checkpoint.kind == ASIDE and not replicas.live_volume(app.name)
    if entry.phase != RETURNING:
        entry = entry.enter(KEEPING)
        store.require(app, store.uploaded(app, checkpoint))
        if is_renamed:
            _set_failed_aside(app, entry, checkpoint)
        else:
            entry = _copy_failed(app, entry, checkpoint)
        entry.enter(RETURNING)
    if is_renamed:
        store.bring_back(app, checkpoint, entry.release)
    else:
        # On a full card, the earlier data needs the space of the new files that are in the copy anyway.
        keeps_folder = bool(entry.unsaved) or not _is_folder_full(app, checkpoint)
        store.rewind(app, checkpoint, entry.release, keeps_folder)


def _set_failed_aside(app: App, entry: ReleaseJournal, checkpoint: Checkpoint) -> None:
    failed = entry.failed or create_aside(app, FAILED, checkpoint.trees, entry.version.id, entry.release)
    replace(entry, failed=failed).enter(KEEPING)
    store.set_aside(app, failed)


def create_aside(app: App, reason: str, trees: list[Tree], version: str, release: float) -> Checkpoint:
    """Return a checkpoint for `store.set_aside`. Until that has finished, its record names no version."""
    return replace(store.create(app, ASIDE, reason, trees, release=release), version=version)


def _copy_failed(app: App, entry: ReleaseJournal, checkpoint: Checkpoint) -> ReleaseJournal:
    """Copy what a failed version wrote; or else rename the files that it has changed, which needs no space."""
    trees = store.current_trees(app, checkpoint)
    if not entry.unsaved:
        store.delete_drafts(app)  # of earlier attempts
        try:
            draft = store.create(app, checkpoint.kind, FAILED, trees, entry.version.id, entry.release)
            store.save(app, draft)
            return entry
        except (Failure, OSError) as error:
            if replicas.live_volume(app.name):  # no rename leaves the pool
                raise
            entry = replace(entry, unsaved=str(error)).enter(KEEPING)
    store.delete_drafts(app)
    changed = {tree.path: backends.changed_files(tree, checkpoint.created) for tree in trees}
    store.displace(app, changed, entry.release)
    return entry


def _is_folder_full(app: App, checkpoint: Checkpoint) -> bool:
    folder = scope.folder_of(app.name)
    needed = store.MIN_FREE
    for tree in store.current_trees(app, checkpoint):
        if within(tree.path, folder):
            needed += sum(map(os.path.getsize, backends.changed_files(tree, checkpoint.created)))
    return files.free_bytes(folder) < needed
