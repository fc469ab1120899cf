"""Report the progress of an upgrade: to a log file on the Salt master, and to the workstation if one is connected."""

from __future__ import annotations

import os
import time
from dataclasses import asdict

from omega.core import job, layout
from omega.upgrade.plan import UpgradeStep

MAX_LOG_SIZE = 1_000_000  # bytes; a larger log is rotated to upgrade.log.1


class Reporter:
    """Writes each event to the log, and sends it through `omega.core.job`; `rpiomega.actions.upgrade` reads it."""

    def __init__(self, log_file: str = layout.UPGRADE_LOG):
        self._log_file = log_file

    def planned(self, steps: list[UpgradeStep]) -> None:
        """Report the steps that the upgrade is about to run."""
        self.log(f"plan: {', '.join(step.label for step in steps) or 'nothing to do'}")
        job.progress("planned", steps=[asdict(step) for step in steps])

    def started(self, step: UpgradeStep) -> None:
        """Report the start of a step."""
        self.log(f"{step.label}: started ({step.reason})" if step.reason else f"{step.label}: started")
        job.progress("started", action=step.action, node=step.node)

    def finished(self, step: UpgradeStep, seconds: float) -> None:
        """Report the successful end of a step."""
        self.log(f"{step.label}: done ({seconds} s)")
        job.progress("finished", action=step.action, node=step.node, seconds=seconds)

    def note(self, text: str) -> None:
        """Report a remark that the user sees when the command ends."""
        self.log(text)
        job.note(text)

    def log(self, line: str) -> None:
        """Append a line with a timestamp to the log file."""
        path = self._log_file
        os.makedirs(os.path.dirname(path), exist_ok=True)
        if os.path.exists(path) and os.path.getsize(path) > MAX_LOG_SIZE:
            os.replace(path, f"{path}.1")
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o640), "a", encoding="utf-8") as file:
            file.write(f"{time.strftime('%Y-%m-%d %H:%M:%S %z')} {line}\n")
