"""Builds the manifest stored in each snapshot: file counts and sampled checksums for drills to compare against."""

from __future__ import annotations

import contextlib
import glob
import hashlib
import os
import re
import secrets
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, BinaryIO

from omega.system import files, formats

NAME = "rpiomega-manifest.json"
MAX_SAMPLE_FILES = 200
MAX_SAMPLE_BYTES = 64 * 1024 * 1024
# Only the first write to a clean page of a mapped file updates mtime and ctime. Later writes go unnoticed until the
# kernel has written the page back (mmap(2); vm.dirty_expire_centisecs, 30 s by default). This is a generous upper
# limit.
WRITEBACK_SECONDS = 600


def path(folder: str, group: str) -> str:
    """Return the path of a group's manifest in the runtime directory."""
    return os.path.join(folder, "manifest", group, NAME)


def scan(paths: Iterable[str], exclude: Iterable[str] = ()) -> dict[str, Any]:
    """Count the files below `paths` and hash a random sample of limited size. The files may change during the scan.

    :param exclude: restic exclude patterns
    :return: ``{"counts": {"files", "bytes"}, "sample": [...]}``; each sample entry has path, size, mtime
        (nanoseconds) and sha256
    """
    count = size = 0
    reservoir: list[tuple[str, os.stat_result]] = []
    for name, status in _walk(paths, exclude_matcher(exclude)):
        count += 1
        size += status.st_size
        # Reservoir sampling: every file is equally likely to be chosen.
        slot = count - 1 if count <= MAX_SAMPLE_FILES else secrets.randbelow(count)
        if count <= MAX_SAMPLE_FILES:
            reservoir.append((name, status))
        elif slot < MAX_SAMPLE_FILES:
            reservoir[slot] = (name, status)
    sample: list[dict[str, Any]] = []
    remaining = MAX_SAMPLE_BYTES
    for name, status in sorted(reservoir, key=lambda item: item[1].st_size):
        if status.st_size > remaining:
            break
        entry = _sample_entry(name)
        if entry:
            sample.append(entry)
            remaining -= entry["size"]
    sample.sort(key=lambda item: item["path"])
    return {"counts": {"files": count, "bytes": size}, "sample": sample}


def count_unchanged(paths: Iterable[str], since: float, exclude: Iterable[str] = ()) -> dict[str, int]:
    """Return ``{"files", "bytes"}`` of the files below `paths` that have existed unchanged since a Unix time."""
    sizes = [status.st_size for _, status in _walk(paths, exclude_matcher(exclude)) if status.st_ctime < since]
    return {"files": len(sizes), "bytes": sum(sizes)}


