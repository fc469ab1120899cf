"""
Replaces files and volumes that belong to no app. As in a release, the new data is staged in one checkpoint, and the
present data is set aside in another; both are the NODE's.

Docker starts containers at boot whatever a journal says. So a tree is swapped in one step where that is possible.
A mount point, or a directory with paths that must stay, is swapped entry by entry, and `finish` completes that.
"""

from __future__ import annotations

import contextlib
import glob
import os
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import TYPE_CHECKING

from omega.apps.data import aside, store
from omega.apps.data.model import ASIDE, DUMP, INCOMING, NODE, REPLACED, Checkpoint
from omega.apps.model import naming
from omega.apps.model.trees import Tree, is_directory
from omega.apps.run import runtime
from omega.apps.run.runtime import App
from omega.backup import quiesce
from omega.backup.facts import BackupContainer
from omega.backup.groups import KEPT, STAGING
from omega.backup.lock import run_lock
from omega.backup.restore import dump, volume_users
from omega.backup.restore.common import RestoreReport
from omega.backup.restore.destinations import resolve_parent
from omega.backup.restore.equality import identical
from omega.backup.settings import BackupDirs
from omega.repository import catalog
from omega.repository.errors import RestoreError
from omega.system import files, formats, layout, schema
from omega.system.errors import Failure
from omega.system.service_data import within

if TYPE_CHECKING:
    from docker import DockerClient

_NOT_DATA = (STAGING, KEPT, layout.KEPT_ON_DISK, "lost+found")  # the beginnings of names


@dataclass(frozen=True)
class Source:
    """
    The data at `path`, which replaces `tree`. Neither leads through a link.

    :param is_only_copy: move all of it. By default, entries that equal the present ones are left behind
    """

    path: str
    tree: Tree
    is_only_copy: bool = False


@dataclass(frozen=True)
class Swap:
    """The arguments of `aside.swap`, and the `inode` of `new`. That is "" if `path` is only set aside."""

    new: str
    path: str
    old: str
    inode: int

    def is_done(self) -> bool:
        """Return whether nothing is left to move."""
        return not os.path.lexists(self.new) if self.new else os.path.lexists(self.old)


@dataclass(frozen=True)
class RestoreJournal:
    """
    The renames of a restore.

    :param volumes: {name: the path of its data} of the volumes whose containers must restart
    :param leftovers: the staging directories of an earlier release
    """

    begun: str
    volumes: dict[str, str]
    swaps: list[Swap] = field(default_factory=list)
    leftovers: list[str] = field(default_factory=list)


@contextlib.contextmanager
def transaction(client: DockerClient | None, dirs: BackupDirs) -> Iterator[list[str]]:
    """
    Hold the locks that the other functions need, and `finish` before and after the block. Yield the first result.

    :raises RestoreError: busy, mounted; as `finish`
    """
    if disk := runtime.absent_disk(layout.APP_DATA):
        cause = f"the disk at {disk}, which lists the kept data, is not mounted"
        raise RestoreError("mounted", cause, f"connect it, then: sudo mount {disk}")
    with run_lock(dirs), App(NODE).locked():
        actions = finish(client, dirs)
        try:
            yield actions
        finally:
            finish(client, dirs)


def open_staging(target: str) -> str:
    """Return an empty directory on the file system of a path. `finish` removes it."""
    return store.create(App(NODE), ASIDE, INCOMING, [Tree(resolve_parent(target))]).location


def install(
    client: DockerClient | None, sources: Sequence[Source], volumes: dict[str, str], dirs: BackupDirs
) -> Checkpoint | None:
    """
    Swap durable data into place. Return the checkpoint with the replaced files; None if there were none.

    :param client: needed for `volumes`, which are as in `RestoreJournal`. Their containers are paused, then restarted
    """
    checkpoint = store.create(App(NODE), ASIDE, REPLACED, [source.tree for source in sources])
    journal = RestoreJournal(catalog.format_time(time.time()), volumes)
    _write(journal, dirs)
    with contextlib.ExitStack() as stack:
        if client:
            users = volume_users.of_all(client, volumes)
            stack.enter_context(quiesce.paused(client, users, dirs.pause_journal, "restore"))
        plans = [_SwapPlan(source, checkpoint) for source in sources]
        store.write(replace(checkpoint, trees=[plan.tree for plan in plans]))
        journal = replace(journal, swaps=[swap for plan in plans for swap in plan.swaps])
        _write(journal, dirs)
        _apply(journal.swaps)
    _finish_journal(client, _journal_path(dirs), dirs)
    _tidy()
    return next((item for item in store.read_all(NODE) if item.id == checkpoint.id), None)


def load_dump(client: DockerClient, container: BackupContainer, path: str, data: str, report: RestoreReport) -> None:
    """Load the dump at `path` into a running database whose files are at `data`. A checkpoint gets its present dump."""
    data = resolve_parent(data)
    checkpoint = store.create(App(NODE), ASIDE, DUMP, [Tree(data)])
    dump.load_into_container(client, container, path, checkpoint.place_of(data))
    report.add_kept(checkpoint, data)


