"""File metadata (type, owner, mode, mtime, extended attributes such as ACLs) and content digests."""

from __future__ import annotations

import base64
import errno
import hashlib
import os
import stat
from collections.abc import Iterator
from typing import Any

BLOCK = 1 << 20  # bytes; the unit of comparison and transfer
DIGEST = 32  # bytes
KINDS = {
    stat.S_IFDIR: "folder",
    stat.S_IFREG: "file",
    stat.S_IFLNK: "link",
    stat.S_IFIFO: "pipe",
    stat.S_IFCHR: "device",
    stat.S_IFBLK: "device",
}


def walk(root: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield (relative path, lstat) of a tree, each directory before its contents. `root` comes first, as "."."""
    yield ".", os.lstat(root)
    folders = [""]
    while folders:
        folder = folders.pop()
        try:
            names = sorted(os.listdir(os.path.join(root, folder)))
        except FileNotFoundError:
            continue
        for name in names:
            path = os.path.join(folder, name)
            try:
                status = os.lstat(os.path.join(root, path))
            except FileNotFoundError:
                continue
            yield path, status
            if stat.S_ISDIR(status.st_mode):
                folders.append(path)


def metadata(path: str, status: os.stat_result) -> dict[str, Any]:
    """
    Return a file's metadata for the other node. A socket has no `kind` and is not copied: its server recreates it.
    """
    kind = KINDS.get(stat.S_IFMT(status.st_mode), "")
    entry: dict[str, Any] = {
        "kind": kind,
        "mode": stat.S_IMODE(status.st_mode),
        "uid": status.st_uid,
        "gid": status.st_gid,
    }
    entry["mtime"] = status.st_mtime_ns
    entry["attributes"] = attributes(path)
    if kind == "link":
        entry["to"] = os.readlink(path)
    if kind == "device":
        entry.update(format=stat.S_IFMT(status.st_mode), device=status.st_rdev)
    return entry


def attributes(path: str) -> dict[str, str]:
    """Return the extended attributes of a file, in Base64."""
    try:
        names = os.listxattr(path, follow_symlinks=False)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return {}
    return {name: base64.b64encode(os.getxattr(path, name, follow_symlinks=False)).decode() for name in sorted(names)}


def set_metadata(path: str, entry: dict[str, Any]) -> None:
    """Apply the result of `metadata`. The owner is set first: chown clears capabilities and the set-user-ID bit."""
    os.chown(path, entry["uid"], entry["gid"], follow_symlinks=False)
    current = attributes(path)
    for name in current.keys() - entry["attributes"].keys():
        os.removexattr(path, name, follow_symlinks=False)
    if entry["kind"] != "link":
        os.chmod(path, entry["mode"])
    for name, value in entry["attributes"].items():
        if current.get(name) != value:
            os.setxattr(path, name, base64.b64decode(value), follow_symlinks=False)
    os.utime(path, ns=(entry["mtime"], entry["mtime"]), follow_symlinks=False)


def blocks(file: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield (data, digest) for each block of an open file."""
    offset = 0
    while data := os.pread(file, BLOCK, offset):
        while len(data) < BLOCK and (more := os.pread(file, BLOCK - len(data), offset + len(data))):
            data += more
        yield data, hashlib.sha256(data).digest()
        offset += BLOCK


def file_digest(digests: bytes) -> str:
    """Return a file's digest, given the concatenated digests of its blocks."""
    return hashlib.sha256(digests).hexdigest()
