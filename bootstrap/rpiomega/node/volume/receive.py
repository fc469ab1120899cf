"""Writes the files that the other node sends, removes those that it no longer has, and compares the disk's content."""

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
FEW = 200  # files
DAMAGED = "run the same command again; if it stays so, the card is failing: `dmesg`"


class Receiver:
    """
    Writes the copy to the folder `root`.

    A path is valid only in a folder that was sent before it, so that the other node cannot write outside of `root`.
    """

    def __init__(self, root: str) -> None:
        self.root = root

    def known(self, out: IO[bytes]) -> None:
        """Send the digests of the files that an interrupted move has left here."""
        for path, found in tree.walk(self.root):
            if stat.S_ISREG(found.st_mode) and found.st_nlink == 1:  # else a change of one would change the others
                digests = b"".join(self._digests(path))
                wire.write(out, {"path": path, "digests": base64.b64encode(digests).decode()})

    def take(self, source: IO[bytes]) -> dict[str, int]:
        """
        Take what `Sender.send` sends, until its end; return how many `files` and `bytes` the copy has.

        :raises StepError: what is on the disk is not what was sent
        """
        seen: dict[str, str] = {}  # path -> kind
        folders: list[dict[str, Any]] = []  # their times change with what is in them: they get them last
        fresh: list[tuple[str, str]] = []  # files that were written, and their digests
        while True:
            entry, _ = wire.read(source)
            if "end" in entry:
                break
            path, kind = entry["path"], entry["kind"]
            if path != "." and (os.path.basename(path) in ("", ".", "..") or seen.get(_above(path)) != "folder"):
                raise StepError(f"the other node sent the path {ascii(path)}", "see that node's log")
            seen[path] = kind
            digest = "" if kind == "kept" else self._one(entry, seen, source)
            if kind == "folder":
                folders.append(entry)
            elif kind not in ("same", "kept"):
                self._give(entry)
            if digest:
                fresh.append((path, digest))
        self._clear(seen)
        for entry in reversed(folders):
            self._give(entry)
        self._to_disk([path for path, _ in fresh] + [entry["path"] for entry in folders])
        for path, digest in fresh:
            if tree.whole(b"".join(self._digests(path))) != digest:
                raise StepError(f"the copy of {path} has another content than the original", DAMAGED)
        return self._count(seen)

    def _place(self, path: str) -> str:
        return os.path.join(self.root, path)

    def _one(self, entry: dict[str, Any], seen: dict[str, str], source: IO[bytes]) -> str:
        """Make what `entry` describes; return the digest that a file must have, "" for anything else."""
        place, kind = self._place(entry["path"]), entry["kind"]
        there = os.lstat(place) if os.path.lexists(place) else None
        is_kind = tree.KINDS.get(stat.S_IFMT(there.st_mode)) if there else ""
        if there and (is_kind != kind or kind not in ("folder", "file") or entry.get("new")):
            _remove(place)
            there = None
        if kind == "same":
            if seen.get(entry["as"]) not in ("file", "kept"):
                raise StepError(f"the other node sent a link to {ascii(entry['as'])}", "see that node's log")
            os.link(self._place(entry["as"]), place, follow_symlinks=False)
        elif kind == "folder" and not there:
            os.mkdir(place, 0o700)
        elif kind == "link":
            os.symlink(entry["to"], place)
        elif kind == "pipe":
            os.mkfifo(place, 0o600)
        elif kind == "device":
            os.mknod(place, 0o600 | stat.S_IFMT(entry["format"]), entry["device"])
        elif kind == "file":
            return self._file(place, entry["sparse"], source)
        return ""

    def _file(self, place: str, sparse: bool, source: IO[bytes]) -> str:
        file = os.open(place, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            while True:
                part, data = wire.read(source)
                if "size" in part:
                    os.truncate(file, part["size"])
                    return part["digest"]
                _write(file, data or bytes(min(part["zeros"], tree.BLOCK)), part["at"], sparse)
        finally:
            os.close(file)

    def _to_disk(self, paths: list[str]) -> None:
        """Write the copy to the disk. A few files are synced alone: services do not wait for all other writes."""
        if len(paths) > FEW:
            os.sync()
            return
        for path in paths:
            file = os.open(self._place(path), os.O_RDONLY | os.O_NOFOLLOW)
            try:
                os.fsync(file)
            finally:
                os.close(file)

    def _clear(self, seen: dict[str, str]) -> None:
        """Remove what the volume does not have any more."""
        for path, _ in list(tree.walk(self.root)):
            if path not in seen and os.path.lexists(self._place(path)):
                _remove(self._place(path))

    def _digests(self, path: str) -> list[bytes]:
        """Return the digests of a file as it is on the disk, and not in memory."""
        file = os.open(self._place(path), os.O_RDONLY | os.O_NOFOLLOW)
        try:
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            return [digest for _, digest in tree.blocks(file)]
        finally:
            os.close(file)

    def _give(self, entry: dict[str, Any]) -> None:
        """Give a file its owner, mode, time and attributes, and look whether it has them."""
        place = self._place(entry["path"])
        tree.give(place, entry)
        now = tree.described(place, os.lstat(place))
        wrong = [key for key, value in now.items() if entry.get(key) != value]
        if wrong:
            cause = f"the copy of {entry['path']} has another {', '.join(wrong)} than the original"
            raise StepError(cause, "see whether both nodes have the same file system (`findmnt -T /var/lib/docker`)")

    def _count(self, seen: dict[str, str]) -> dict[str, int]:
        paths = [path for path, kind in seen.items() if kind in ("file", "kept")]
        return {"files": len(paths), "bytes": sum(os.lstat(self._place(path)).st_size for path in paths)}


def _above(path: str) -> str:
    return os.path.dirname(path) or "."


def _remove(place: str) -> None:
    if os.path.isdir(place) and not os.path.islink(place):
        shutil.rmtree(place)
    else:
        files.remove(place)


def _write(file: int, data: bytes, at: int, sparse: bool) -> None:
    """Write a block; in a `sparse` file, no zeros where it has only zeros already, so that holes stay holes."""
    if sparse and _zeros(data) and _zeros(os.pread(file, len(data), at)):
        return
    step = PAGE if sparse else len(data)
    for start in range(0, len(data), step):
        part = data[start : start + step]
        if sparse and _zeros(part) and _zeros(os.pread(file, step, at + start)):
            continue
        done = 0
        while done < len(part):
            done += os.pwrite(file, part[done:], at + start + done)


def _zeros(data: bytes) -> bool:
    return data == bytes(len(data))
