"""
The three places to which a checkpoint is copied.

All return the data in place, and write only what differs. That needs no second copy of a large library, keeps mounts
valid, and can be repeated after a power cut. None deletes a file that the checkpoint lacks: see `store.rewind`.
"""

from __future__ import annotations

import abc
import contextlib
import errno
import fcntl
import itertools
import os
import re
import stat
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace

from omega.apps.data import aside, scope, shadow_upload, snapshots
from omega.apps.data.model import ASIDE, BACKUP, COPY, FAILED, POOL, UPDATE, Checkpoint
from omega.apps.data.shadow import FICLONE, Base, ShadowCopy, ShadowError
from omega.apps.data.writers import Writers
from omega.apps.migrate import rsync
from omega.apps.migrate.tree import flush
from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.run import replicas
from omega.apps.run.runtime import App
from omega.repository import manifest, restic
from omega.system import files, layout, process, units
from omega.system.errors import Failure
from omega.system.service_data import within

RESERVE = 500_000_000  # bytes that copies leave free
CHECK_INTERVAL = 0.5  # seconds between two checks whether a copy is still wanted
CLOCK_SLACK = 0.05  # seconds by which file timestamps may lag behind the system clock


class Backend(abc.ABC):
    """A place for the checkpoints of an app. All methods may raise Failure or OSError."""

    def __init__(self, app: App) -> None:
        self.app = app
        self._copy: ShadowCopy | None = None
        self._next_check = time.monotonic() + CHECK_INTERVAL

    def problem(self, trees: list[Tree]) -> str:
        """Return why these trees cannot be saved here now, or ""."""
        return ""

    def prepare(self, draft: Checkpoint) -> None:
        """While the app still runs, do as much of `save` as possible. This object remembers it."""
        return

    @abc.abstractmethod
    def save(self, draft: Checkpoint, writers: Writers) -> Checkpoint:
        """Save the data at one instant, and return the checkpoint with its `location`."""

    def upload(self, checkpoint: Checkpoint) -> Checkpoint:
        """Return a checkpoint that `is_pending` after its upload, and any other as it is."""
        return checkpoint

    def discard_local(self, checkpoint: Checkpoint) -> None:
        """Delete what only `upload` has needed."""
        return

    def _directory(self, checkpoint: Checkpoint) -> str:
        return f"{os.path.realpath(naming.kept_of(self.app.name))}/{checkpoint.id}"

    def _shadow_copy(self, draft: Checkpoint, folder: str, bases: Sequence[Base] = ()) -> ShadowCopy:
        """Return a copy in which each file has its full path, after its first passes."""
        os.makedirs(folder, 0o700, exist_ok=True)
        excluded = {path for tree in draft.trees for path in tree.excluded_paths}
        places = {tree.path: folder + tree.path for tree in _existing(draft.trees)}
        copy = ShadowCopy(places, excluded.__contains__, bases, self._stop_if_cancelled)
        copy.catch_up()
        flush([folder])  # so that little is left to write while the app is down
        return copy

    def _stop_if_cancelled(self, _: object) -> None:
        if time.monotonic() > self._next_check:
            self._next_check = time.monotonic() + CHECK_INTERVAL
            self.app.sleep(0)  # raises if the command is gone

    def require(self, checkpoint: Checkpoint) -> None:
        """Raise Failure unless a checkpoint can be read now."""
        for folder in checkpoint.folders.values() or [checkpoint.location]:
            if not os.path.isdir(folder):
                raise Failure(f"the checkpoint {folder} is missing", f"rpiomega restore app {self.app.name}")
        for tree in checkpoint.trees:
            aside.require_no_link(self._place_of(checkpoint, tree.path))

    def new_paths(self, checkpoint: Checkpoint, tree: Tree) -> list[str]:
        """Return the outermost files and directories of a tree that a checkpoint lacks, or has with another type."""
        saved = self.file_types(checkpoint, tree.path) or {"": stat.S_IFDIR}
        live = self._writable(tree)
        excluded = live.excluded_paths
        found = []
        pending = [live.path] if os.path.lexists(live.path) else []
        while pending:
            path = pending.pop()
            if path in excluded:
                continue
            file_type = stat.S_IFMT(os.lstat(path).st_mode)
            is_new = saved.get(path.removeprefix(live.path)) != file_type
            if file_type == stat.S_IFDIR and (not is_new or any(within(other, path) for other in excluded)):
                pending += [os.path.join(path, name) for name in os.listdir(path)]
            elif is_new and file_type != stat.S_IFSOCK:
                found.append(path)
        return found

    def file_types(self, checkpoint: Checkpoint, root: str) -> dict[str, int]:
        """Return {path without the prefix `root`: its `stat.S_IFMT`} of all that a checkpoint has there."""
        place = self._place_of(checkpoint, root)
        paths = [place] if os.path.lexists(place) else []
        for directory, directories, names in os.walk(place):
            paths += [os.path.join(directory, name) for name in (*directories, *names)]
        return {path.removeprefix(place): stat.S_IFMT(os.lstat(path).st_mode) for path in paths}

    def restore(self, checkpoint: Checkpoint, tree: Tree) -> None:
        """Copy what a checkpoint has of a tree over the data of the stopped app."""
        live = self._writable(tree)
        # A service that was only paused may have gone on writing to its mapped pages, which changes no timestamp.
        for path in changed_files(live, checkpoint.created - manifest.WRITEBACK_SECONDS):
            _invalidate(path)
        os.makedirs(os.path.dirname(live.path), exist_ok=True)
        self._copy_back(checkpoint, tree.path, live)

    def _copy_back(self, checkpoint: Checkpoint, root: str, live: Tree) -> None:
        place = self._place_of(checkpoint, root)
        if os.path.lexists(place):
            self._run(_rsync(place, live.path, live), "its earlier data")

    def _place_of(self, checkpoint: Checkpoint, path: str) -> str:
        return checkpoint.place_of(path)

    def _writable(self, tree: Tree) -> Tree:
        """Reach a replicated app's data through the pool, because the fence may unmount its folder at any time."""
        folder = scope.folder_of(self.app.name)
        live = replicas.live_volume(self.app.name)
        if live and within(tree.path, folder):
            return replace(tree, path=live + tree.path.removeprefix(folder))
        return tree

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

    def problem(self, trees: list[Tree]) -> str:
        return lack_of_space(self.app, trees, copies=2)  # the second for a version that fails

    def prepare(self, draft: Checkpoint) -> None:
        rsync.install_packages()  # for the way back
        self._copy = self._shadow_copy(draft, self._directory(draft))

    def save(self, draft: Checkpoint, writers: Writers) -> Checkpoint:
        if draft.reason == FAILED and (problem := lack_of_space(self.app, draft.trees, copies=1)):
            raise Failure(problem)
        folder = self._directory(draft)
        copy = self._copy or self._shadow_copy(draft, folder)
        copy.complete(writers.held)
        flush([folder])
        return replace(draft, location=folder, folders={tree.path: folder for tree in draft.trees})

    def delete(self, checkpoint: Checkpoint) -> None:
        for folder in sorted({self._directory(checkpoint), *checkpoint.folders.values()}):
            aside.require_no_link(folder)
            files.remove_tree_atomically(folder)  # half of a copy must not pass for a checkpoint


