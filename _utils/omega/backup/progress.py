"""The progress of a backup, drill or restore, in a file below /run that is replaced at most twice a second."""

from __future__ import annotations

import contextlib
import json
import time
from typing import Any

from omega.core import files, job

WRITE_INTERVAL = 0.5  # seconds


class Progress:
    """The file `progress.json` of one run. A run that `Node.call` started also reports to its caller."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.content: dict[str, Any] = {"what": "", "group": "", "percent": 0, "bytes_done": 0, "bytes_total": 0}
        self._written = 0.0
        self._reported: tuple[str, str, int] | None = None

    def at(self, what: str, group: str = "", total: int = 0) -> None:
        """Begin the next stage of the run.

        :param what: clock, repository, plan, survey, dump, prepare, save, restore or drill
        :param total: bytes that the stage reads or restores; 0 if unknown
        """
        self.content.update(what=what, group=group, percent=0, bytes_done=0, bytes_total=total)
        self._write(force=True)

    def event(self, status: dict[str, Any]) -> None:
        """Record a status line of restic. Its total may be missing or too low, because restic runs without a scan."""
        done = int(status.get("bytes_done") or status.get("bytes_restored") or 0)
        total = max(int(self.content["bytes_total"]), int(status.get("total_bytes") or 0))
        share = min(100, 100 * done // total) if total else 0
        self.content.update(percent=share, bytes_done=done, bytes_total=total)
        self._write()

    def _write(self, force: bool = False) -> None:
        what = self.content["what"]
        group = self.content["group"]
        percent = self.content["percent"]
        if (what, group, percent) != self._reported:
            self._reported = what, group, percent
            job.progress(what, group=ascii(group)[1:-1], percent=percent)  # a path may have bytes that are no text
        now = time.monotonic()
        if force or now - self._written >= WRITE_INTERVAL:
            self._written = now
            with contextlib.suppress(OSError):  # it is only for display: a full /run does not end the run
                files.write(self.path, json.dumps(self.content), 0o600)