def rehash(sample: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Hash the sampled files again, up to MAX_SAMPLE_BYTES."""
    result = []
    remaining = MAX_SAMPLE_BYTES
    for entry in sample:
        with contextlib.suppress(OSError):
            if os.lstat(entry["path"]).st_size <= remaining and (updated := _sample_entry(entry["path"])):
                result.append(updated)
                remaining -= updated["size"]
    return result


def without_mapped_files(sample: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the sample without files that have a shared writable mapping, because their mtime is unreliable."""
    mapped = set()
    for name in glob.glob("/proc/[0-9]*/maps"):  # proc_pid_maps(5): address, permissions, offset, device, inode
        with contextlib.suppress(OSError), open(name, "rb") as file:
            mapped |= {int(line.split()[4]) for line in file if b" rw-s " in line}
    result = []
    for entry in sample:
        with contextlib.suppress(OSError):
            if os.lstat(entry["path"]).st_ino not in mapped:
                result.append(entry)
    return result


def touch_recent(paths: Iterable[str], parent_time: float, exclude: Iterable[str] = ()) -> None:
    """Update the ctime of files that may have been written through mmap after the parent snapshot read them.

    restic does not reread a file whose size, mtime and ctime match the parent snapshot. `--force` would reread every
    file.

    :param parent_time: Unix time at which the parent snapshot started
    :param exclude: restic exclude patterns
    """
    for name, status in _walk(paths, exclude_matcher(exclude)):
        if status.st_mtime > parent_time - WRITEBACK_SECONDS:
            with contextlib.suppress(OSError), _open_nofollow(name) as file:
                os.fchmod(file.fileno(), stat.S_IMODE(os.fstat(file.fileno()).st_mode))


def write(target: str, metadata: dict[str, Any], sample: list[dict[str, Any]], counts: dict[str, int]) -> None:
    """Write a manifest.

    :param target: the result of `path`
    :param metadata: node, cluster, group, mode, exclude, volumes and, if applicable, dump
    """
    content = {"time": time.time(), **metadata, "sample": sample, "counts": counts}
    os.makedirs(os.path.dirname(target), mode=0o700, exist_ok=True)
    files.write(target, formats.MANIFEST.dumps(content, indent=1, sort_keys=True) + "\n", 0o600)


def exclude_matcher(patterns: Iterable[str]) -> Callable[[str], bool]:
    """Return a predicate that tells whether restic excludes a path.

    A pattern that starts with / is anchored at the root; any other pattern matches at any depth. A pattern that starts
    with ! includes again what earlier patterns excluded (restic manual, "Excluding Files").
    """
    rules = [(pattern.startswith("!"), _compile(pattern.lstrip("!"))) for pattern in patterns]

    def excluded(path: str) -> bool:
        result = False
        for negated, compiled in rules:
            if result == negated and compiled and compiled.search(path):
                result = not negated
        return result

    return excluded


def _compile(pattern: str) -> re.Pattern[str] | None:
    if not pattern.strip("/"):
        return None
    try:
        return re.compile(_pattern_to_regex(pattern))
    except re.error:
        return None  # [z-a] matches nothing; restic itself rejects malformed patterns


def _pattern_to_regex(pattern: str) -> str:
    parts = []
    for part in pattern.strip("/").split("/"):
        if part == "**":
            parts.append(".*")
            continue
        tokens = re.findall(r"\\.|\[\^?[^]]+\]|.", part)
        parts.append("".join(_token_to_regex(token) for token in tokens))
    return ("^/" if pattern.startswith("/") else "(?:^|/)") + "/".join(parts) + "(?:/|$)"


def _token_to_regex(token: str) -> str:
    if token in ("*", "?"):
        return "[^/]*" if token == "*" else "[^/]"
    return token if token.startswith("[") and len(token) > 1 else re.escape(token[-1])


def _walk(paths: Iterable[str], excluded: Callable[[str], bool]) -> Iterator[tuple[str, os.stat_result]]:
    """Yield (path, lstat result) for each regular file, skipping files that disappear during the walk."""
    paths = list(paths)
    for top in paths:
        if os.path.islink(top) and os.path.realpath(top) in paths:
            continue  # restic stores these files only under their real paths
        if not os.path.isdir(top):
            yield from _stat_regular(top)
        for folder, folders, names in os.walk(top):
            folders[:] = [name for name in folders if not excluded(os.path.join(folder, name))]
            for name in names:
                if not excluded(os.path.join(folder, name)):
                    yield from _stat_regular(os.path.join(folder, name))


def _stat_regular(name: str) -> Iterator[tuple[str, os.stat_result]]:
    try:
        status = os.lstat(name)
    except OSError:
        return
    if stat.S_ISREG(status.st_mode):
        yield name, status


def _open_nofollow(name: str) -> BinaryIO:
    """Open a file for reading without following symlinks or blocking on a FIFO."""
    return open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb")


def _sample_entry(name: str) -> dict[str, Any] | None:
    digest = hashlib.sha256()
    try:
        with _open_nofollow(name) as file:
            before = os.fstat(file.fileno())
            while block := file.read(1 << 20):
                digest.update(block)
            after = os.fstat(file.fileno())
    except OSError:
        return None
    if (before.st_size, before.st_mtime_ns) != (after.st_size, after.st_mtime_ns) or not stat.S_ISREG(after.st_mode):
        return None
    try:
        name.encode()
    except UnicodeEncodeError:
        return None  # the name is not valid UTF-8
    return {"path": name, "size": after.st_size, "mtime": after.st_mtime_ns, "sha256": digest.hexdigest()}
