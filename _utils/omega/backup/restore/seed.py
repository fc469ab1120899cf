"""Copies the present files to where restic will restore a backup, so that it downloads only the parts that differ."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable

from omega.apps.data.shadow import ShadowCopy
from omega.apps.migrate.tree import attribute_names, walk
from omega.apps.model.trees import Tree, is_directory
from omega.backup.restore.fetch import MARGIN
from omega.repository.backup_targets import DISK
from omega.repository.restic import Repository
from omega.system import files
from omega.system.errors import Failure

SMALL_FILE = 100_000  # bytes; the backup disk delivers a smaller file sooner than it is copied and compared


def from_live(tree: Tree, target: str, reserved: int, repository: Repository) -> None:
    """
    Copy a directory to `target`, unless that exists. Restore with ``--delete``; restic compares each file's content.

    The backup does not depend on it, so nothing is copied of data that is unreadable or does not fit.

    :param reserved: the bytes that must stay free for the download
    """
    if os.path.lexists(target) or not is_directory(tree.path) or os.path.realpath(tree.path) != tree.path:
        return
    smallest = SMALL_FILE if repository.target == DISK else 1
    unfinished = target + files.TEMPORARY  # after a power cut, restic must not go on with its links and attributes
    try:
        files.remove_tree(unfinished)
        sizes = {path: status.st_size for path, status in tree.files() if status.st_size >= smallest}
        if sizes and sum(sizes.values()) + reserved + MARGIN <= files.free_bytes(target):
            wanted = _with_parents(sizes)
            ShadowCopy({tree.path: unfinished}, lambda path: path not in wanted).run_pass()
            _keep_only_content(unfinished)
            os.rename(unfinished, target)
    except (Failure, OSError):
        files.remove_tree(unfinished)


def _with_parents(paths: Iterable[str]) -> set[str]:
    found: set[str] = set()
    for path in paths:
        while path not in found:
            found.add(path)
            path = os.path.dirname(path)
    return found


def _keep_only_content(root: str) -> None:
    """restic would open a pipe or a device, and its new files would inherit a directory's default ACL."""
    for path, status in walk(root):
        full_path = f"{root}/{path}"
        if stat.S_ISDIR(status.st_mode) or (stat.S_ISREG(status.st_mode) and status.st_nlink == 1):
            for name in attribute_names(full_path):
                os.removexattr(full_path, name)
        else:
            os.unlink(full_path)
