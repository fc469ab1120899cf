"""Connects rsync on an app's node to the folder of an export (`omega.apps.migrate.export_pipe`). Raises NodeError."""

from __future__ import annotations

import contextlib
import json
import math
import subprocess
import threading
from dataclasses import asdict
from typing import cast

from omega.apps.migrate import export_pipe
from omega.apps.migrate.export_folder import ExportLayout, ExportNotes
from omega.apps.migrate.export_pipe import WriteAnswer, WriteRequest
from omega.apps.migrate.rsync import CopyPass
from omega.apps.migrate.tree import Changes, Checksum
from omega.system.errors import Failure
from rpiomega.errors import NodeError, about_node
from rpiomega.remote import agent, relay
from rpiomega.remote.file_transfer import MAX_SUMMARY, Transfer, decode_answer
from rpiomega.remote.relay import Peer
from rpiomega.remote.ssh import Remote

CLEAN_UP_TIMEOUT = 60  # seconds for the writer to delete an incomplete export
COPY_HINT = "run the command again; the folder needs a file system with owners, ACLs and extended attributes, like ext4"


class Writer:
    """The process that writes the folder: on `remote`, or else on the workstation. Call `close`."""

    def __init__(self, process: subprocess.Popen[bytes], remote: Remote | None = None) -> None:
        self._process = process
        self._name = remote.name if remote else ""
        self._transfer = Transfer(process, remote, timeout=math.inf)  # rsync is silent while it reads a large library
        with about_node(self._name):
            self._transfer.wait_until_started()

    @classmethod
    def on_host(cls, remote: Remote, folder: str) -> Writer:
        """Return the writer of a folder on an SSH host."""
        return cls(agent.pipe(remote, {"export": {"folder": folder}}), remote)

    def receive(self, sender: Peer, copy_pass: CopyPass) -> None:
        """Run a pass to its end, and close its sender."""
        forwarder = threading.Thread(target=self._forward, args=(sender,), daemon=True)
        with contextlib.closing(sender), about_node(self._name):
            sender.wait_until_started()
            self._send(WriteRequest(copy_pass))
            forwarder.start()
            export_pipe.feed(sender.input, export_pipe.read_frames(self._transfer.from_node))
            sender_error = sender.error(relay.EXIT_TIMEOUT)
        forwarder.join()
        try:
            self._read_answer()
        except Failure as error:  # either end may be the cause
            causes = [error.message, *self._transfer.other_errors()[:1]]
            if sender_error:
                causes.append(f"{sender_error.subject}: {sender_error.message}")
            raise NodeError("; ".join(causes), error.hint or COPY_HINT, subject=self._name) from None
        if sender_error:
            raise sender_error

    def checksum(self, copy: str, changes: Changes) -> Checksum:
        """Return `omega.apps.migrate.directory.checksum_copy` of the copy with this name."""
        self._send(WriteRequest(checksum_of=copy, changes=changes))
        return cast(Checksum, self._read_answer().checksum)

    def finish(self, layout: ExportLayout) -> ExportNotes:
        """Turn the copies into the project."""
        self._send(WriteRequest(layout=layout))
        return self._read_answer().notes or ExportNotes()

    def close(self) -> None:
        """End the process, which deletes an export that is not finished."""
        with contextlib.suppress(BrokenPipeError):
            self._transfer.to_node.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(CLEAN_UP_TIMEOUT)
        with contextlib.suppress(PermissionError):  # sudo cannot be killed, but ends by itself
            self._transfer.close()

    def _send(self, request: WriteRequest) -> None:
        with contextlib.suppress(BrokenPipeError):  # the answer has the cause
            self._transfer.to_node.write(json.dumps(asdict(request)).encode() + b"\n")
            self._transfer.to_node.flush()

    def _forward(self, sender: Peer) -> None:
        with contextlib.suppress(OSError, ValueError):  # the writer has ended, or was closed
            export_pipe.write_frames(self._transfer.to_node, sender.chunks(export_pipe.MAX_FRAME))

    def _read_answer(self) -> WriteAnswer:
        with about_node(self._name):
            return cast(WriteAnswer, decode_answer(WriteAnswer, self._transfer.from_node.readline(MAX_SUMMARY)))
