"""
Checkpoints in a node's restic repository, for `backends.BackupSnapshot`. The functions raise Failure or OSError.

Unlike a backup, a checkpoint has a database's files in place of its dump, and ignores `backup.exclude`: the app must
find its data exactly as it left it.
"""

from __future__ import annotations

import itertools
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from omega.apps.data import shadow_upload
from omega.apps.data.model import Checkpoint
from omega.apps.data.shadow import Base
from omega.apps.model.trees import Tree, outermost
from omega.repository import disk_health, restic
from omega.repository.backup_targets import DISK
from omega.repository.catalog import CHECKPOINT_TAG, DELETED_TAG, EXPIRING_TAG
from omega.repository.errors import ResticError
from omega.repository.restic import Repository, escape_pattern
from omega.system import units
from omega.system.errors import Failure
from omega.system.service_data import within

PROBE_TIMEOUT = 60  # seconds
_SPACE_HINT = "free some space on it: see `rpiomega help backup when-the-disk-fails`"
# {a bit of Go's fs.FileMode, which restic prints: that bit of chmod(2)}
_SPECIAL_BITS = {1 << 23: stat.S_ISUID, 1 << 22: stat.S_ISGID, 1 << 20: stat.S_ISVTX}
_FILE_TYPES = {"dir": stat.S_IFDIR, "file": stat.S_IFREG, "symlink": stat.S_IFLNK, "fifo": stat.S_IFIFO}


def precopy(repository: Repository, draft: Checkpoint, on_status: Callable[[Any], object]) -> Base:
    """Upload the data of the running app. `on_status` may raise."""
    paths, patterns = _selection(draft)
    parent = shadow_upload.live_parent(restic.snapshots(repository, lock=False), paths)
    flushed = shadow_upload.prepare_reread(paths, patterns, [parent])
    options = ["--tag", EXPIRING_TAG]  # it stays for as long as `upload` may need it
    watch = _watcher(repository, on_status)
    return shadow_upload.precopy(repository, outermost(paths), patterns, parent, options, watch, flushed)[0]


def save(repository: Repository, draft: Checkpoint) -> str:
    """Upload the data of the stopped app, and return the ID of the snapshot."""
    require_space(repository, draft)
    paths, patterns = _selection(draft)
    parent = shadow_upload.live_parent(restic.snapshots(repository, lock=False), paths)
    shadow_upload.prepare_reread(paths, patterns, [parent])
    command = ["backup", *_options(draft), *_arguments(draft, parent["id"] if parent else "")]
    events = restic.run(_impatient(repository), command, _watcher(repository))
    return shadow_upload.snapshot_id(shadow_upload.summary_of(events))


def upload(repository: Repository, checkpoint: Checkpoint, places: Mapping[str, str], base: str, count: int) -> str:
    """Upload a shadow copy with so many placeholders of the snapshot `base`, and return the ID of the new snapshot."""
    arguments = [*_options(checkpoint), *shadow_upload.selection(outermost(places), (), base)]
    with shadow_upload.in_place(places):  # even if the disk can spare no space: a rollback may be waiting
        summary = shadow_upload.upload(_impatient(repository), arguments, count, lambda status: None)
    return shadow_upload.snapshot_id(summary)


def mark_deleted(repository: Repository, checkpoint: Checkpoint) -> None:
    """Add a tiny snapshot whose tag lets the master forget that of a checkpoint."""
    restic.run(repository, ["backup", "--force", "--tag", DELETED_TAG + checkpoint.snapshot, "--", checkpoint.record])


def require_space(repository: Repository, draft: Checkpoint) -> None:
    """Raise ResticError (no_space) if a draft would take the space that the backup disk needs for the next backups."""
    if repository.target != DISK:
        return
    spare = disk_health.spare_space(repository.url)
    totals = itertools.accumulate(status.st_size for tree in draft.trees for _, status in tree.files())
    if all(total < spare for total in totals):
        return
    # The repository may have most of it already.
    parent = shadow_upload.live_parent(restic.snapshots(repository, lock=False), _selection(draft)[0])
    arguments = _arguments(draft, parent["id"] if parent else "")
    events = restic.run(repository, ["backup", "--dry-run", "--no-lock", *arguments])
    needed = sum(event.get("data_added_packed", 0) for event in events)
    if needed >= spare:
        cause = f"it needs {units.size(needed)} of the backup disk, which can spare {units.size(spare)}"
        raise ResticError("no_space", cause, _SPACE_HINT)


