"""What a node knows of its backups: its files, its units, and whether a run is under way. Changes nothing.

The files are written by the formula (`omega.backup`); docs/backup.md names them. No secret leaves the node.
"""

from __future__ import annotations

import calendar
import json
import re
import time
from dataclasses import dataclass, field
from typing import Any, Optional

from omega.core import files
from omega.core.backup_state import invalid_keys
from rpiomega.node import backup_kit, mark
from rpiomega.node.board import Board
from rpiomega.node.errors import StepError

SETTINGS = "/etc/rpiomega/backup/settings.json"
STATE = "/var/lib/rpiomega/backup/state.json"
PROGRESS = "/run/rpiomega/backup/progress.json"
UPKEEP = "/var/lib/rpiomega/backup/forget.json"  # on the master
LOCK = "/run/rpiomega/backup/lock"
UNITS = {"backup": "rpiomega-backup", "drill": "rpiomega-backup-drill", "forget": "rpiomega-backup-forget"}
KINDS = ("timer", "service")
# Lines that systemd writes for each unit, whether it fails or not.
_COURSE = re.compile(r"^(Starting|Started|Stopping|Stopped|Finished) |: (Consumed |Deactivated |Scheduled restart )")
PROPERTIES = ("LoadState", "ActiveState", "SubState", "Result", "Job", "NextElapseUSecRealtime")


@dataclass(frozen=True)
class Kit:
    """The recovery kit on the master. `checked`: when it was last checked, seconds since 1970 (0: never); `stale`:
    whether its content has changed since; `problem`: why the secrets in it cannot be read, else empty.
    """

    checked: int
    stale: bool
    problem: str = ""


@dataclass(frozen=True)
class BackupState:
    """`now`: the node's clock; `state`, `progress`: content of these files or {}; `problem`: why one cannot be read;
    `units`: name -> see rpiomega.node.backup.unit; `running`: see `running` there; `upkeep`: the master's record of it;
    `kit`: None on a node that is not the master.
    """

    now: float = 0.0
    configured: bool = False
    problem: str = ""
    state: dict[str, Any] = field(default_factory=dict)
    progress: dict[str, Any] = field(default_factory=dict)
    units: dict[str, dict[str, Any]] = field(default_factory=dict)
    running: str = ""
    upkeep: dict[str, Any] = field(default_factory=dict)
    kit: Optional[Kit] = None


def read(board: Board) -> BackupState:
    """Return the facts of a node's backups."""
    state, problem = document(board, STATE)
    progress, other = document(board, PROGRESS)
    problem = problem or other
    wrong = invalid_keys(state)
    if wrong:
        state, problem = {}, problem or f"{STATE} is damaged: `{wrong[0]}` has another type"
    units = {f"{unit}.{kind}": show(board, f"{unit}.{kind}") for unit in UNITS.values() for kind in KINDS}
    return BackupState(
        now=time.time(),
        configured=board.exists(SETTINGS),
        problem=problem,
        state=state,
        progress=progress,
        units=units,
        running=running(board, units, progress),
        upkeep=document(board, UPKEEP)[0],
        kit=kit(board),
    )


def document(board: Board, path: str) -> tuple[dict[str, Any], str]:
    """Return (the JSON object of a file, ""), ({}, why it is none) if it is damaged, ({}, "") if there is no file."""
    text = board.read(path)
    if text is None:
        return {}, ""
    try:
        found = json.loads(text)
    except (ValueError, RecursionError) as error:
        return {}, f"{path} is damaged: {error}"
    return (found, "") if isinstance(found, dict) else ({}, f"{path} is damaged: it is not an object")


def show(board: Board, name: str) -> dict[str, Any]:
    """Return what systemd says of a unit (see `unit`), {} where there is no systemd."""
    if not board.has("systemctl"):
        return {}
    # Times are printed in the zone of the caller: --timestamp=unix is there since systemd 251 only.
    asked = ["systemctl", "show", "-p", ",".join(PROPERTIES), name]
    return unit(board.shell.run(asked, env={"TZ": "UTC"}).values)


def unit(values: dict[str, str]) -> dict[str, Any]:
    """Given a unit's properties, return ``load``, ``active``, ``sub``, ``result``, ``busy``, ``next``.

    ``busy``: the unit's program runs, or a job for it waits. A service that systemd will start again later
    (``auto-restart``) is not busy, though its state is ``activating``. ``next``: when a timer elapses (seconds since
    1970), 0 if it does not say.
    """
    active, sub = values.get("ActiveState", ""), values.get("SubState", "")
    works = active in ("activating", "active", "deactivating", "reloading") or bool(values.get("Job"))
    return {
        "load": values.get("LoadState", ""),
        "active": active,
        "sub": sub,
        "result": values.get("Result", ""),
        "busy": works and not sub.startswith("auto-restart"),
        "next": _epoch(values.get("NextElapseUSecRealtime", "")),
    }


def _epoch(text: str) -> int:
    try:
        return calendar.timegm(time.strptime(text, "%a %Y-%m-%d %H:%M:%S UTC"))
    except ValueError:
        return 0


def running(board: Board, units: dict[str, dict[str, Any]], progress: dict[str, Any]) -> str:
    """Return what is under way: ``backup``, ``drill``, ``restore`` or empty. Runs started by hand count, too.

    A backup, a drill and a restore have the same lock; the progress says which of them has it.
    """
    for what in ("backup", "drill"):
        if units.get(f"{UNITS[what]}.service", {}).get("busy"):
            return what
    if not locked(board):
        return ""
    what = progress.get("what", "")
    return what if what in ("drill", "restore") else "backup" if progress else "restore"


def locked(board: Board) -> bool:
    """Return whether a process has the lock of a run."""
    return files.locked(board.path(LOCK))


def unconfigured(board: Board) -> StepError:
    """Return the error of a node on which the state `backup` was not applied, or of a board that is no node."""
    if not mark.of_board(board).node:
        hint = "`rpiomega bootstrap` makes it one; then `state.apply` on the master"
        return StepError("this board is no node of a cluster: it was reset, or is new", hint)
    name = (board.read("/etc/hostname") or "").strip() or "NODE"
    hint = f"on the master: sudo salt '{name}' state.apply; then run this again"
    return StepError("the node has no backups yet: the state `backup` is not applied", hint)


def journal(board: Board, unit: str) -> str:
    """Return the last line of a unit's journal that may say why it ended, "" if there is none."""
    if not board.has("journalctl"):
        return ""
    said = board.shell.run(["journalctl", "-u", unit, "-n", "15", "--no-pager", "-o", "cat"])
    lines = [line.strip() for line in said.output.splitlines() if line.strip() and not _COURSE.search(line)]
    return lines[-1] if lines else ""


def kit(board: Board) -> Kit | None:
    """Return what is known of the recovery kit, None on a node without the secrets of backups."""
    if not board.exists(backup_kit.FOLDER):
        return None
    try:
        mark = backup_kit.mark(board)
    except StepError as error:
        return Kit(checked=0, stale=True, problem=str(error))
    return Kit(mark["checked"], mark["stale"])
