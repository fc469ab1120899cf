"""Reads a node's backup state, starts a backup or drill, and follows it to completion.

A run is not a `Node.call`: it uses the same systemd unit as the timer, so it has that unit's limits and retries, and a
run that the timer has started can be followed.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Optional

from omega.agent.board import Board
from omega.agent.step import Diff, Step
from omega.backup import status
from omega.backup.status import BackupState
from omega.repository.backup_state import JobResult
from omega.system import job, systemctl
from omega.system.errors import Failure

PROGRESS_KEYS = ("what", "group", "percent", "bytes_done", "bytes_total", "rate")
FOLLOW_TIMEOUT = 3 * 86400.0  # the first backup of a large node over a slow line takes more than a day


@dataclass(frozen=True)
class BackupStartResult:
    """`attached`: the run was already in progress; `before`: the previous result's marker, for `follow_backup`."""

    attached: bool
    before: str


@dataclass(frozen=True)
class BackupFollowResult:
    """A finished run.

    :param result: the result that the run recorded, or None
    :param journal: the last line of the unit's journal, if there is no result
    :param unit: the unit's state; see `omega.backup.status.unit`
    """

    result: Optional[JobResult]
    journal: str
    unit: dict[str, Any] = field(default_factory=dict)


def last_result(what: str, state: dict[str, Any]) -> dict[str, Any]:
    """Return the record of the last backup or drill in state.json; `what` is ``backup`` or ``drill``."""
    return state.get("last" if what == "backup" else "drill") or {}


def marker(what: str, state: dict[str, Any]) -> str:
    """Return the ID or start time of the last backup or drill, or "" if there was none."""
    found = last_result(what, state)
    return str(found.get("id") or found.get("started") or "")


def read_backup_state(board: Board) -> BackupState:
    """Return the node's backup state."""
    return status.read(board)


@dataclass
class BackupStart(Step[BackupStartResult]):
    """Starts the unit of a backup or a drill, unless it is running.

    :param what: ``backup`` or ``drill``
    """

    step_name = "backup_start"

    what: str

    def check(self) -> Diff:
        what = self.what
        facts = status.read(self.board)
        unit = f"{status.UNITS[what]}.service"
        if not facts.configured or facts.units[unit].get("load") == "not-found":
            raise status.unconfigured(self.board)
        if facts.running not in ("", what):
            other = facts.running
            raise Failure(f"a {other} is running on this node", f"run this again after the {other} has ended")
        self._result = BackupStartResult(attached=facts.running == what, before=marker(what, facts.state))
        diff = Diff()
        if not self._result.attached:
            diff.add(f"start {unit}")
        return diff

    def apply(self) -> None:
        """Start the unit without waiting; systemd keeps it running if this connection is lost."""
        unit = f"{status.UNITS[self.what]}.service"
        # Starting a unit in auto-restart waits for the scheduled restart (systemd, service_start: EAGAIN).
        again = status.show(self.board, unit)[unit].get("sub", "").startswith("auto-restart")
        systemctl.run("reset-failed", unit)  # also resets the count of StartLimitBurst=
        verb = "restart" if again else "start"
        systemctl.must(verb, "--no-block", unit, hint=f"on the node: systemctl status {unit}")

    def verify(self) -> None:
        """Skip verification: the run may already have finished, and `follow_backup` reads its result."""

    def result(self) -> BackupStartResult:
        return self._result


def follow_backup(board: Board, what: str, before: str = "") -> BackupFollowResult:
    """Follow a run until it has ended. Change nothing.

    :param what: ``backup`` or ``drill``
    :param before: `BackupStartResult.before`
    """
    unit = f"{status.UNITS[what]}.service"
    _wait_for_run(board, what, unit)
    state, problem = status.read_state(board)
    if problem:
        raise Failure(problem, "delete that file on the node: the next run writes it again")
    new = marker(what, state) != before
    return BackupFollowResult(
        result=last_result(what, state) if new else None,
        journal="" if new else status.journal(board, unit),
        unit=status.show(board, unit)[unit],
    )


def _wait_for_run(board: Board, what: str, unit: str) -> None:
    """Wait until the run has ended; send the workstation each change of its progress."""
    shown: dict[str, Any] = {}

    def poll() -> tuple[bool, str]:
        nonlocal shown
        progress, _ = status.document(board, status.PROGRESS)
        if status.running(board, status.show(board, unit), progress) != what:
            return True, ""
        now = {key: progress[key] for key in PROGRESS_KEYS if key in progress}
        now["group"] = ascii(now.get("group", ""))[1:-1]  # a path may have bytes that are no text
        if now != shown and now.get("what"):
            shown = now
            job.progress(step="follow_backup", **now)
        return False, now["group"] or "no progress yet"

    board.wait(f"the end of the {what}", poll, FOLLOW_TIMEOUT, f"it continues: see {unit}", 0.5)