class _SwapPlan:
    """
    The `swaps` for a source, and the `tree` that they replace.

    Directories that must stay get the attributes of the source at once, and the checkpoint gets their present ones.
    """

    def __init__(self, source: Source, checkpoint: Checkpoint) -> None:
        self._source = source
        self._checkpoint = checkpoint
        root = source.tree.path
        kept_folders = [os.path.realpath(naming.kept_of(app)) for app in store.apps()]
        kept_folders.append(os.path.dirname(checkpoint.folders[root]))
        self._staying = source.tree.without([*kept_folders, *checkpoint.folders]).excluded_paths
        if self._staying and is_directory(root) and not is_directory(source.path):
            cause = f"a file or link cannot replace this directory, in which {self._staying[0]} must stay"
            raise RestoreError("link", cause, "restore it to another directory with --to", root)
        self._unchanged: list[str] = []
        self.swaps = list(self._swaps_of(source.path, root))
        self.tree = Tree(root).without([*self._staying, *self._unchanged])

    def _swaps_of(self, new: str, path: str) -> Iterator[Swap]:
        old = self._checkpoint.place_of(path)
        if not (is_directory(path) and any(within(staying, path) for staying in self._staying)):
            yield Swap(new if os.path.lexists(new) else "", path, old, _inode(new))
            return
        if not is_directory(new):
            self._unchanged.append(path)
            return
        aside.require_no_link(path)
        os.makedirs(old, exist_ok=True)
        aside.copy_attributes(path, old)
        aside.copy_attributes(new, path)
        for name in sorted({*os.listdir(path), *os.listdir(new)}):
            entry = f"{path}/{name}"
            if entry in self._staying or name.startswith(_NOT_DATA):
                continue
            if not self._source.is_only_copy and identical(f"{new}/{name}", entry):
                self._unchanged.append(entry)
            else:
                yield from self._swaps_of(f"{new}/{name}", entry)


def _apply(swaps: Sequence[Swap]) -> None:
    for swap in swaps:
        if not swap.is_done():
            aside.swap(swap.new, swap.path, swap.old)
            files.sync_folder(os.path.dirname(swap.path))


# -- the journal -------------------------------------------------------------------------------------------


def is_interrupted(dirs: BackupDirs) -> bool:
    """Return whether a restore is running, or has left something to `finish`."""
    return bool(_journals(dirs)) or any(item.reason == INCOMING for item in store.read_all(NODE))


def finish(client: DockerClient | None, dirs: BackupDirs) -> list[str]:
    """
    Complete or roll back the interrupted restores, and free their staging. Return a line for each.

    :raises RestoreError: damaged, mounted, not_restored; the journal then stays
    """
    if client and is_interrupted(dirs):
        dump.clean_up(client, dirs)
    actions = [_finish_journal(client, path, dirs) for path in _journals(dirs)]
    _tidy()
    return actions


def _finish_journal(client: DockerClient | None, path: str, dirs: BackupDirs) -> str:
    journal = _read(path)
    subject = f"the interrupted restore of {journal.begun}"
    if journal.volumes and not client:
        raise RestoreError("not_restored", "needs Docker", "run `salt-call --local backup_restore.finish`", subject)
    is_complete = _settle(journal.swaps, subject, path)
    if client:
        quiesce.release(client, dirs.pause_journal)
    if client and is_complete:
        for name, data in journal.volumes.items():
            volume_users.restart(client, name, data)
    for folder in journal.leftovers:
        files.remove_tree(folder)
    files.remove(path)
    files.sync_folder(dirs.restore_journals)
    return f"complete {subject}" if is_complete else f"roll back {subject}: nothing was replaced"


def _settle(swaps: Sequence[Swap], subject: str, journal_path: str) -> bool:
    """Apply the remaining swaps and return True, unless the present files are still untouched."""
    if not swaps:
        return False
    give_up = f"or delete {journal_path}, and see `rpiomega kept ls`"
    if not any(os.path.lexists(path) for swap in swaps for path in (swap.new, swap.path, swap.old)):
        raise RestoreError("mounted", f"{swaps[0].path} is missing", f"mount its disk; {give_up}", subject)
    for swap in swaps:
        if swap.inode and _inode(swap.old) == swap.inode:
            aside.move(swap.old, swap.new)
    has_begun = any(swap.is_done() or os.path.lexists(swap.old) for swap in swaps)
    # No service may start on a volume that the restore has only created.
    if not has_begun and any(Tree(swap.path).has_files() for swap in swaps):
        return False
    try:
        _apply(swaps)
    except (Failure, OSError) as error:
        hint = f"remove the cause, and restore again; {give_up}"
        raise RestoreError("not_restored", str(error), hint, subject) from error
    return True


def _tidy() -> None:
    """Delete the staging and the empty checkpoints, and count the files of the new ones."""
    for item in store.read_all(NODE):
        if item.reason == INCOMING or store.is_empty(item):
            with contextlib.suppress(Failure):  # its disk is absent
                store.delete(App(NODE), item)
        elif item.reason == REPLACED and not item.counts:
            store.write(replace(item, counts=store.count_files(item)))


def _journal_path(dirs: BackupDirs) -> str:
    return f"{dirs.restore_journals}/{NODE}.json"


def _journals(dirs: BackupDirs) -> list[str]:
    """Earlier releases had one for each volume."""
    return sorted(glob.glob(f"{glob.escape(dirs.restore_journals)}/*.json"))


def _write(journal: RestoreJournal, dirs: BackupDirs) -> None:
    files.write(_journal_path(dirs), formats.RESTORE_JOURNAL.dumps(asdict(journal)), 0o600)


def _read(path: str) -> RestoreJournal:
    try:
        content = formats.RESTORE_JOURNAL.loads(files.read(path) or "", path)
        journal: RestoreJournal = schema.decode(RestoreJournal, content, path)
    except ValueError:
        raise RestoreError("damaged", f"{path} is damaged", "see `rpiomega help formats damaged-files`") from None
    return journal


def _inode(path: str) -> int:
    return os.lstat(path).st_ino if os.path.lexists(path) else 0
