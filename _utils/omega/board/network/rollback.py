"""Arms the rollback before a network change, and disarms it when the new address is confirmed."""

from __future__ import annotations

import fcntl
import json
import os
import pkgutil
import secrets
import shlex
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from omega.agent.board import Board
from omega.agent.files import File
from omega.board.network import guard, links
from omega.board.network.stack import InterfaceConfig, NetworkStack
from omega.system import files, process, systemctl

FOLDER, PYTHON = guard.FOLDER, guard.PYTHON
TIMER = "rpiomega-network-rollback"
ACTIVATE_UNIT = "rpiomega-network-activate"
# Runs before any network service, and does not wait for units that wait for the network.
UNIT_TEXT = f"""# Written by rpiomega and removed when the new address is confirmed.
[Unit]
Description=Roll back an unconfirmed network configuration
DefaultDependencies=no
After=local-fs.target
Wants=network-pre.target
Before=network-pre.target NetworkManager.service systemd-networkd.service dhcpcd.service shutdown.target
Conflicts=shutdown.target
ConditionPathExists={FOLDER}/pending.json

[Service]
Type=oneshot
ExecStart={PYTHON} -I {FOLDER}/guard.py boot

[Install]
WantedBy=multi-user.target
"""


def pending(board: Board) -> dict[str, Any] | None:
    """Return the change that is not confirmed yet, None if there is none."""
    text = board.read(f"{FOLDER}/pending.json")
    return json.loads(text) if text else None


def outcome(board: Board) -> dict[str, Any]:
    """Return the last rollback: the change's `token`, `why`, `failure` (of a command), `when`; {} if there was none."""
    return json.loads(board.read(f"{FOLDER}/outcome.json") or "{}")


def arm(board: Board, stack: NetworkStack, config: InterfaceConfig, changed: list[File], timeout: int) -> str:
    """Save the current files and start a timer that restores them in `timeout` seconds; return the change's token."""
    token = secrets.token_hex(8)
    data = {
        "token": token,
        "target": config.cidr,
        "gateway": config.gateway,
        "interface": config.interface,
        "timeout": timeout,
        "before": [f"{found.address}/{found.prefix}" for found in links.addresses(board, config.interface)],
        "files": [_snapshot(board, file.path) for file in changed],
        "activate": stack.activate(config),
        "restore": stack.restore(),
        "restart": stack.restart(),
        "boot": stack.boot(),
    }
    os.makedirs(FOLDER, mode=0o700, exist_ok=True)
    files.rewrite(f"{FOLDER}/guard.py", pkgutil.get_data(guard.__name__, "guard.py") or b"", mode=0o600)
    _stop_timer(board)
    timer = systemctl.transient([PYTHON, "-I", f"{FOLDER}/guard.py", "rollback"], f"--unit={TIMER}", delay=timeout)
    hint = "run `systemd-run --on-active=9 true` on the board to see the error"
    # Start the timer first: it has no effect until pending.json exists.
    process.must(timer, hint)
    files.rewrite(guard.UNIT, UNIT_TEXT, mode=0o644)
    os.makedirs(os.path.dirname(guard.WANTS), exist_ok=True)
    if not os.path.lexists(guard.WANTS):
        os.symlink(guard.UNIT, guard.WANTS)
    files.rewrite(f"{FOLDER}/pending.json", json.dumps(data), mode=0o600)
    return token


def _snapshot(board: Board, path: str) -> dict[str, Any]:
    text = board.read(path)
    item = {"path": path, "text": text, "mode": 0, "uid": 0, "gid": 0}
    if text is not None:
        found = os.stat(path)
        item.update(mode=stat.S_IMODE(found.st_mode), uid=found.st_uid, gid=found.st_gid)
    return item


def activate_command() -> str:
    """Return the shell command that activates the new configuration one second later, in a transient unit."""
    activate = [PYTHON, "-I", f"{FOLDER}/guard.py", "activate"]
    return shlex.join(systemctl.transient(activate, f"--unit={ACTIVATE_UNIT}", delay=1))


def roll_back(board: Board) -> None:
    """Restore the old configuration now."""
    argv = [PYTHON, "-I", f"{FOLDER}/guard.py", "rollback"]
    process.must(argv, timeout=180, finish=True)
    _stop_timer(board)


def disarm(board: Board) -> None:
    """Remove the rollback. The caller must hold the lock (`locked`) if a change is pending."""
    if os.path.exists(f"{FOLDER}/pending.json"):
        os.unlink(f"{FOLDER}/pending.json")
    guard.disarm()
    _stop_timer(board)


def _stop_timer(board: Board) -> None:
    systemctl.run("stop", "--quiet", f"{TIMER}.timer", timeout=20)


@contextmanager
def locked() -> Iterator[None]:
    """Hold guard.py's lock, waiting for a running guard.py to exit first."""
    os.makedirs(FOLDER, mode=0o700, exist_ok=True)
    with open(f"{FOLDER}/lock", "a", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
