"""
The three places for a checkpoint.

All return the data in place, and write only what differs. That needs no second copy of a large library, keeps mounts
valid, and can be repeated after a power cut.
"""

from __future__ import annotations

import abc
import contextlib
import json
import os
import re
import stat
import time
from dataclasses import asdict, replace

from omega.apps import naming
from omega.apps.node import replicas
from omega.apps.node.checkpoints.model import BACKUP, COPY, POOL, Checkpoint
from omega.apps.node.runtime import App
from omega.apps.node.transfer import rsync
from omega.apps.trees import Tree
from omega.core import files, layout, library, process, units
from omega.core.errors import Failure

# omega.backup is above this package, and not in the workstation's agent, so it runs from the node's library.
BACKUP_PROGRAM = [library.PYTHON, "-I", "/usr/local/lib/rpiomega/omega/run.py", "omega.backup.checkpoint"]
RESERVE = 500_000_000  # bytes that copies leave free
CLOCK_SLACK = 0.05  # seconds by which file timestamps may lag behind the system clock


class Backend(abc.ABC):
    """A place for the checkpoints of an app. All methods may raise Failure or OSError."""

    def __init__(self, app: App) -> None:
        self.app = app

    def prepare(self, draft: Checkpoint) -> Checkpoint:
        """While the app still runs, do as much of `save` as possible. Return the draft for that call."""
        return draft

    @abc.abstractmethod
    def save(self, draft: Checkpoint) -> Checkpoint:
        """Save the data of the stopped app, and return the checkpoint with its `location`."""

    def require(self, checkpoint: Checkpoint) -> None:
        """Raise Failure unless a checkpoint can be read now."""
        if not os.path.isdir(checkpoint.location):
            raise Failure(f"the checkpoint {checkpoint.location} is missing", f"rpiomega restore app {self.app.name}")

    @abc.abstractmethod
    def restore(self, checkpoint: Checkpoint) -> None:
        """Make the data of the stopped app equal to a checkpoint."""

    @abc.abstractmethod
    def delete(self, checkpoint: Checkpoint) -> None:
        """Free the space of a checkpoint or a draft."""

    def _run(self, command: list[str], description: str) -> str:
        """Run a program, and return its last line."""
        code, output = self.app.run(command, description)
        if code:
            causes = re.findall(r"(?m)^rsync: .*", output)  # rsync's last line has only its exit code
            raise Failure(causes[0] if causes else process.last_line(output))
        return process.last_line(output, "")


class LocalCopy(Backend):
    """A copy beside the app's folder, in which each file has its full path."""

    def prepare(self, draft: Checkpoint) -> Checkpoint:
        rsync.install_packages()
        os.sync()  # from now on, a write to a mapped page changes the file's ctime: see `transfer.tree.changes`
        for tree in draft.trees:
            copy = self._create_place(draft, tree)
            command = _rsync(tree.path, copy, tree)
            if os.path.isdir(tree.path):  # the running app could replace a directory with a link to the node's files
                sandbox = rsync.sandbox(copy, writable=True, source=tree.path)
                command = [*sandbox, *_rsync(rsync.SOURCE, rsync.DATA, tree)]
            self.app.run(command, "the copy of its data")  # files may vanish; `save` meets any other error again
        os.sync()
        return draft

    def save(self, draft: Checkpoint) -> Checkpoint:
        if draft.is_failed and (problem := lack_of_space(self.app, draft.trees, copies=1)):
            raise Failure(problem)
        for tree in draft.trees:
            copy = self._create_place(draft, tree)
            changed = {self._directory(draft) + path for path in _changed_files(tree, draft.created)}
            for path, status in Tree(copy).files():  # unlike a path of the original, this follows no link in the copy
                if path in changed and stat.S_ISREG(status.st_mode):
                    _invalidate(path)
            self._run(_rsync(tree.path, copy, tree), "the copy of its data")
        self._run(["sync", "--file-system", self._directory(draft)], "the disk")
        return replace(draft, location=self._directory(draft))

    def restore(self, checkpoint: Checkpoint) -> None:
        for tree in checkpoint.trees:
            _invalidate_changes(tree, checkpoint)
            self._run(_rsync(checkpoint.location + tree.path, tree.path, tree), "its earlier data")

    def delete(self, checkpoint: Checkpoint) -> None:
        trash = f"{self._directory(checkpoint)}.deleted"  # half of a copy must not pass for a checkpoint
        with contextlib.suppress(FileNotFoundError):
            os.rename(self._directory(checkpoint), trash)
        files.remove_tree(trash)

    def _directory(self, checkpoint: Checkpoint) -> str:
        return f"{naming.checkpoints_of(self.app.name)}/{checkpoint.id}"

    def _create_place(self, draft: Checkpoint, tree: Tree) -> str:
        copy = self._directory(draft) + tree.path
        os.makedirs(copy if os.path.isdir(tree.path) else os.path.dirname(copy), exist_ok=True)
        return copy


