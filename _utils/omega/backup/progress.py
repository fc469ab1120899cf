"""The progress of a backup, drill or restore, in a file below /run that is replaced at most twice a second."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable
from typing import Any

from omega.system import files, job

WRITE_INTERVAL = 0.5  # seconds
REPORT_INTERVAL = 10.0  # seconds after which the caller gets the bytes, even if the percentage is the same
RATE_DELAY = 5.0  # seconds of a stage before its rate means anything


class Progress:
    """
    The file `progress.json` of one run. A run that `Node.call` started also reports to its caller.

    :param check: is called while the run works or waits, never in a pause; may raise to end the run
    """

    def __init__(self, path: str, check: Callable[[], object] = lambda: None) -> None:
        self.path = path
        self.check = check
        self._began = time.monotonic()  # the present stage
        self.content: dict[str, Any] = {"what": "", "group": "", "percent": 0, "bytes_done": 0, "bytes_total": 0}
        self._written = 0.0
        self._reported: tuple[str, str, int] | None = None
        self._reported_at = 0.0

    def at(self, what: str, group: str = "", total: int = 0) -> None:
        """Begin the next stage of the run.

        :param what: clock, repository, plan, survey, dump, prepare, copy, save, restore or drill
        :param total: bytes that the stage reads or restores; 0 if unknown
        """
        self._began = time.monotonic()
        self.content.update(what=what, group=group, percent=0, bytes_done=0, bytes_total=total, rate=0)
        self._write(force=True)

    def event(self, status: dict[str, Any]) -> None:
        """Record a status line of restic. Its total may be missing or too low, because restic runs without a scan."""
        done = int(status.get("bytes_done") or status.get("bytes_restored") or 0)
        total = max(int(self.content["bytes_total"]), int(status.get("total_bytes") or 0))
        share = min(100, 100 * done // total) if total else 0
        seconds = time.monotonic() - self._began
        rate = int(done / seconds) if seconds > RATE_DELAY else 0
        self.content.update(percent=share, bytes_done=done, bytes_total=total, rate=rate)
        self.check()
        self._write()

    def advance(self, done: int) -> None:
        """Record the bytes that a stage without restic has read. It may be called for each file."""
        if time.monotonic() - self._written >= WRITE_INTERVAL:
            self.event({"bytes_done": done})

    def _write(self, force: bool = False) -> None:
        what = self.content["what"]
        group = self.content["group"]
        percent = self.content["percent"]
        now = time.monotonic()
        if (what, group, percent) != self._reported or now - self._reported_at >= REPORT_INTERVAL:
            self._reported = what, group, percent
            self._reported_at = now
            amounts = {key: self.content.get(key, 0) for key in ("bytes_done", "bytes_total", "rate")}
            job.progress(what, group=ascii(group)[1:-1], percent=percent, **amounts)  # a path may not be text
        if force or now - self._written >= WRITE_INTERVAL:
            self._written = now
            with contextlib.suppress(OSError):  # it is only for display: a full /run does not end the run
                files.write(self.path, json.dumps(self.content), 0o600)
