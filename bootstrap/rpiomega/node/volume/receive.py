"""Writes the files that the other node sends, removes those that it no longer has, and verifies the result."""

from __future__ import annotations

import base64
import os
import shutil
import stat
from typing import IO, Any

from omega.core import files
from rpiomega.node.errors import StepError
from rpiomega.node.volume import tree, wire

PAGE = 4096
MAX_FSYNCS = 200  # for more files, one sync of the whole system is faster
CORRUPTION_HINT = "run the same command again; if the error recurs, the card is failing: see `dmesg`"


class Receiver:
    """
    Writes the copy to the directory `root`.

    A path is accepted only if its parent was sent as a directory, so the other node cannot write outside `root`.
    """

    def __init__(self, root: str) -> None:
        self.root = root

    def send_digests(self, out: IO[bytes]) -> None:
        """Send the block digests of the files that an interrupted move has left here."""
        for path, status in tree.walk(self.root):
            if (
                stat.S_ISREG(status.st_mode) and status.st_nlink == 1
            ):  # updating a hard link would change its other names
                digests = b"".join(self._digests(path))
                wire.write(out, {"path": path, "digests": base64.b64encode(digests).decode()})

    def receive(self, source: IO[bytes]) -> dict[str, int]:
        """
        Receive one pass of `Sender.send`; return the copy's total `files` and `bytes`.

        :raises StepError: a path is invalid, or the disk's content differs from the original
        """
        seen: dict[str, str] = {}  # path -> kind
        folders: list[dict[str, Any]] = []  # their metadata is set last: adding a file changes the mtime
        written: list[tuple[str, str]] = []  # (path, digest) of the files written in this pass
        while True:
            entry, _ = wire.read(source)
            if "end" in entry:
                break
            path, kind = entry["path"], entry["kind"]
            if path != "." and (os.path.basename(path) in ("", ".", "..") or seen.get(_parent(path)) != "folder"):
                raise StepError(f"the other node sent the invalid path {ascii(path)}", "see that node's log")
            seen[path] = kind
            digest = "" if kind == "unchanged" else self._create(entry, seen, source)
            if kind == "folder":
                folders.append(entry)
            elif kind not in ("hardlink", "unchanged"):
                self._set_metadata(entry)
            if digest:
                written.append((path, digest))
        self._remove_others(seen)
        for entry in reversed(folders):
            self._set_metadata(entry)
        self._sync([path for path, _ in written] + [entry["path"] for entry in folders])
        for path, digest in written:
            if tree.file_digest(b"".join(self._digests(path))) != digest:
                raise StepError(f"the copy of {path} differs from the original", CORRUPTION_HINT)
        return self._totals(seen)

    def _full_path(self, path: str) -> str:
        return os.path.join(self.root, path)

    def _create(self, entry: dict[str, Any], seen: dict[str, str], source: IO[bytes]) -> str:
        """Create an entry; return the expected digest for a regular file, otherwise ""."""
        full_path, kind = self._full_path(entry["path"]), entry["kind"]
        existing = os.lstat(full_path) if os.path.lexists(full_path) else None
        existing_kind = tree.KINDS.get(stat.S_IFMT(existing.st_mode)) if existing else ""
        if existing and (existing_kind != kind or kind not in ("folder", "file") or entry.get("new")):
            _remove(full_path)
            existing = None
        if kind == "hardlink":
            if seen.get(entry["to"]) not in ("file", "unchanged"):
                raise StepError(f"the other node sent a link to {ascii(entry['to'])}", "see that node's log")
            os.link(self._full_path(entry["to"]), full_path, follow_symlinks=False)
        elif kind == "folder" and not existing:
            os.mkdir(full_path, 0o700)
        elif kind == "link":
            os.symlink(entry["to"], full_path)
        elif kind == "pipe":
            os.mkfifo(full_path, 0o600)
        elif kind == "device":
            os.mknod(full_path, 0o600 | stat.S_IFMT(entry["format"]), entry["device"])
        elif kind == "file":
            return self._receive_file(full_path, entry["sparse"], source)
        return ""

    def _receive_file(self, full_path: str, sparse: bool, source: IO[bytes]) -> str:
        file = os.open(full_path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            while True:
                part, data = wire.read(source)
                if "size" in part:
                    os.truncate(file, part["size"])
                    return part["digest"]
                _write(file, data or bytes(min(part["zeros"], tree.BLOCK)), part["at"], sparse)
        finally:
            os.close(file)

    def _sync(self, paths: list[str]) -> None:
        """Flush the copy to disk. A few files are synced individually, so that unrelated writes add no downtime."""
        if len(paths) > MAX_FSYNCS:
            os.sync()
            return
        for path in paths:
            file = os.open(self._full_path(path), os.O_RDONLY | os.O_NOFOLLOW)
            try:
                os.fsync(file)
            finally:
                os.close(file)

    def _remove_others(self, seen: dict[str, str]) -> None:
        """Remove the entries that the source volume no longer has."""
        for path, _ in list(tree.walk(self.root)):
            if path not in seen and os.path.lexists(self._full_path(path)):
                _remove(self._full_path(path))

    def _digests(self, path: str) -> list[bytes]:
        """Return a file's block digests, read from the disk rather than from the page cache."""
        file = os.open(self._full_path(path), os.O_RDONLY | os.O_NOFOLLOW)
        try:
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            return [digest for _, digest in tree.blocks(file)]
        finally:
            os.close(file)

    def _set_metadata(self, entry: dict[str, Any]) -> None:
        """Set and verify an entry's metadata."""
        full_path = self._full_path(entry["path"])
        tree.set_metadata(full_path, entry)
        actual = tree.metadata(full_path, os.lstat(full_path))
        differing = [key for key, value in actual.items() if entry.get(key) != value]
        if differing:
            cause = f"the copy of {entry['path']} differs from the original in: {', '.join(differing)}"
            raise StepError(
                cause, "check that both nodes use the same type of file system (`findmnt -T /var/lib/docker`)"
            )

    def _totals(self, seen: dict[str, str]) -> dict[str, int]:
        paths = [path for path, kind in seen.items() if kind in ("file", "unchanged")]
        return {"files": len(paths), "bytes": sum(os.lstat(self._full_path(path)).st_size for path in paths)}


def _parent(path: str) -> str:
    return os.path.dirname(path) or "."


def _remove(full_path: str) -> None:
    if os.path.isdir(full_path) and not os.path.islink(full_path):
        shutil.rmtree(full_path)
    else:
        files.remove(full_path)


def _write(file: int, data: bytes, at: int, sparse: bool) -> None:
    """Write a block. In a `sparse` file, skip zero pages that are already zero, to preserve holes."""
    if sparse and _is_zero(data) and _is_zero(os.pread(file, len(data), at)):
        return
    step = PAGE if sparse else len(data)
    for start in range(0, len(data), step):
        part = data[start : start + step]
        if sparse and _is_zero(part) and _is_zero(os.pread(file, step, at + start)):
            continue
        done = 0
        while done < len(part):
            done += os.pwrite(file, part[done:], at + start + done)


def _is_zero(data: bytes) -> bool:
    return data == bytes(len(data))
