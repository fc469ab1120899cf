"""Reads from snapshots: the size of a path, the manifest, or a single path restored into a directory."""

from __future__ import annotations

import codecs
import os
import re
import shutil
import stat
import tempfile
from collections.abc import Callable
from pathlib import PurePosixPath
from typing import Any

from omega.apps.model.trees import outermost
from omega.backup import history
from omega.backup.restore import manifest_schema
from omega.repository import restic
from omega.repository.catalog import format_time, time_of
from omega.repository.errors import ResticError, RestoreError
from omega.repository.manifest import NAME as MANIFEST
from omega.repository.restic import Repository
from omega.system import files, formats
from omega.system.service_data import bound_folder, within

MARGIN = 32 << 20  # bytes to leave free on the disk
MAX_MANIFEST_SIZE = 16 << 20  # bytes
_GO_ESCAPE = re.compile(r"\\(x..|u....|U........|.)")  # restic stores names as Go's strconv.Quote writes them


def restore_arguments(snapshot: dict[str, Any], path: str) -> list[str]:
    """Return the `restic restore` arguments that restore one path as an entry of the target directory.

    The snapshot is addressed as ID:PARENT, because restic does not set the owner and mode of the target itself.
    """
    folder, name = os.path.split(path)
    return ["restore", f"{snapshot['id']}:{folder}", "--include", f"/{restic.escape_pattern(name)}"]


def all_but(paths: set[str]) -> list[str]:
    """Return the patterns that exclude all but these paths.

    A negated pattern cannot reach into an excluded directory (restic manual, "Excluding Files"), so this excludes the
    siblings on each level.
    """
    children: dict[PurePosixPath, set[PurePosixPath]] = {}
    for path in map(PurePosixPath, outermost(paths)):
        for child, parent in zip([path, *path.parents], path.parents):
            children.setdefault(parent, set()).add(child)
    patterns = []
    for parent in sorted(children):
        patterns.append(restic.escape_pattern(str(parent)).rstrip("/") + "/*")
        patterns += [f"!{restic.escape_pattern(str(child))}" for child in children[parent]]
    # restic lists each byte that is not UTF-8 as U+FFFD. Only a character class matches such a byte (Go's path.Match).
    return [pattern.replace("\ufffd", "[\ufffd]") for pattern in patterns]


def measure(repository: Repository, snapshot: dict[str, Any], path: str) -> dict[str, int]:
    """Return the {"files", "bytes"} that restoring `path` would write, using a restic dry run.

    :raises RestoreError: not_found: the path is not in the snapshot
    """
    try:
        events = restic.run(repository, [*restore_arguments(snapshot, path), "--dry-run", "--target", "/nonexistent"])
    except ResticError as error:
        raise _as_not_found(error, snapshot, path) or error from None
    summary = next((event for event in events if event.get("message_type") == "summary"), {})
    if not summary.get("total_files"):
        raise _not_in_snapshot(snapshot, path)
    return {"files": int(summary["total_files"]), "bytes": int(summary.get("total_bytes", 0))}


def contains(repository: Repository, snapshot: dict[str, Any], path: str) -> bool:
    """Return whether a snapshot contains a path."""
    try:
        measure(repository, snapshot, path)
    except RestoreError:
        return False
    return True


def entries(repository: Repository, snapshot: dict[str, Any], path: str) -> list[str]:
    """Return the paths in a directory of a snapshot; [path] if it is no directory.

    This reads restic's tree, because `restic ls` replaces the bytes of a name that are not UTF-8.

    :raises RestoreError: not_found; damaged: a name would lead out of the directory
    :raises ResticError: see `restic.run`
    """
    try:
        trees = restic.run(repository, ["cat", "tree", f"{snapshot['id']}:{path}"])
    except ResticError as error:
        if is_not_a_directory(error):
            return [path]
        raise _as_not_found(error, snapshot, path) or error from None
    try:
        (tree,) = trees
        names = [_GO_ESCAPE.sub(_unescape, node["name"]) for node in tree["nodes"] or ()]
        if any(name in ("", ".", "..") or "/" in name or "\0" in name for name in names):
            raise ValueError("an entry has an invalid name")
    except (ValueError, KeyError, TypeError) as error:
        raise RestoreError("damaged", f"cannot read {path} ({error})", "", _describe(snapshot)) from None
    return [os.path.join(path, name) for name in names]


