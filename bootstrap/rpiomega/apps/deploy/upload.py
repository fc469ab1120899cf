"""Sends a project's files to a node. They must fit, and a large upload needs consent."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from pathlib import Path
from typing import IO

from omega.apps.model import naming
from omega.apps.model.version import ONCE
from omega.apps.run.preflight import NodeReport
from omega.system import process, units
from rpiomega.apps.deploy.build import stream
from rpiomega.apps.project import local_root
from rpiomega.apps.project.app import LARGE_UPLOAD, Conversion, needs_root, summarize_as_root, write_archive
from rpiomega.errors import BadInput, NodeError
from rpiomega.remote.managers import connect
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import shell

MAX_SHARE = 0.9  # of the free space; the images and the app need some too
_ALTERNATIVE = "put the files on a disk or share of the node, and mount that path, such as /mnt/photos"


class PendingUpload:
    """The files and directories of a project that a node lacks, according to its report."""

    def __init__(self, converted: Conversion, report: NodeReport) -> None:
        self._free = report.free
        self._sizes: dict[Path, int] = {}
        for path, source in converted.sources.items():
            if isinstance(source, Path) and path in report.files_to_send:
                self._sizes[source] = converted.sizes.get(path, 0)

    @property
    def size(self) -> int:
        """The bytes to send."""
        return sum(self._sizes.values())

    def problems(self) -> list[str]:
        """Return a message with a hint if the files do not fit, as for `NodeReport.problems`."""
        if not self.size or self.size <= self._free * MAX_SHARE:
            return []
        cause = f"{self._describe()} would fill its disk, which has {units.size(self._free)} free"
        return [f"{cause}; {_ALTERNATIVE}; or set the node's `app_data` to a larger disk"]

    def confirm(self, session: Session, node: str) -> bool:
        """Return whether to send the files. Raise BadInput if one cannot be read, or nobody can be asked."""
        for source in filter(needs_root, self._sizes):
            session.say(f"{source} has files of another user, so sudo reads it")
            if not session.dry_run:
                self._sizes[source] = summarize_as_root(source, ONCE).size
        for problem in self.problems():
            raise BadInput(problem, subject=node)
        if self.size <= LARGE_UPLOAD or session.yes:
            return True
        statement = f"{self._describe()} would be copied to {node}, which has {units.size(self._free)} free"
        return session.confirm(statement, f"add --yes; or {_ALTERNATIVE}") or session.dry_run

    def _describe(self) -> str:
        largest = max(self._sizes, key=lambda source: self._sizes[source])
        others = " and smaller paths" if len(self._sizes) > 1 else ""
        return f"{largest}{others} ({units.size(self.size)})"


def send_files(session: Session, node: str, app: str, sources: Mapping[str, Path | bytes]) -> None:
    """Send {path on the node: its content} to the app's `naming.incoming_of`. Raise NodeError."""
    incoming = shell(naming.incoming_of(app))
    script = f"""
        set -e
        exec 2>&1
        rm -rf --one-file-system {incoming} {incoming}.part
        mkdir -p {shell(naming.folder_of(app))}
        mkdir --mode=700 {incoming}.part
        tar --extract --numeric-owner --same-permissions --warning=no-timestamp --directory {incoming}.part
        mv {incoming}.part {incoming}
        sync -f {incoming}
    """
    is_foreign = any(needs_root(source) for source in sources.values() if isinstance(source, Path))
    write = functools.partial(_write_as_root if is_foreign else write_archive, sources)
    code, output = stream(session, connect(session, node), script, write)
    if code:
        cause = f"cannot copy the project's files: {process.last_line(output)}"
        raise NodeError(cause, "see `df -h`", subject=node)


def _write_as_root(sources: Mapping[str, Path | bytes], target: IO[bytes]) -> None:
    paths = {path: str(source) for path, source in sources.items() if isinstance(source, Path)}
    contents = {path: source.hex() for path, source in sources.items() if isinstance(source, bytes)}
    try:
        local_root.read({"paths": paths, "contents": contents}, target)
    except BadInput as error:
        raise OSError(error.message) from None  # `stream` reports it
