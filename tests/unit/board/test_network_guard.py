"""The rollback script, run as a standalone program as on the board."""

import json
import os
import stat
import subprocess
import sys
from pathlib import Path

import commands
import pytest

from omega.board.network import guard


@pytest.fixture
def armed(tmp_path):
    """A directory as `rollback.arm` leaves it, with three files already changed: `armed(**overrides)`."""
    etc, folder = tmp_path / "etc", tmp_path / "state"
    etc.mkdir()
    folder.mkdir()
    program = folder / "guard.py"
    # Redirect the unit to a temporary directory, and shorten the wait for an address that never appears.
    text = Path(guard.__file__).read_text().replace("/etc/systemd/system", str(etc))
    program.write_text(text.replace("LINK_TIMEOUT = 20", "LINK_TIMEOUT = 1"))
    mine = {"uid": os.getuid(), "gid": os.getgid()}
    (etc / "edited").write_text("new\n")
    (etc / "added").write_text("new\n")
    (etc / "rpiomega-network-guard.service").write_text("unit\n")

    def arm(**overrides):
        pending = {
            "token": "t", "timeout": 30, "interface": "lo", "target": "192.168.1.10/24", "before": ["127.0.0.1/8"],
            "files": [
                {"path": str(etc / "edited"), "text": "old \udcff\n", "mode": 0o640, **mine},
                {"path": str(etc / "added"), "text": None, "mode": 0, "uid": 0, "gid": 0},
                {"path": str(etc / "removed"), "text": "was\n", "mode": 0o600, **mine},
            ],
            "activate": [["true"]], "restore": [["touch", str(etc / "restored")]], "boot": [], "restart": [],
        } | overrides  # fmt: skip
        (folder / "pending.json").write_text(json.dumps(pending))

        def run(mode):
            subprocess.run([sys.executable, "-I", program, mode], check=True, timeout=commands.TIMEOUT)

        return etc, folder, run

    return arm


def _assert_restored(etc):
    assert (etc / "edited").read_bytes() == b"old \xff\n"
    assert stat.S_IMODE((etc / "edited").stat().st_mode) == 0o640
    assert (etc / "removed").read_text() == "was\n"
    assert not (etc / "added").exists()
    assert not (etc / "rpiomega-network-guard.service").exists()


def test_rollback_at_boot_restores_every_file(armed):
    etc, folder, run = armed()
    run("boot")
    _assert_restored(etc)
    assert not (folder / "pending.json").exists()
    assert "lost power" in json.loads((folder / "outcome.json").read_text())["why"]
    assert not (etc / "restored").exists()


def test_rollback_at_boot_recreates_files_in_run(armed, tmp_path):
    generated = tmp_path / "run/NetworkManager/system-connections/netplan-NM-1.nmconnection"
    mine = {"mode": 0o600, "uid": os.getuid(), "gid": os.getgid()}
    _, folder, run = armed(files=[{"path": str(generated), "text": "was\n", **mine}])
    run("boot")
    assert generated.read_text() == "was\n" and not (folder / "pending.json").exists()


def test_failed_activation_rolls_back_and_records_the_error(armed):
    etc, folder, run = armed(activate=[["sh", "-c", "echo no such device; exit 4"], ["touch", "never"]])
    run("activate")
    _assert_restored(etc)
    why = json.loads((folder / "outcome.json").read_text())["why"]
    assert "no such device" in why
    assert (etc / "restored").exists()


def test_successful_activation_keeps_the_new_files(armed):
    etc, folder, run = armed()
    run("activate")
    assert (folder / "pending.json").exists() and (etc / "edited").read_text() == "new\n"


def test_confirmed_change_is_not_rolled_back(armed):
    etc, folder, run = armed()
    (folder / "pending.json").unlink()
    run("rollback")
    run("boot")
    assert (etc / "edited").read_text() == "new\n" and (etc / "added").exists()


def test_interrupted_rollback_completes_on_the_next_run(armed):
    etc, folder, run = armed()
    (etc / "added").unlink()
    (etc / "edited").write_bytes(b"old \xff\n")
    run("boot")
    _assert_restored(etc)
