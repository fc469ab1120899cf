"""Compares restored files with the manifest of their snapshot. The live files have changed since the backup.

restic verifies that it returns what it stored. This comparison verifies that it stored what was on the disk.
Temporary files come and go between the manifest and the snapshot, so a file is missed only if the node still has it.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator, Sequence
from typing import Any

from omega.repository.manifest import count_unchanged
from omega.system import files

# The manifest is built before the snapshot is taken, so files that change in between differ from it.
TOLERANCE = 0.1  # allowed relative shortfall in file count and total size
SLACK = {"files": 10, "bytes": 1 << 20}  # a shortfall that is always allowed
MIN_MATCHING = 0.5  # fraction of the sample that must match in mode hot
QUIESCED_MODES = frozenset({"pause", "dump"})


def with_manifest(manifest: dict[str, Any], root: str, paths: Sequence[str], complete: bool = True) -> list[str]:
    """Compare restored files with a manifest, and return one line per problem.

    :param root: directory that the manifest's paths were restored under
    :param paths: the group's original paths
    :param complete: the entire group was restored, so also compare the file count and total size
    """
    problems = []
    matching = 0
    sample = [entry for entry in manifest["sample"] if not _was_temporary(entry, root, manifest["mode"])]
    for entry in sample:
        location = _restored_path(root, entry["path"])
        if not location:
            problems.append(f"{entry['path']} is a symlink to live data, not a restored file")
        elif not _has_mtime(location, entry["mtime"]):
            if manifest["mode"] in QUIESCED_MODES:
                problems.append(f"{entry['path']} is missing or has a different mtime")
        elif files.sha256(location) != entry["sha256"]:
            problems.append(f"{entry['path']} does not match the manifest's checksum")
        else:
            matching += 1
    if not problems and matching < MIN_MATCHING * len(sample):
        problems.append(f"only {matching} of {len(sample)} sampled files match the manifest")
    if complete:
        locations = {_restored_path(root, path) for path in paths}  # a symlink and its target count once
        sizes = [os.path.getsize(path) for location in locations if location for path in regular_files(location)]
        restored = {"files": len(sizes), "bytes": sum(sizes)}
        if _shortfalls(restored, manifest["counts"]):
            problems += _shortfalls(restored, count_unchanged(paths, manifest["time"], manifest.get("exclude", ())))
    return problems


def regular_files(top: str) -> Iterator[str]:
    """Yield the regular files at and below a path. Symlinks below it are not followed."""
    below = (os.path.join(folder, name) for folder, _, names in os.walk(top) for name in sorted(names))
    for path in itertools.chain([top], below):
        if os.path.isfile(path) and not os.path.islink(path):
            yield path


def _restored_path(root: str, path: str) -> str:
    """Return the location of a restored path, or "" if it is only a symlink to the node's live data.

    For a symlink such as /home -> /mnt/ssd/home, the snapshot also contains the target directory.
    """
    real = os.path.realpath(path)
    return next((candidate for candidate in (root + path, root + real) if os.path.realpath(candidate) != real), "")


def _was_temporary(entry: dict[str, Any], root: str, mode: str) -> bool:
    """Return whether neither the snapshot nor the node has the sampled version of a file."""
    location = _restored_path(root, entry["path"])
    if not location or mode == "dump":  # the node never keeps a dump
        return False
    if mode == "pause" and os.path.lexists(location):  # another version shows that the pause has missed a writer
        return False
    return not any(_has_mtime(path, entry["mtime"]) for path in (location, entry["path"]))


def _shortfalls(restored: dict[str, int], expected: dict[str, int]) -> list[str]:
    problems = []
    for unit, slack in SLACK.items():
        missing = expected[unit] - restored[unit]
        if missing > max(slack, expected[unit] * TOLERANCE) or (missing and not restored[unit]):
            problems.append(f"restored {restored[unit]} {unit}, but the node had {expected[unit]}")
    return problems


def _has_mtime(path: str, nanoseconds: int) -> bool:
    try:
        return os.lstat(path).st_mtime_ns == nanoseconds
    except OSError:
        return False
