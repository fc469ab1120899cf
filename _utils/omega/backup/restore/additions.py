"""Finds and downloads what a library lacks of a backup, for `staging`. A whole library might not fit twice."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from omega.apps.data import libraries
from omega.apps.model.trees import Tree, is_directory
from omega.backup import history
from omega.backup.restore import app_data
from omega.repository import restic
from omega.repository.snapshots import is_clean_path

BATCH_SIZE = 500  # paths for one run of restic, which compares each file with each pattern


@dataclass
class MissingFiles:
    """
    What a snapshot has at `source`, and the node lacks at `target`.

    :param paths: the outermost missing files and directories, as the snapshot names them
    :param size: their bytes
    :param withheld: the missing files that would become a part of a present database, as the node names them
    """

    source: Tree
    target: str
    paths: list[str] = field(default_factory=list)
    size: int = 0
    withheld: list[str] = field(default_factory=list)
    _missing_directories: set[str] = field(default_factory=set)
    _present_directories: set[str] = field(default_factory=set)

    def compare(self, entry: dict[str, Any]) -> None:
        """Take an entry of `restic ls`, which lists a directory before its contents."""
        path = entry.get("path", "")
        if not is_clean_path(path) or not self.source.covers(path):
            return
        parent = os.path.dirname(path)
        live = self.target + path.removeprefix(self.source.path)
        if parent in self._missing_directories:
            self._count(path, entry)
        elif parent not in self._present_directories and path != self.source.path:
            return  # the node has a file or a link in place of a directory
        elif is_directory(live):
            self._present_directories.add(path)
        elif os.path.lexists(live):
            return
        elif libraries.joins_database(live, self.target):
            self.withheld.append(live)
        else:
            self.paths.append(path)
            self._count(path, entry)

    def _count(self, path: str, entry: dict[str, Any]) -> None:
        self.size += entry.get("size", 0)
        if entry["type"] == "dir":
            self._missing_directories.add(path)


def find_missing(snapshot: dict[str, Any], source: Tree, target: str) -> MissingFiles:
    """Compare a tree of a snapshot with a path of this node. Raise ResticError."""
    missing = MissingFiles(source, target)
    restic.run(history.source(snapshot), ["ls", "--recursive", snapshot["id"], source.path], missing.compare)
    return missing


def download(
    snapshot: dict[str, Any], missing: MissingFiles, root: str, on_event: Callable[[dict[str, Any]], Any] | None
) -> None:
    """Restore the missing files below `root`, as `app_data.download` does. Raise ResticError."""
    for start in range(0, len(missing.paths), BATCH_SIZE):
        batch = missing.paths[start : start + BATCH_SIZE]
        trees = [Tree(path).without(missing.source.excluded_paths) for path in batch]
        arguments = [*app_data.restore_arguments(snapshot, trees), "--verify", "--sparse", "--target", root]
        restic.run(history.source(snapshot), arguments, on_event)
