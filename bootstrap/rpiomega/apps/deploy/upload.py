"""Sends a project's files to a node. They must fit, and a large upload needs consent."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from omega.apps.model import naming
from omega.apps.model.version import ONCE
from omega.apps.run.preflight import NodeReport
from omega.plans.cluster import Cluster
from omega.system import process, units
from rpiomega.apps.deploy.build import stream
from rpiomega.apps.deploy.consent import Confirmation
from rpiomega.apps.project import local_root
from rpiomega.apps.project.app import LARGE_UPLOAD, Conversion, needs_root, summarize_as_root, write_archive
from rpiomega.errors import BadInput, NodeError
from rpiomega.remote.managers import connect
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import shell

MAX_SHARE = 0.9  # of the free space; the images and the app need some too
_ALTERNATIVE = "put the files on a disk or share of the node, and mount that path, such as /mnt/photos"


@dataclass(frozen=True)
class PendingUpload:
    """The `sizes` of the project's files and directories that a node lacks, and its `free` space, in bytes."""

    sizes: dict[Path, int] = field(default_factory=dict)
    free: int = 0

    @classmethod
    def of(cls, converted: Conversion, report: NodeReport) -> PendingUpload:
        """Return the upload that a node's report asks for."""
        sizes = {}
        for path, source in converted.sources.items():
            if isinstance(source, Path) and path in report.files_to_send:
                sizes[source] = converted.sizes.get(path, 0)
        return cls(sizes, report.free)

    @property
    def size(self) -> int:
        """The bytes to send."""
        return sum(self.sizes.values())

    def measured(self, cluster: Cluster) -> PendingUpload:
        """Return the upload with the sizes that only root can read. Raise BadInput if a file cannot be read."""
        sizes = dict(self.sizes)
        for source in filter(needs_root, self.sizes):
            cluster.say(f"{source} has files of another user, so sudo reads it")
            if not cluster.dry_run:
                sizes[source] = summarize_as_root(source, ONCE).size
        return PendingUpload(sizes, self.free)

    def problems(self) -> list[str]:
        """Return a message with a hint if the files do not fit, as for `NodeReport.problems`."""
        if not self.size or self.size <= self.free * MAX_SHARE:
            return []
        cause = f"{self._describe()} would fill its disk, which has {units.size(self.free)} free"
        return [f"{cause}; {_ALTERNATIVE}; or set the node's `app_data` to a larger disk"]

    def confirmation(self, node: str) -> Confirmation:
        """Return the question about a large upload that fits."""
        if self.size <= LARGE_UPLOAD or self.problems():
            return Confirmation()
        statement = f"{self._describe()} would be copied to {node}, which has {units.size(self.free)} free"
        return Confirmation(statement, f"add --yes; or {_ALTERNATIVE}")

    def _describe(self) -> str:
        largest = max(self.sizes, key=lambda source: self.sizes[source])
        others = " and smaller paths" if len(self.sizes) > 1 else ""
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
