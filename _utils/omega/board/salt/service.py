"""Keeps a unit of Salt enabled and running, and restarts it when its program or configuration has changed."""

from __future__ import annotations

import os
import re

from omega.agent.board import Board
from omega.agent.files import File
from omega.agent.step import Diff
from omega.system import files, process, systemctl
from omega.system.errors import Failure

MARK = "# Written by rpiomega.\n"
# The program of a unit, by installation method.
PROGRAMS = {"pip": "/opt/rpiomega/salt/bin/{}", "onedir": "/usr/bin/{}"}
# One marker file per unit, on disk so that a pending restart survives an interruption or power loss.
PENDING = "/var/lib/rpiomega/restart-{}"
DROP_IN = "/etc/systemd/system/{}.d/rpiomega-restart.conf"
START_TIMEOUT = 600  # seconds; while a slow board boots, importing Salt takes longer than systemd's default of 90
# Salt's own units never restart, and a minion that has given up on its master exits with 0 (salt/cli/daemons.py).
RESTART_SETTINGS = f"[Service]\nRestart=always\nRestartSec=10\nTimeoutStartSec={START_TIMEOUT}\n"


def check(board: Board, unit: str) -> Diff:
    """Return what a unit still needs: to be enabled, started, or restarted because its files have changed."""
    diff = Diff()
    state = board.units([unit], ["UnitFileState", "ActiveState"])[unit]
    if state.get("UnitFileState") != "enabled":
        diff.add(f"enable {unit}")
    if state.get("ActiveState") not in ("active", "activating", "reloading"):
        diff.add(f"start {unit}")
    elif board.exists(PENDING.format(unit)):
        diff.add(f"restart {unit}")
    return diff


def restart_later(board: Board, unit: str) -> None:
    """Record that a unit must be restarted. Call this before changing its program or configuration."""
    files.rewrite(board.path(PENDING.format(unit)), "")


def ensure(board: Board, unit: str) -> None:
    """Enable a unit, start or restart it. Raise Failure with the cause from its journal."""
    pending = board.path(PENDING.format(unit))
    state = systemctl.show(unit)
    if state.is_outdated or not state.is_enabled:
        systemctl.must("enable", "--quiet", unit, hint=process.LOG_HINT)  # it also reloads systemd
    result = systemctl.run("restart" if os.path.exists(pending) else "start", unit, timeout=START_TIMEOUT)
    if result.returncode:
        messages = systemctl.journal(unit)
        board.log("\n".join(messages))
        cause = messages[-1] if messages else result.error
        raise Failure(f"{unit} does not start: {cause}", f"see `journalctl -u {unit}` on the board")
    if os.path.exists(pending):
        os.unlink(pending)


def check_program(board: Board, unit: str, program: str) -> None:
    """Raise Failure if a unit starts a program other than `program`; the error names the responsible file.

    A unit in /etc/systemd/system takes precedence over the packaged one, and a drop-in can replace ExecStart
    (systemd.unit(5)).
    """
    values = board.units([unit], ["FragmentPath", "DropInPaths", "ExecStart"])[unit]
    found = re.search(r"path=(\S+) ;", values.get("ExecStart", ""))
    if not found or found[1] == program:
        return
    drop_ins = values.get("DropInPaths", "").split()
    by = [path for path in drop_ins if "ExecStart" in (board.read(path) or "")] or [values.get("FragmentPath", unit)]
    raise Failure(
        f"{unit} starts {found[1]} instead of {program} (set in {by[-1]})",
        f"remove that installation of Salt or move {by[-1]} away, then run the bootstrap again",
    )


def unit_files(board: Board, kind: str, unit: str, description: str, command: str) -> list[File]:
    """Return the desired files of a unit: our drop-in, and for a pip installation the unit, which packages ship."""
    path = f"/etc/systemd/system/{unit}"
    after = "[Unit]\nAfter=salt-master.service\n\n" if command == "salt-minion" else ""
    drop_in = File(DROP_IN.format(unit), MARK + after + RESTART_SETTINGS)
    if kind == "pip":
        return [File(path, unit_text(description, command)), drop_in]
    return [File(path, None), drop_in] if (board.read(path) or "").startswith(MARK) else [drop_in]


def unit_text(description: str, command: str) -> str:
    """Return the unit of a Salt daemon run from the virtual environment."""
    return f"""{MARK}[Unit]
Description={description}
Documentation=man:{command}(1)
Wants=network-online.target
After=network-online.target time-sync.target

[Service]
Type=notify
NotifyAccess=all
LimitNOFILE=100000
# Jobs outlive a restart of the daemon: a state may restart it.
KillMode=process
ExecStart=/opt/rpiomega/salt/bin/{command}

[Install]
WantedBy=multi-user.target
"""
