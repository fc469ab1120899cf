"""Compares restored files with the manifest of their snapshot. The live files have changed since the backup."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from omega.core import files
from omega.core.service_data import within

# The manifest is built before the snapshot is taken, so files that change in between differ from it.
TOLERANCE = 0.1  # allowed relative difference in file count and total size
FILE_COUNT_SLACK = 10  # a difference of up to this many files is always allowed
MIN_MATCHING = 0.5  # fraction of the sample that must match in mode hot
_LINKS_TO_LIVE_DATA = "is a symlink to live data, not a restored file"
QUIESCED_MODES = frozenset({"pause", "stop", "dump"})


@dataclass(frozen=True)
class Comparison:
    """The result of comparing restored files with a manifest."""

    problems: tuple[str, ...]  # one line each
    matching: int  # sampled files that match
    changed: int  # sampled files that changed between the scan and the snapshot
    files: int
    bytes: int


def with_manifest(
    manifest: dict[str, Any], root: str, below: str = "", complete: bool = True, paths: Sequence[str] = ()
) -> Comparison:
    """Compare restored files with a manifest.

    :param root: directory that the manifest's paths were restored under
    :param below: compare only the sampled files below this path
    :param complete: the entire group was restored, so also compare the file count and total size
    :param paths: paths whose files are counted; defaults to `below`
    """
    problems: list[str] = []
    matching = changed = 0
    sample = [entry for entry in manifest.get("sample") or () if within(entry["path"], below or "/")]
    for entry in sample:
        location = _restored_path(root, entry["path"])
        problem = _compare_file(entry, location) if location else _LINKS_TO_LIVE_DATA
        matching += problem == ""
        changed += problem == "changed"
        if problem and (problem != "changed" or manifest.get("mode") in QUIESCED_MODES):
            detail = "is missing or has a different mtime" if problem == "changed" else problem
            problems.append(f"{entry['path']} {detail}")
    if not problems and sample and matching < MIN_MATCHING * len(sample):
        problems.append(f"only {matching} of {len(sample)} sampled files match the manifest")
    # A symlink and its target count once.
    locations = dict.fromkeys(_restored_path(root, path) for path in paths or [below])
    totals = [_count_files(location) for location in locations if location]
    count, size = sum(total[0] for total in totals), sum(total[1] for total in totals)
    counts = manifest.get("counts") or {}
    if complete and counts:
        problems += _count_mismatch("files", count, int(counts["files"]), FILE_COUNT_SLACK)
        problems += _count_mismatch("bytes", size, int(counts["bytes"]), 1 << 20)
    return Comparison(tuple(problems), matching, changed, count, size)


def _restored_path(root: str, path: str) -> str:
    """Return the location of a restored path, or "" if it is only a symlink to the node's live data.

    For a symlink such as /home -> /mnt/ssd/home, the snapshot also contains the target directory.
    """
    if not root or not path:
        return root + path
    real = os.path.realpath(path)
    return next((candidate for candidate in (root + path, root + real) if os.path.realpath(candidate) != real), "")


def _count_files(root: str) -> tuple[int, int]:
    """Return the count and total size in bytes of the regular files below a path."""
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


def _count_mismatch(unit: str, actual: int, expected: int, slack: int) -> list[str]:
    if abs(actual - expected) <= max(slack, expected * TOLERANCE) and not (expected and not actual):
        return []
    return [f"restored {actual} {unit}, but the manifest lists {expected}"]


def _compare_file(entry: dict[str, Any], path: str) -> str:
    """Return "" if the file matches, "changed" if it is missing or has a different mtime, else the problem."""
    try:
        status = os.lstat(path)
    except OSError:
        return "changed"
    if "mtime" in entry and status.st_mtime_ns != entry["mtime"]:
        return "changed"
    return "" if files.sha256(path) == entry["sha256"] else "does not match the manifest's checksum"
