"""
`run.py omega.backup.checkpoint ACTION [CHECKPOINT]`: restic for `omega.apps.node.checkpoints.backends.BackupSnapshot`.

The last line of the output is a snapshot's ID, or the error. Unlike a backup, a checkpoint has a database's files in
place of its dump, and ignores `backup.exclude`: the app must find its data exactly as it left it.
"""

from __future__ import annotations

import json
import os
import stat
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

from omega.apps.node.checkpoints.model import Checkpoint
from omega.apps.trees import Tree
from omega.core import files, schema
from omega.core.errors import Failure
from omega.core.service_data import within
from omega.repository import manifest, restic
from omega.repository.catalog import CHECKPOINT_TAG, PRECOPY_TAG, time_of
from omega.repository.errors import ResticError
from omega.repository.restic import Repository, escape_pattern

PROBE_TIMEOUT = 60  # seconds
# {a bit of Go's fs.FileMode, which restic prints: that bit of chmod(2)}
_SPECIAL_BITS = {1 << 23: stat.S_ISUID, 1 << 22: stat.S_ISGID, 1 << 20: stat.S_ISVTX}


def prepare(repository: Repository, draft: Checkpoint) -> str:
    """Upload the data of the running app, and return the ID of that inconsistent snapshot."""
    restic.unlock(repository)
    # With the last backup as its parent, restic reads only the files that have changed since.
    paths = {tree.path for tree in draft.trees}
    newest_first = reversed(restic.snapshots(repository))
    parent = max(newest_first, key=lambda snapshot: len(paths.intersection(snapshot["paths"])), default=None)
    if parent:
        draft = replace(draft, snapshot=parent["id"], created=time_of(parent))
    try:
        return _back_up(repository, draft, ["--tag", PRECOPY_TAG])
    except ResticError as error:
        if error.kind != "unreadable":  # the app has deleted a file meanwhile
            raise
        return _snapshot_id(error.events)


def save(repository: Repository, draft: Checkpoint) -> str:
    """Upload what has changed since the draft's snapshot, and return the ID of the new one."""
    # The app is down, so this does not wait for the end of a prune.
    return _back_up(repository, draft, ["--tag", CHECKPOINT_TAG, "--retry-lock", "10s"])


def require(repository: Repository, checkpoint: Checkpoint) -> str:
    """Return the ID of a checkpoint's snapshot. Raise ResticError unless it can be read."""
    restic.run(repository, ["cat", "snapshot", checkpoint.snapshot, "--no-lock"], timeout=PROBE_TIMEOUT)
    return checkpoint.snapshot


def restore(repository: Repository, checkpoint: Checkpoint) -> str:
    """Make the trees of a checkpoint equal to its snapshot, and return the snapshot's ID."""
    paths = [path for tree in checkpoint.trees for path in (tree.path, *_parents_of_excluded(tree))]
    parents = {os.path.dirname(path) for path in paths}
    listing = restic.run(repository, ["ls", "--no-lock", checkpoint.snapshot, *parents])
    entries = {entry.get("path"): entry for entry in listing}
    for saved_tree in checkpoint.trees:
        tree = _without_new_parents(saved_tree, entries)
        entry = entries[tree.path]
        # Without a lock, because that of a prune which the same power cut has ended stays for 30 minutes.
        command = ["restore", "--no-lock", "--overwrite", "if-changed", "--sparse"]
        command += _selection(checkpoint.snapshot, tree, is_directory=entry["type"] == "dir")
        try:
            restic.run(repository, command)
        except ResticError as error:
            _remove_conflicting_paths(tree, error.events)
            restic.run(repository, command)  # restic deletes last, so a full disk has space only now
        _restore_attributes(tree.path, entry)
    return checkpoint.snapshot