class PoolSnapshot(Backend):
    """A btrfs snapshot of a replicated app, all of whose data is in its folder."""

    def save(self, draft: Checkpoint, writers: Writers) -> Checkpoint:
        writers.stop_replaced()
        self._run(["btrfs", "subvolume", "snapshot", "-r", self._live(), self._path(draft)], "btrfs")
        return replace(draft, location=self._path(draft))

    def _copy_back(self, checkpoint: Checkpoint, root: str, live: Tree) -> None:
        """A clone of a file needs no space. What a failed version wrote is kept, and may have filled the pool."""
        place = self._place_of(checkpoint, root)
        for path, status in replace(live, path=place).files():
            if stat.S_ISREG(status.st_mode):
                with contextlib.suppress(OSError):  # rsync copies it, as after `chattr +C`
                    _clone_if_changed(path, status, live.path + path.removeprefix(place))
        super()._copy_back(checkpoint, root, live)

    def _place_of(self, checkpoint: Checkpoint, path: str) -> str:
        return os.path.realpath(checkpoint.location) + path.removeprefix(scope.folder_of(self.app.name))

    def delete(self, checkpoint: Checkpoint) -> None:
        if checkpoint.location and not os.path.isdir(self._path(checkpoint)) and not os.path.ismount(layout.POOL):
            raise Failure("the pool is not mounted", "rpiomega status")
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
    """
    A snapshot in the node's restic repository.

    That of an update is a shadow copy at first, which `upload` saves once the new version runs. Any other may become
    the only copy of a write, so it is uploaded at once.
    """

    _base: Base | None = None

    def problem(self, trees: list[Tree]) -> str:
        if not os.path.exists(layout.BACKUP_SETTINGS):
            return "the node has no backups"
        try:
            snapshots.require(restic.node_repository())
            snapshots.require_space(restic.node_repository(), Checkpoint(self.app.name, "0", BACKUP, "", 0.0, trees))
        except Failure as error:
            if error.kind == "no_space":
                return error.message
            return f"the node's backups are unavailable ({error})"
        return ""

    def prepare(self, draft: Checkpoint) -> None:
        if not _is_small(draft.trees):
            self._base = snapshots.precopy(restic.node_repository(), draft, self._stop_if_cancelled)
        if draft.reason == UPDATE:
            with self._unless_full(draft):
                self._copy = self._shadow_copy(draft, self._files(draft), [self._base] if self._base else [])

    def save(self, draft: Checkpoint, writers: Writers) -> Checkpoint:
        if copy := self._copy:
            with self._unless_full(draft):
                copy.complete(writers.held)
                base = self._base.snapshot if self._base else ""
                files.write(self._note(draft), f"{copy.placeholders} {base}", 0o600)
                flush([self._directory(draft)])
                return replace(draft, location="the node's backups, after its upload")
        writers.stop_all()
        return _with_snapshot(draft, snapshots.save(restic.node_repository(), draft))

    def upload(self, checkpoint: Checkpoint) -> Checkpoint:
        if not checkpoint.is_pending:
            return checkpoint
        note = files.read(self._note(checkpoint))
        if not note:
            raise Failure(f"{self._note(checkpoint)} is missing", f"rpiomega restore app {self.app.name}")
        count, _, base = note.partition(" ")
        places = {tree.path: self._files(checkpoint) + tree.path for tree in checkpoint.trees}
        places = {path: place for path, place in places.items() if os.path.lexists(place)}
        snapshot = snapshots.upload(restic.node_repository(), checkpoint, places, base, int(count))
        return _with_snapshot(checkpoint, snapshot)

    def discard_local(self, checkpoint: Checkpoint) -> None:
        files.remove_tree(self._directory(checkpoint))

    @contextlib.contextmanager
    def _unless_full(self, draft: Checkpoint) -> Iterator[None]:
        """Give the shadow copy up if the node has no room for it. The app then stays down for the upload."""
        try:
            yield
        except (ShadowError, OSError) as error:
            if isinstance(error, OSError) and error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.ENOTSUP):
                raise
            self._copy = None
            self.discard_local(draft)

    def _files(self, checkpoint: Checkpoint) -> str:
        return f"{self._directory(checkpoint)}/files"

    def _note(self, checkpoint: Checkpoint) -> str:
        """The file with the number of the shadow copy's placeholders, and the ID of their snapshot."""
        return f"{self._directory(checkpoint)}/base"

    def require(self, checkpoint: Checkpoint) -> None:
        snapshots.require(restic.node_repository(), checkpoint.snapshot)

    def file_types(self, checkpoint: Checkpoint, root: str) -> dict[str, int]:
        return snapshots.file_types(restic.node_repository(), checkpoint.snapshot, root)

    def _copy_back(self, checkpoint: Checkpoint, root: str, live: Tree) -> None:
        snapshots.restore(restic.node_repository(), checkpoint.snapshot, root, live)

    def delete(self, checkpoint: Checkpoint) -> None:
        """A node cannot delete its snapshots, so ask the master to: see `omega.backup.retention`."""
        self.discard_local(checkpoint)
        if not checkpoint.snapshot or not os.path.exists(layout.BACKUP_SETTINGS):
            return
        try:
            snapshots.mark_deleted(restic.node_repository(), checkpoint)
        except Failure:
            if not checkpoint.expires:  # otherwise the master forgets it by its age
                raise


