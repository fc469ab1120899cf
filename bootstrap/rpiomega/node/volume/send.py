"""Sends a volume's files to the other node: all of them in the first pass, afterwards only the changes."""

from __future__ import annotations

import os
import time
from typing import IO, Any

from rpiomega.node.errors import StepError
from rpiomega.node.volume import tree, wire

# File timestamps come from a coarse clock that lags behind the system clock by a few milliseconds.
CLOCK_SLACK = 50_000_000  # nanoseconds


class Sender:
    """
    Reads the tree at `root`. `known` has {path: (signature, block digests)} of the files that the other node has.

    A signature is the part of lstat that proves a file unchanged, or None if nothing can prove that. With mmap, the
    first write to a clean page updates the file's ctime, but later writes to that page do not (Linux, file_update_time
    in a file system's page_mkwrite). So a pass starts with a sync, and only files with an older ctime get a signature.
    """

    def __init__(self, root: str) -> None:
        self.root = root
        self.known: dict[str, tuple[tuple[int, ...] | None, bytes]] = {}

    def send(self, out: IO[bytes], final: bool) -> None:
        """
        Send one pass: all entries of the tree, and the blocks that the other node does not have.

        :param final: the services are stopped, so a change during the pass raises StepError
        """
        since = time.time_ns()
        if not final:  # the final pass needs no signatures, and the services are down during it
            os.sync()
        known: dict[str, tuple[tuple[int, ...] | None, bytes]] = {}
        links: dict[tuple[int, int], str] = {}
        for path, status in tree.walk(self.root):
            full_path = os.path.join(self.root, path)
            try:
                entry = {"path": path, **tree.metadata(full_path, status)}
                first = links.get((status.st_dev, status.st_ino)) if status.st_nlink > 1 else None
                if first:
                    wire.write(out, {"path": path, "kind": "hardlink", "to": first})
                elif entry["kind"] == "file":
                    known[path] = self._send_file(out, entry, full_path, status, since - CLOCK_SLACK)
                    links[status.st_dev, status.st_ino] = path  # only after sending: it may have been deleted
                elif entry["kind"]:
                    wire.write(out, entry)
            except FileNotFoundError:
                if final:
                    raise _changed_error(path) from None
        self.known = known
        if final:
            for path, status in tree.walk(self.root):
                if status.st_ctime_ns > since + CLOCK_SLACK:
                    raise _changed_error(path)

    def _send_file(
        self, out: IO[bytes], entry: dict[str, Any], full_path: str, status: os.stat_result, since: int
    ) -> tuple[tuple[int, ...] | None, bytes]:
        """Send one file; return its entry in `known`."""
        signature, digests = self.known.get(entry["path"], (None, b""))
        if signature == _signature(status):
            wire.write(out, {"path": entry["path"], "kind": "unchanged"})
            return signature, digests
        file = os.open(full_path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            before = os.fstat(file)
            wire.write(out, {**entry, "new": not digests, "sparse": before.st_blocks * 512 < before.st_size})
            size, new_digests = 0, bytearray()
            for data, digest in tree.blocks(file):
                if digests[len(new_digests) : len(new_digests) + tree.DIGEST] != digest:
                    zeros = 0 if data.strip(b"\0") else len(data)
                    wire.write(out, {"at": size, "zeros": zeros}, b"" if zeros else data)
                new_digests += digest
                size += len(data)
            unchanged = before.st_ctime_ns < since and _signature(before) == _signature(os.fstat(file)) == _signature(
                status
            )
            wire.write(out, {"size": size, "digest": tree.file_digest(bytes(new_digests))})
            return _signature(before) if unchanged else None, bytes(new_digests)
        finally:
            os.close(file)


def _signature(status: os.stat_result) -> tuple[int, ...]:
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _changed_error(path: str) -> StepError:
    """Return the error for a file that changed during the final pass."""
    cause = f"{path} in the volume has changed although the services are stopped"
    hint = "stop the process that writes to it on that node (`lsof`), then run the same command again"
    return StepError(cause, hint)