def extract(repository: Repository, snapshot: str, target: str) -> None:
    """Restore a snapshot into a new private directory. Raise Failure."""
    if os.path.lexists(target) or not os.path.isabs(target):
        raise Failure(f"cannot extract to {target}", "name an absolute path that does not exist yet")
    restic.run(repository, ["restore", "--sparse", "--target", target, "--", snapshot])


def _parents_of_excluded(tree: Tree) -> set[str]:
    """Return the directories between the root of a tree and those of its excluded paths that exist."""
    parents = {str(parent) for path in filter(os.path.lexists, tree.excluded_paths) for parent in Path(path).parents}
    return {parent for parent in parents if parent != tree.path and tree.covers(parent)}


def _without_new_parents(tree: Tree, entries: dict[Any, dict[str, Any]]) -> Tree:
    """restic's --delete removes a directory that the snapshot lacks as a whole, with any excluded path in it."""
    new = [path for path in _parents_of_excluded(tree) if entries.get(path, {}).get("type") != "dir"]
    return replace(tree, excluded=[*tree.excluded, *(os.path.relpath(path, tree.path) for path in new)])


def _selection(snapshot: str, tree: Tree, is_directory: bool) -> list[str]:
    if not is_directory:
        parent, name = os.path.split(tree.path)
        return [f"{snapshot}:{parent}", "--target", parent, f"--include=/{escape_pattern(name)}"]
    excludes = [f"--exclude=/{escape_pattern(name)}" for name in tree.excluded]  # --delete spares these
    return [f"{snapshot}:{tree.path}", "--target", tree.path, "--delete", *excludes]


def _remove_conflicting_paths(tree: Tree, events: list[dict[str, Any]]) -> None:
    """restic cannot replace a directory that has files with a link, not even with --delete."""
    for event in events:
        if not event.get("error", {}).get("message", "").endswith(": directory not empty"):
            continue
        name = event["item"].lstrip("/")
        path = f"{tree.path}/{name}"
        if os.path.realpath(path) == path and not any(within(excluded, name) for excluded in tree.excluded):
            files.remove_tree(path)


def _restore_attributes(path: str, entry: dict[str, Any]) -> None:
    """restic leaves the owner and the mode of its target directory alone."""
    mode = entry.get("mode", 0)
    special = sum(bit for go_bit, bit in _SPECIAL_BITS.items() if mode & go_bit)
    os.chown(path, entry["uid"], entry["gid"])
    os.chmod(path, mode & 0o777 | special)


def _back_up(repository: Repository, draft: Checkpoint, options: list[str]) -> str:
    paths = [tree.path for tree in draft.trees]
    patterns = [escape_pattern(f"{tree.path}/{name}") for tree in draft.trees for name in tree.excluded]
    command = ["backup", "--no-scan", *options, *(f"--exclude={pattern}" for pattern in patterns)]
    if draft.snapshot:
        manifest.touch_recent(paths, draft.created, patterns)
        command += ["--parent", draft.snapshot]
    return _snapshot_id(restic.run(repository, [*command, "--", *paths]))


def _snapshot_id(events: list[dict[str, Any]]) -> str:
    for event in events:
        if event.get("snapshot_id"):
            return str(event["snapshot_id"])
    raise Failure("restic created no snapshot", "see `rpiomega backup status`")


def execute(repository: Repository, action: str, checkpoint: str = "") -> str:
    """Run the `action` ``probe``, or the function of that name for a checkpoint in JSON. Raise Failure or OSError."""
    if action == "probe":
        restic.run(repository, ["cat", "config", "--no-lock"], timeout=PROBE_TIMEOUT)
        return ""
    actions = {"prepare": prepare, "save": save, "require": require, "restore": restore}
    return actions[action](repository, schema.decode(Checkpoint, json.loads(checkpoint), "checkpoint"))


if __name__ == "__main__":
    try:
        print(execute(restic.node_repository(), *sys.argv[1:]))
    except (Failure, OSError) as failure:
        sys.exit(str(failure))