# What was set aside has the layout of a copy.
BY_KIND: dict[str, type[Backend]] = {COPY: LocalCopy, ASIDE: LocalCopy, POOL: PoolSnapshot, BACKUP: BackupSnapshot}


def lack_of_space(app: App, trees: list[Tree], copies: int) -> str:
    """Return why so many local copies of these trees do not fit, or ""."""
    free = files.free_bytes(naming.kept_of(app.name))
    needed = RESERVE
    for tree in trees:
        for _, status in tree.files():
            needed += copies * status.st_blocks * 512  # stat(2)
            if needed > free:  # without counting the rest of a huge library
                return f"a copy does not fit into the {units.size(free)} that are free in {layout.APP_DATA}"
    return ""


def _is_small(trees: list[Tree]) -> bool:
    sizes = (status.st_size for tree in trees for _, status in tree.files())
    return all(shadow_upload.is_small(*totals) for totals in enumerate(itertools.accumulate(sizes), 1))


def _with_snapshot(checkpoint: Checkpoint, snapshot: str) -> Checkpoint:
    return replace(checkpoint, snapshot=snapshot, location=f"snapshot id:{snapshot[:8]} of the node's backups")


def _rsync(source: str, target: str, tree: Tree) -> list[str]:
    """Return the command that copies `source` over `target`, without the excluded paths of a tree."""
    options = [*rsync.OPTIONS, "--inplace", "--no-whole-file", "--sparse"]
    if os.path.isfile(source):
        return ["rsync", *options, source, target]
    excludes = map(rsync.exclude_option, tree.excluded)
    return ["rsync", *options, *excludes, f"{source}/", f"{target}/"]


