"""Reads a node's backup state: its files, its units, and whether a run is in progress.

The formula (`omega.backup`) writes the files. No secret leaves the node.
"""

from __future__ import annotations

import calendar
import json
import re
import time
from dataclasses import dataclass, field
from typing import Annotated, Any, Optional

from omega.agent.board import Board
from omega.backup import backup_kit
from omega.board import mark
from omega.repository import backup_requests, disk_health, generations
from omega.repository.backup_requests import BackupRequest
from omega.repository.backup_state import StateFile, invalid_keys
from omega.repository.disk_health import DiskHealth
from omega.system import dockerd, files, formats, layout, process
from omega.system.errors import Failure
from omega.system.schema import Keys, Timestamp

STATE = f"{layout.BACKUP_STATE}/state.json"
PROGRESS = f"{layout.BACKUP_RUNTIME}/progress.json"
SERVER_SETTINGS = f"{layout.BACKUP_CONFIG}/server.json"
LOCK = f"{layout.BACKUP_RUNTIME}/lock"
BACKGROUND_LOCK = f"{layout.BACKUP_RUNTIME}/background.lock"  # see omega.backup.lock
UNITS = {"backup": "rpiomega-backup", "drill": "rpiomega-backup-drill", "forget": "rpiomega-backup-forget"}
KINDS = ("timer", "service")
# Routine lines that systemd logs for every unit, whether or not it fails.
_ROUTINE = re.compile(r"^(Starting|Started|Stopping|Stopped|Finished) |: (Consumed |Deactivated |Scheduled restart )")
PROPERTIES = ("LoadState", "ActiveState", "SubState", "Result", "Job", "NextElapseUSecRealtime")

UnitState = Annotated[dict[str, Any], Keys({}, load=str, active=str, next=Timestamp)]


@dataclass(frozen=True)
class KitState:
    """The state of the recovery kit on the master.

    :param checked: the Unix time of the last check; 0 if never
    :param stale: whether its secrets have changed since
    :param problem: why the secrets cannot be read, or ""
    """

    checked: int
    stale: bool
    problem: str = ""


@dataclass(frozen=True)
class BackupState:
    """A node's backup state.

    :param now: the node's Unix time
    :param problem: why state.json or progress.json cannot be read, or ""
    :param state: the content of state.json, or {}; `progress` is that of progress.json
    :param units: unit name -> see `unit`
    :param running: see `running`
    :param retention: the master's record of repository maintenance
    :param kit: None except on the master
    :param exposed_keys: on the master: the key files whose B2 key a former board or role knows
    :param disk: None except on the node that serves the backup disk
    :param requests: the first backups that have not ended, oldest first
    :param is_taking_first_backup: unlike `running`, this keeps no command from starting
    """

    now: float = 0.0
    configured: bool = False
    problem: str = ""
    state: StateFile = field(default_factory=dict)
    progress: dict[str, Any] = field(default_factory=dict)
    units: dict[str, UnitState] = field(default_factory=dict)
    running: str = ""
    retention: dict[str, Any] = field(default_factory=dict)
    kit: Optional[KitState] = None
    exposed_keys: list[str] = field(default_factory=list)
    disk: Optional[DiskHealth] = None
    requests: list[BackupRequest] = field(default_factory=list)
    is_taking_first_backup: bool = False


def read(board: Board) -> BackupState:
    """Return the facts of a node's backups."""
    requests = backup_requests.read_all(board.path(layout.BACKUP_REQUESTS))  # first: a result precedes their removal
    state, problem = read_state(board)
    progress, other = document(board, PROGRESS)
    problem = problem or other
    wrong = invalid_keys(state)
    if wrong:
        state = {}
        problem = problem or f"{STATE} is damaged: `{wrong[0]}` has another type"
    units = show(board, *(f"{unit}.{kind}" for unit in UNITS.values() for kind in KINDS))
    keys = document(board, f"{backup_kit.FOLDER}/{generations.FILE}")[0].get("keys") or {}
    return BackupState(
        now=time.time(),
        configured=board.exists(layout.BACKUP_SETTINGS),
        problem=problem,
        state=state,
        progress=progress,
        units=units,
        running=running(board, units, progress),
        retention=document(board, layout.RETENTION_RECORD)[0],
        kit=kit(board),
        exposed_keys=[name for name, value in keys.items() if value == generations.EXPOSED],
        disk=_probe_disk(board, state),
        requests=requests,
        is_taking_first_backup=files.locked(board.path(BACKGROUND_LOCK)),
    )


