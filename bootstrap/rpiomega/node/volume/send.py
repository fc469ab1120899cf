"""Reads a volume's files for the other node: all of them, then again what has changed since."""

from __future__ import annotations

import os
import time
from typing import IO, Any

from rpiomega.node.errors import StepError
from rpiomega.node.volume import tree, wire

# The clock of the file system is behind that of the system by some milliseconds.
COARSE = 50_000_000  # nanoseconds


class Sender:
    """
    `known`: {path: (stamp, digests)} of the files that the other node has.

    A stamp is what lstat says of a file that has not changed since; None if that cannot be known. Programs also write
    through memory: the first write to a page that is on the disk changes the file's ctime, a later one to the same page
    does not (Linux, file_update_time in a file system's page_mkwrite). So a pass begins with a sync, and only files
    with an older ctime than that get a stamp.
    """

    def __init__(self, root: str) -> None:
        self.root = root
        self.known: dict[str, tuple[tuple[int, ...] | None, bytes]] = {}

    def send(self, out: IO[bytes], quiet: bool) -> None:
        """
        Send all that the volume has, of known files what has changed.

        :param quiet: the services are stopped, so a change during the pass is an error
        """
        since = time.time_ns()
        if not quiet:  # the last pass needs no stamps, and services wait for it
            os.sync()
        known: dict[str, tuple[tuple[int, ...] | None, bytes]] = {}
        links: dict[tuple[int, int], str] = {}
        for path, found in tree.walk(self.root):
            place = os.path.join(self.root, path)
            try:
                entry = {"path": path, **tree.described(place, found)}
                first = links.get((found.st_dev, found.st_ino)) if found.st_nlink > 1 else None
                if first:
                    wire.write(out, {"path": path, "kind": "same", "as": first})
                elif entry["kind"] == "file":
                    known[path] = self._file(out, entry, place, found, since - COARSE)
                    links[found.st_dev, found.st_ino] = path  # only once it is sent: it may have been deleted
                elif entry["kind"]:
                    wire.write(out, entry)
            except FileNotFoundError:
                if quiet:
                    raise written(path) from None
        self.known = known
        if quiet:
            for path, found in tree.walk(self.root):
                if found.st_ctime_ns > since + COARSE:
                    raise written(path)

    def _file(
        self, out: IO[bytes], entry: dict[str, Any], place: str, found: os.stat_result, since: int
    ) -> tuple[tuple[int, ...] | None, bytes]:
        """Send one file; return its entry in `known`."""
        stamp, digests = self.known.get(entry["path"], (None, b""))
        if stamp == _stamp(found):
            wire.write(out, {"path": entry["path"], "kind": "kept"})
            return stamp, digests
        file = os.open(place, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            before = os.fstat(file)
            wire.write(out, {**entry, "new": not digests, "sparse": before.st_blocks * 512 < before.st_size})
            size, now = 0, bytearray()
            for data, digest in tree.blocks(file):
                if digests[len(now) : len(now) + tree.DIGEST] != digest:
                    zeros = 0 if data.strip(b"\0") else len(data)
                    wire.write(out, {"at": size, "zeros": zeros}, b"" if zeros else data)
                now += digest
                size += len(data)
            settled = before.st_ctime_ns < since and _stamp(before) == _stamp(os.fstat(file)) == _stamp(found)
            wire.write(out, {"size": size, "digest": tree.whole(bytes(now))})
            return _stamp(before) if settled else None, bytes(now)
        finally:
            os.close(file)


def _stamp(found: os.stat_result) -> tuple[int, ...]:
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def written(path: str) -> StepError:
    """Return the error for a file that changes although the volume's services are stopped."""
    cause = f"{path} of the volume changes, although its services are stopped"
    hint = "end the program or container on that node that writes to it (`lsof`), then run the same command again"
    return StepError(cause, hint)