def require(repository: Repository, snapshot: str = "") -> None:
    """Raise ResticError unless a snapshot can be read; without one, the repository."""
    subject = ["snapshot", snapshot] if snapshot else ["config"]
    restic.run(repository, ["cat", *subject, "--no-lock"], timeout=PROBE_TIMEOUT)


def file_types(repository: Repository, snapshot: str, root: str) -> dict[str, int]:
    """Return `backends.Backend.file_types`."""
    types = {}

    def add(entry: dict[str, Any]) -> None:
        if within(entry.get("path", ""), root):
            types[entry["path"].removeprefix(root)] = _FILE_TYPES.get(entry["type"], 0)

    restic.run(repository, ["ls", "--no-lock", "--recursive", snapshot, root], add)
    return types


def restore(repository: Repository, snapshot: str, root: str, target: Tree) -> None:
    """Copy what a snapshot has at `root` over a tree. Nothing is deleted."""
    parent, name = os.path.split(root)
    listing = restic.run(repository, ["ls", "--no-lock", snapshot, parent])
    entry = next((entry for entry in listing if entry.get("path") == root), None)
    if not entry:
        return
    # Without a lock, because that of a prune which the same power cut has ended stays for 30 minutes.
    command = ["restore", "--no-lock", "--overwrite", "if-changed", "--sparse"]
    if entry["type"] == "dir":
        command += [f"{snapshot}:{root}", "--target", target.path]
        command += [f"--exclude=/{escape_pattern(excluded)}" for excluded in target.excluded]
    elif entry["type"] == "file":
        command += [f"{snapshot}:{parent}", "--target", os.path.dirname(target.path)]
        command.append(f"--include=/{escape_pattern(name)}")
    else:
        raise Failure(f"the checkpoint has a {entry['type']} in place of {root}", "use `rpiomega restore app`")
    restic.run(repository, command)
    _restore_attributes(target.path, entry)


def extract(repository: Repository, snapshot: str, target: str) -> None:
    """Restore a snapshot into a new private directory. Raise Failure."""
    if os.path.lexists(target) or not os.path.isabs(target):
        raise Failure(f"cannot extract to {target}", "name an absolute path that does not exist yet")
    restic.run(repository, ["restore", "--sparse", "--target", target, "--", snapshot])


def _restore_attributes(path: str, entry: dict[str, Any]) -> None:
    """restic leaves the owner and the mode of its target directory alone."""
    mode = entry.get("mode", 0)
    special = sum(bit for go_bit, bit in _SPECIAL_BITS.items() if mode & go_bit)
    os.chown(path, entry["uid"], entry["gid"])
    os.chmod(path, mode & 0o777 | special)


def _options(checkpoint: Checkpoint) -> list[str]:
    tags = ["--tag", CHECKPOINT_TAG]
    if checkpoint.expires:
        tags += ["--tag", EXPIRING_TAG]
    return tags


def _impatient(repository: Repository) -> Repository:
    """The app may be down, so its checkpoint does not wait for the end of a prune."""
    return replace(repository, lock_timeout="10s")


def _watcher(repository: Repository, on_status: Callable[[Any], object] | None = None) -> Callable[[Any], None]:
    def watch(event: Any) -> None:
        # Others write to the disk too, and a node cannot delete what it has uploaded.
        if repository.target == DISK and not disk_health.spare_space(repository.url):
            raise ResticError("no_space", "the backup disk can spare no more space", _SPACE_HINT)
        if on_status:
            on_status(event)

    return watch


def _arguments(draft: Checkpoint, parent: str) -> list[str]:
    paths, patterns = _selection(draft)
    return shadow_upload.selection(outermost(paths), patterns, parent)


def _selection(draft: Checkpoint) -> tuple[list[str], list[str]]:
    """Return the paths to save, and the patterns to exclude."""
    paths = [tree.path for tree in draft.trees if os.path.lexists(tree.path)]
    return paths, [escape_pattern(path) for tree in draft.trees for path in _exclusions(tree.excluded_paths, paths)]


def _exclusions(excluded: Iterable[str], roots: list[str]) -> Iterator[str]:
    """restic saves nothing below an excluded directory. So in one with another tree, exclude the other entries."""
    for path in excluded:
        if not any(within(root, path) for root in roots):
            yield path
        elif path not in roots:
            yield from _exclusions([os.path.join(path, name) for name in os.listdir(path)], roots)