def read_state(board: Board) -> tuple[dict[str, Any], str]:
    """Return the `document` in STATE. Raise NewerFormat: the hint for a damaged file is to delete it."""
    stored, problem = document(board, STATE)
    return formats.BACKUP_STATE.read(stored, STATE), problem


def _probe_disk(board: Board, state: dict[str, Any]) -> DiskHealth | None:
    disk = document(board, SERVER_SETTINGS)[0].get("disk")
    if not disk:
        return None
    docker_root = dockerd.data_root(board.read(layout.DOCKER_CONFIG))
    return disk_health.probe(disk, [*state.get("binds", ()), f"{docker_root}/volumes"])


def document(board: Board, path: str) -> tuple[dict[str, Any], str]:
    """Read a JSON object; return (object, ""), ({}, error) if the file is damaged, or ({}, "") if it is missing."""
    text = board.read(path)
    if text is None:
        return {}, ""
    try:
        found = json.loads(text)
    except (ValueError, RecursionError) as error:
        return {}, f"{path} is damaged: {error}"
    return (found, "") if isinstance(found, dict) else ({}, f"{path} is damaged: it is not an object")


def show(board: Board, *names: str) -> dict[str, dict[str, Any]]:
    """Return {name: its state} for these units; see `unit`. Without systemd, each state is {}."""
    return {name: unit(values) if values else {} for name, values in board.units(names, PROPERTIES).items()}


def unit(values: dict[str, str]) -> dict[str, Any]:
    """Given a unit's properties, return ``load``, ``active``, ``sub``, ``result``, ``busy``, ``next``.

    ``busy``: the unit's program runs, or a job for it waits. A service that systemd will start again later
    (``auto-restart``) is not busy, though its state is ``activating``. ``next``: when a timer elapses (seconds since
    1970), 0 if it does not say.
    """
    active = values.get("ActiveState", "")
    sub = values.get("SubState", "")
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
    """Return the operation in progress, even if started manually: ``backup``, ``drill``, ``restore`` or "".

    All three take the same lock; progress.json identifies the holder. A first backup gives way, and does not count.
    """
    for what in ("backup", "drill"):
        if units.get(f"{UNITS[what]}.service", {}).get("busy"):
            return what
    if not locked(board) or files.locked(board.path(BACKGROUND_LOCK)):
        return ""
    what = progress.get("what", "")
    if what in ("drill", "restore"):
        return str(what)
    return "backup" if progress else "restore"


def locked(board: Board) -> bool:
    """Return whether a process holds the run lock."""
    return files.locked(board.path(LOCK))


def unconfigured(board: Board) -> Failure:
    """Return the error for a node without the `backup` state, or a board that is not a node."""
    if not mark.of_board(board).node:
        hint = "run `rpiomega up`"
        return Failure("this board is not a node of a cluster: it was reset, or is new", hint)
    name = (board.read("/etc/hostname") or "").strip() or "NODE"
    hint = f"rpiomega apply {name}, then run this again"
    return Failure("the node has no backups yet: the state `backup` is not applied", hint)


def journal(board: Board, unit: str) -> str:
    """Return the last non-routine line of a unit's journal, or ""."""
    if not board.has("journalctl"):
        return ""
    logged = process.logged(["journalctl", "-u", unit, "-n", "15", "--no-pager", "-o", "cat"])
    lines = [line.strip() for line in logged.stdout.splitlines() if line.strip() and not _ROUTINE.search(line)]
    return lines[-1] if lines else ""


def kit(board: Board) -> KitState | None:
    """Return the state of the recovery kit, or None on a node without backup secrets."""
    if not board.exists(backup_kit.FOLDER):
        return None
    try:
        mark = backup_kit.mark(board)
    except Failure as error:
        return KitState(checked=0, stale=True, problem=str(error))
    return KitState(mark["checked"], mark["stale"])
