"""Decides whether the workstation's files may be sent to a node: they must fit, and a large upload needs consent."""

from __future__ import annotations

from pathlib import Path

from omega.apps.node.preflight import NodeReport
from omega.core import units
from rpiomega.actions.deploy.consent import agrees
from rpiomega.apps.app import LARGE_UPLOAD, Conversion, require_readable
from rpiomega.remote.session import Session

MAX_SHARE = 0.9  # of the free space; the images and the app need some too
_ALTERNATIVE = "put the files on a disk or share of the node, and mount that path, such as /mnt/photos"


class PendingUpload:
    """The files and directories of a project that a node lacks, according to its report. `size`: bytes."""

    def __init__(self, converted: Conversion, report: NodeReport) -> None:
        self._free = report.free
        self._sizes: dict[Path, int] = {}
        for path, source in converted.sources.items():
            if isinstance(source, Path) and path in report.files_to_send:
                self._sizes[source] = converted.sizes.get(path, 0)
        self.size = sum(self._sizes.values())

    def problems(self) -> list[str]:
        """Return a message with a hint if the files do not fit, as for `NodeReport.problems`."""
        if not self.size or self.size <= self._free * MAX_SHARE:
            return []
        cause = f"{self._describe()} would fill its disk, which has {units.size(self._free)} free"
        return [f"{cause}; {_ALTERNATIVE}; or set the node's `app_data` to a larger disk"]

    def confirm(self, session: Session, node: str) -> bool:
        """Return whether to send the files. Raise BadInput if one cannot be read, or nobody can be asked."""
        for source in self._sizes:
            require_readable(source)
        if self.size <= LARGE_UPLOAD or session.yes:
            return True
        statement = f"{self._describe()} would be copied to {node}, which has {units.size(self._free)} free"
        return agrees(session, statement, f"add --yes; or {_ALTERNATIVE}", default=False)

    def _describe(self) -> str:
        largest = max(self._sizes, key=lambda source: self._sizes[source])
        others = " and smaller paths" if len(self._sizes) > 1 else ""
        return f"{largest}{others} ({units.size(self.size)})"