def _clone_if_changed(source: str, status: os.stat_result, target: str) -> None:
    """Give `target` the content and the mtime of a file. rsync adds the other attributes, and the hard links."""
    if os.path.lexists(target) and os.lstat(target).st_mtime_ns == status.st_mtime_ns:
        return
    aside.require_no_link(target)
    os.makedirs(os.path.dirname(target), exist_ok=True)
    files.remove(target)  # it may have become a pipe, or got another hard link
    with open(source, "rb") as original, open(target, "wb", opener=files.private) as clone:
        fcntl.ioctl(clone, FICLONE, original.fileno())
    os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))


def _existing(trees: list[Tree]) -> list[Tree]:
    return [tree for tree in trees if os.path.lexists(tree.path)]


def changed_files(tree: Tree, since: float) -> list[str]:
    """Return the regular files that may have been written since a Unix time."""
    regular = ((path, status) for path, status in tree.files() if stat.S_ISREG(status.st_mode))
    return [path for path, status in regular if status.st_ctime >= since - CLOCK_SLACK]


def _invalidate(path: str) -> None:
    """Make rsync and restic compare the content of a file. They trust its size and mtime, which a program can keep."""
    status = os.lstat(path)
    if status.st_nlink > 1:  # a write in place would change the file under its other names too
        os.unlink(path)
    else:
        os.utime(path, ns=(status.st_atime_ns, time.time_ns()), follow_symlinks=False)