def is_not_a_directory(error: ResticError) -> bool:
    """Return whether restic failed because ID:PATH names a file or a symlink."""
    return bool(re.search(r"path .*: not a directory", error.message, re.DOTALL))


def _unescape(escape: re.Match[str]) -> str:
    character = codecs.decode(escape[0], "unicode_escape")
    return os.fsdecode(character.encode("latin-1")) if escape[0].startswith(r"\x") else character


def restore_into(
    repository: Repository,
    snapshot: dict[str, Any],
    path: str,
    target: str,
    on_event: Callable[[dict[str, Any]], Any] | None = None,
) -> str:
    """Restore one path of a snapshot into the directory `target`, and return the restored path.

    Owner, mode, timestamps, extended attributes, ACLs, hard links and sparse regions are preserved. restic reads each
    restored file again and verifies its content.

    :param on_event: called with each of restic's status messages
    :raises RestoreError: not_found
    :raises ResticError: see `restic.run`
    """
    os.makedirs(target, mode=0o700, exist_ok=True)
    try:
        options = ["--sparse", "--verify", "--delete", "--target", target]
        restic.run(repository, [*restore_arguments(snapshot, path), *options], on_event)
    except ResticError as error:
        raise _as_not_found(error, snapshot, path) or error from None
    restored = os.path.join(target, os.path.basename(path))
    if not os.path.lexists(restored):
        raise _not_in_snapshot(snapshot, path)
    return restored


def read_manifest(repository: Repository, snapshot: dict[str, Any]) -> dict[str, Any]:
    """Return the manifest of a snapshot, or {} if it has none.

    :raises RestoreError: damaged: the manifest is invalid; see `manifest_schema`. newer_format
    """
    path = next((path for path in snapshot.get("paths") or () if path.endswith(f"/{MANIFEST}")), None)
    if not path:
        return {}
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        restored = restore_into(repository, snapshot, path, scratch)
        status = os.lstat(restored)
        try:
            if not stat.S_ISREG(status.st_mode) or status.st_size > MAX_MANIFEST_SIZE:
                raise ValueError("not a regular file, or too large")
            return manifest_schema.validate(formats.MANIFEST.loads(files.read(restored) or "", "the manifest"))
        except formats.NewerFormat as error:
            raise RestoreError(error.kind, error.message, error.hint, _describe(snapshot)) from None
        except (ValueError, RecursionError) as error:
            raise RestoreError("damaged", f"cannot read the manifest ({error})", "", _describe(snapshot)) from None


def saved_path(snapshot: dict[str, Any], path: str) -> str:
    """Return where a snapshot has a path of an app's version: its node has resolved symlinks, as for `app_data`."""
    for volume in read_manifest(history.source(snapshot), snapshot).get("volumes", []):
        root = bound_folder(volume.get("options", {})) or volume["name"]
        if volume.get("data") and within(path, root):
            return str(volume["data"] + path.removeprefix(root))
    return path


def require_space(folder: str, required: int, subject: str, hint: str = "") -> None:
    """Check that the file system containing `folder` has `required` bytes free.

    :raises RestoreError: no_space
    """
    while not os.path.exists(folder):
        folder = os.path.dirname(folder)
    free = shutil.disk_usage(folder).free
    if required + MARGIN > free:
        sizes = f"not enough space in {folder}: {_mib(required + MARGIN)} MiB needed, {_mib(free)} MiB free"
        raise RestoreError("no_space", sizes, hint or "see `df -h`, or restore to another directory with --to", subject)


def _mib(size: int) -> int:
    return -(-size >> 20)


def _describe(snapshot: dict[str, Any]) -> str:
    return f"snapshot {snapshot['id'][:8]} of {format_time(time_of(snapshot))}"


def _not_in_snapshot(snapshot: dict[str, Any], path: str) -> RestoreError:
    return RestoreError("not_found", f"not in {_describe(snapshot)}", "choose another backup with --at", path)


def _as_not_found(error: ResticError, snapshot: dict[str, Any], path: str) -> RestoreError | None:
    """Return a not_found error if restic failed because the parent of `path` is not in the snapshot, else None."""
    return _not_in_snapshot(snapshot, path) if re.search(r"path .*: not found|subfolder", error.message) else None
