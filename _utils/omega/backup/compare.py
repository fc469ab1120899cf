"""Compares restored files with the manifest of their snapshot, not with the present files: these have changed."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from omega.core import files
from omega.core.service_data import within

# A run surveys the files before it saves them. Files that change in between differ from the survey.
TOLERANCE = 0.1  # share of the number and of the size
SMALL = 10  # files
LEAST_SAME = 0.5  # share of the sample that has to be equal in mode hot
OUTSIDE = "is a link to the present data, not a saved file"
AT_REST = frozenset({"pause", "stop", "dump"})


@dataclass(frozen=True)
class Compared:
    """`problems`: one line each; `same`: files of the sample that were equal; `changed`: saved after the survey."""

    problems: tuple[str, ...]
    same: int
    changed: int
    files: int
    bytes: int


def tree(
    manifest: dict[str, Any], root: str, below: str = "", whole: bool = True, paths: Sequence[str] = ()
) -> Compared:
    """
    Compare restored files with a manifest.

    :param manifest: of omega.backup.manifest
    :param root: the folder that is ``/`` for the paths of the manifest
    :param below: only the sample below this path
    :param paths: whose files are counted; empty: `below`
    :param whole: all files of the group are there, so their number and size are compared, too
    """
    problems: list[str] = []
    same = changed = 0
    inside = [entry for entry in manifest.get("sample") or () if within(entry["path"], below or "/")]
    for entry in inside:
        place = _restored(root, entry["path"])
        problem = _entry(entry, place) if place else OUTSIDE
        same += problem == ""
        changed += problem == "changed"
        if problem and (problem != "changed" or manifest.get("mode") in AT_REST):
            problems.append(f"{entry['path']} {'is missing or has another date' if problem == 'changed' else problem}")
    if not problems and inside and same < LEAST_SAME * len(inside):
        problems.append(f"only {same} of {len(inside)} files of the sample are as the manifest says")
    places = dict.fromkeys(_restored(root, path) for path in paths or [below])  # a link and its target are one
    sizes = [counted(place) for place in places if place]
    count, size = sum(one for one, _ in sizes), sum(one for _, one in sizes)
    counts = manifest.get("counts") or {}
    if whole and counts:
        problems += _fewer("files", count, int(counts["files"]), SMALL)
        problems += _fewer("bytes", size, int(counts["bytes"]), 1 << 20)
    return Compared(tuple(problems), same, changed, count, size)


def _restored(root: str, path: str) -> str:
    """Return where a path was restored, "" if only a link was restored that leads to the node's present data.

    Of a link such as /home -> /mnt/ssd/home, the snapshot has the folder /mnt/ssd/home as well.
    """
    if not root or not path:
        return root + path
    real = os.path.realpath(path)
    return next((at for at in (root + path, root + real) if os.path.realpath(at) != real), "")


def counted(root: str) -> tuple[int, int]:
    """Return the number and the size in bytes of the regular files below a path."""
    count = size = 0
    if os.path.isfile(root) and not os.path.islink(root):
        return 1, os.path.getsize(root)
    for folder, _, names in os.walk(root):
        for name in names:
            path = os.path.join(folder, name)
            if os.path.isfile(path) and not os.path.islink(path):
                count += 1
                size += os.path.getsize(path)
    return count, size


def _fewer(what: str, found: int, expected: int, small: int) -> list[str]:
    if abs(found - expected) <= max(small, expected * TOLERANCE) and not (expected and not found):
        return []
    return [f"{found} {what} were restored, the manifest has {expected}"]


def _entry(entry: dict[str, Any], path: str) -> str:
    """Return "" for an equal file, "changed" for one that is missing or has another date, else the difference."""
    try:
        found = os.lstat(path)
    except OSError:
        return "changed"
    if "mtime" in entry and found.st_mtime_ns != entry["mtime"]:
        return "changed"
    return "" if files.sha256(path) == entry["sha256"] else "has another content than the manifest says"
