"""What a file is besides its content: kind, owner, mode, time, extended attributes (access lists, capabilities)."""

from __future__ import annotations

import base64
import errno
import hashlib
import os
import stat
from collections.abc import Iterator
from typing import Any

BLOCK = 1 << 20  # bytes that are compared, and sent, as one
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
    """Yield (path below `root`, lstat) of all it has, each folder before what is in it; the first is `root`, as "."."""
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
                found = os.lstat(os.path.join(root, path))
            except FileNotFoundError:
                continue
            yield path, found
            if stat.S_ISDIR(found.st_mode):
                folders.append(path)


def described(place: str, found: os.stat_result) -> dict[str, Any]:
    """Return the properties of a file, for the other node. A socket has no `kind`: its program makes it again."""
    kind = KINDS.get(stat.S_IFMT(found.st_mode), "")
    entry: dict[str, Any] = {
        "kind": kind,
        "mode": stat.S_IMODE(found.st_mode),
        "uid": found.st_uid,
        "gid": found.st_gid,
    }
    entry["mtime"] = found.st_mtime_ns
    entry["attributes"] = attributes(place)
    if kind == "link":
        entry["to"] = os.readlink(place)
    if kind == "device":
        entry.update(format=stat.S_IFMT(found.st_mode), device=found.st_rdev)
    return entry


def attributes(place: str) -> dict[str, str]:
    """Return the extended attributes of a file, in Base64."""
    try:
        names = os.listxattr(place, follow_symlinks=False)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return {}
    return {name: base64.b64encode(os.getxattr(place, name, follow_symlinks=False)).decode() for name in sorted(names)}


def give(place: str, entry: dict[str, Any]) -> None:
    """Set what `described` returns. The owner comes first: a new one clears capabilities and the set-user-ID bit."""
    os.chown(place, entry["uid"], entry["gid"], follow_symlinks=False)
    now = attributes(place)
    for name in now.keys() - entry["attributes"].keys():
        os.removexattr(place, name, follow_symlinks=False)
    if entry["kind"] != "link":
        os.chmod(place, entry["mode"])
    for name, value in entry["attributes"].items():
        if now.get(name) != value:
            os.setxattr(place, name, base64.b64decode(value), follow_symlinks=False)
    os.utime(place, ns=(entry["mtime"], entry["mtime"]), follow_symlinks=False)


def blocks(file: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield (data, its digest) of each block of an open file."""
    place = 0
    while data := os.pread(file, BLOCK, place):
        while len(data) < BLOCK and (more := os.pread(file, BLOCK - len(data), place + len(data))):
            data += more
        yield data, hashlib.sha256(data).digest()
        place += BLOCK


def whole(digests: bytes) -> str:
    """Return the digest of a file from those of its blocks."""
    return hashlib.sha256(digests).hexdigest()