class PoolSnapshot(Backend):
    """A btrfs snapshot of a replicated app, all of whose data is in its folder."""

    def save(self, draft: Checkpoint) -> Checkpoint:
        self._run(["btrfs", "subvolume", "snapshot", "-r", self._live(), self._path(draft)], "btrfs")
        return replace(draft, location=self._path(draft))

    def restore(self, checkpoint: Checkpoint) -> None:
        # Not through the app's folder, which the fence may unmount at any time.
        tree = replace(checkpoint.trees[0], path=self._live())
        _invalidate_changes(tree, checkpoint)
        self._run(_rsync(checkpoint.location, tree.path, tree), "its earlier data")

    def delete(self, checkpoint: Checkpoint) -> None:
        if os.path.isdir(self._path(checkpoint)):
            self._run(["btrfs", "subvolume", "delete", self._path(checkpoint)], "btrfs")

    def _path(self, checkpoint: Checkpoint) -> str:
        return f"{layout.POOL}/{self.app.name}/checkpoint-{checkpoint.id}"

    def _live(self) -> str:
        live = replicas.live_volume(self.app.name)
        if not live:
            raise Failure(f"this node is not the primary of {self.app.name}", "rpiomega status")
        return live


class BackupSnapshot(Backend):
    """A snapshot in the node's restic repository."""

    def prepare(self, draft: Checkpoint) -> Checkpoint:
        return replace(draft, snapshot=self._call("prepare", draft))

    def save(self, draft: Checkpoint) -> Checkpoint:
        snapshot = self._call("save", draft)
        return replace(draft, snapshot=snapshot, location=f"snapshot id:{snapshot[:8]} of the node's backups")

    def require(self, checkpoint: Checkpoint) -> None:
        self._call("require", checkpoint)

    def restore(self, checkpoint: Checkpoint) -> None:
        for tree in checkpoint.trees:
            _invalidate_changes(tree, checkpoint)
        self._call("restore", checkpoint)

    def delete(self, checkpoint: Checkpoint) -> None:
        """Do nothing: a node cannot delete its snapshots. The master does, in `omega.backup.retention`."""

    def problem(self) -> str:
        """Return why this node cannot save to its repository now, or ""."""
        if not os.path.exists(layout.BACKUP_SETTINGS):
            return "the node has no backups"
        try:
            self._run([*BACKUP_PROGRAM, "probe"], "the backup repository")
        except Failure as error:
            return f"the node's backups are unavailable ({error})"
        return ""

    def _call(self, action: str, checkpoint: Checkpoint) -> str:
        return self._run([*BACKUP_PROGRAM, action, json.dumps(asdict(checkpoint))], "restic")


BY_KIND: dict[str, type[Backend]] = {COPY: LocalCopy, POOL: PoolSnapshot, BACKUP: BackupSnapshot}


def lack_of_space(app: App, trees: list[Tree], copies: int) -> str:
    """Return why so many local copies of these trees do not fit, or ""."""
    free = files.free_bytes(naming.checkpoints_of(app.name))
    needed = RESERVE
    for tree in trees:
        for _, status in tree.files():
            needed += copies * status.st_blocks * 512  # stat(2)
            if needed > free:  # without counting the rest of a huge library
                return f"a copy does not fit into the {units.size(free)} that are free in {layout.APP_DATA}"
    return ""


def _rsync(source: str, target: str, tree: Tree) -> list[str]:
    """Return the command that makes `target` equal to `source`. It deletes first, because the disk may be full."""
    options = [*rsync.OPTIONS, "--inplace", "--no-whole-file", "--sparse"]
    if os.path.isfile(source):
        return ["rsync", *options, source, target]
    excludes = [f"--exclude=/{_escape(name)}" for name in tree.excluded]
    return ["rsync", *options, "--delete-before", *excludes, f"{source}/", f"{target}/"]


def _escape(name: str) -> str:
    """A backslash escapes only in a pattern that has a wildcard (rsync(1), PATTERN MATCHING RULES)."""
    return re.sub(r"([*?\[\\])", r"\\\1", name) if re.search(r"[*?\[]", name) else name


def _changed_files(tree: Tree, since: float) -> list[str]:
    regular = ((path, status) for path, status in tree.files() if stat.S_ISREG(status.st_mode))
    return [path for path, status in regular if status.st_ctime >= since - CLOCK_SLACK]


def _invalidate_changes(tree: Tree, checkpoint: Checkpoint) -> None:
    for path in _changed_files(tree, checkpoint.created):
        _invalidate(path)


def _invalidate(path: str) -> None:
    """Make rsync and restic compare the content of a file. They trust its size and mtime, which a program can keep."""
    status = os.lstat(path)
    if status.st_nlink > 1:  # a write in place would change the file under its other names too
        os.unlink(path)
    else:
        os.utime(path, ns=(status.st_atime_ns, time.time_ns()), follow_symlinks=False)
