"""What a node knows of its backups: its files, its units, and whether a run is under way. Changes nothing.

The files are written by the formula (`omega.backup`); docs/backup.md names them. No secret leaves the node.
"""

from __future__ import annotations

import calendar
import json
import re
import time
from collections.abc import Callable
from typing import Any

from omega.core import files
from omega.core.backup_state import misshapen
from rpiomega.node import answers, backup_kit, mark
from rpiomega.node.board import Board
from rpiomega.node.step import Step, StepError

SETTINGS = "/etc/rpiomega/backup/settings.json"
STATE = "/var/lib/rpiomega/backup/state.json"
PROGRESS = "/run/rpiomega/backup/progress.json"
UPKEEP = "/var/lib/rpiomega/backup/forget.json"  # on the master
LOCK = "/run/rpiomega/backup/lock"
UNITS = {"backup": "rpiomega-backup", "drill": "rpiomega-backup-drill", "forget": "rpiomega-backup-forget"}
KINDS = ("timer", "service")
SHOWN = ("what", "group", "percent", "bytes_done", "bytes_total")  # of the progress, to the workstation
# Seconds a run or a restore is followed. The first backup of a large node over a slow line takes more than a day.
FOLLOW_TIMEOUT = 3 * 86400.0
# Lines that systemd writes for each unit, whether it fails or not.
_COURSE = re.compile(r"^(Starting|Started|Stopping|Stopped|Finished) |: (Consumed |Deactivated |Scheduled restart )")
PROPERTIES = ("LoadState", "ActiveState", "SubState", "Result", "Job", "NextElapseUSecRealtime")


def read(board: Board) -> answers.BackupState:
    """Return the facts of a node's backups."""
    state, problem = document(board, STATE)
    progress, other = document(board, PROGRESS)
    problem = problem or other
    wrong = misshapen(state)
    if wrong:
        state, problem = {}, problem or f"{STATE} is damaged: `{wrong[0]}` has another type"
    units = {f"{unit}.{kind}": show(board, f"{unit}.{kind}") for unit in UNITS.values() for kind in KINDS}
    return answers.BackupState(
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


def follow(step: Step, what: str, unit: str, ended: Callable[[Board, dict[str, Any]], bool], only: str = "") -> None:
    """Wait until a run has ended; send the workstation each change of its progress.

    :param what: for the log and the error
    :param ended: function of (a board that writes no log, the progress) that returns whether the run has ended
    :param only: the kind of progress that belongs to the run; while another run has the lock, report which one
    """
    board = step.board
    shown: dict[str, Any] = {}
    # `look` runs twice a second: too often for the node's log.
    quiet = Board(board.root, cancelled=board.cancelled)

    def look() -> tuple[bool, str]:
        nonlocal shown
        progress, _ = document(quiet, PROGRESS)
        if ended(quiet, progress):
            return True, ""
        now = {key: progress[key] for key in SHOWN if key in progress}
        now["group"] = ascii(now.get("group", ""))[1:-1]  # a path may have bytes that are no text
        if only and now.get("what") not in (None, "", only):
            other = "drill" if now["what"] == "drill" else "backup"
            now = {"what": f"waits for the {other} that runs", "group": ""}
        if now != shown and now.get("what"):
            shown = now
            board.tell("progress", step=step.name, **now)
        return False, now["group"] or "no progress yet"

    board.wait(f"the end of the {what}", look, FOLLOW_TIMEOUT, f"it goes on: see {unit}", 0.5)


def locked(board: Board) -> bool:
    """Return whether a process has the lock of a run."""
    return files.locked(board.path(LOCK))


def refuse_unconfigured(board: Board) -> None:
    """Raise StepError if the formula has set up no backups on this node."""
    if board.exists(SETTINGS):
        return
    raise unconfigured(board)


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


def kit(board: Board) -> answers.Kit | None:
    """Return what is known of the recovery kit, None on a node without the secrets of backups."""
    if not board.exists(backup_kit.FOLDER):
        return None
    try:
        mark = backup_kit.mark(board)
    except StepError as error:
        return answers.Kit(checked=0, stale=True, problem=str(error))
    return answers.Kit(mark["checked"], mark["stale"])
