"""`swap: off`: no boot file or service starts swap, and swap in use is ended if its content fits into memory."""

import subprocess
from pathlib import Path

import fake_programs
import pytest

from omega.agent.board import Board
from omega.board.swap import Swap, edit_fstab
from omega.system import process

ROOT = "PARTUUID=deadbeef-02 / ext4 defaults,noatime 0 1\n"
SWAPS = [
    "/dev/sda3 none swap sw 0 0",
    "  /dev/sda3 none swap sw 0 0",
    "\t/dev/sda3\tnone\tswap\tsw\t0\t0",
    "LABEL=swap none swap sw,nofail 0 0",
    "UUID=0b1c none swap defaults,noauto",
    "/my\\040files/swapfile none swap sw 0 0",
    "/swapfile swap swap",
    "/dev/zram0 none swap defaults,pri=100 0 0",
    "/dev/disk/by-label/s#1 none swap sw 0 0 # mine",
]
OTHERS = [
    "# /dev/sda3 none swap sw 0 0",
    "  # /dev/sda3 none swap sw 0 0",
    "/dev/sda4 /mnt/swap ext4 defaults 0 2",
    "/dev/sda5 /srv/none xfs swap 0 0",
    "tmpfs /tmp tmpfs size=64m 0 0",
    "",
    "/dev/sda6 swap",
]


def findmnt(folder, text):
    """Return the devices of the swap entries that util-linux reads in a file."""
    path = folder / "fstab"
    path.write_text(text)
    command = ["findmnt", "--tab-file", path, "--types", "swap", "--noheadings", "--raw", "--output", "SOURCE"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.split("\n")[:-1]


@pytest.mark.parametrize("line", SWAPS)
def test_every_form_of_swap_line_is_commented_out(tmp_path, line):
    text = f"{ROOT}{line}\n"
    assert len(findmnt(tmp_path, text)) == 1, "util-linux reads it as swap"
    assert edit_fstab(text) == f"{ROOT}# off (rpiomega): {line}\n"
    assert findmnt(tmp_path, edit_fstab(text)) == []


def test_other_lines_are_byte_identical(tmp_path):
    text = ROOT + "\n".join(OTHERS)
    assert findmnt(tmp_path, text) == []
    assert edit_fstab(text) == text


def test_zram_entries_stay_in_fstab_in_zram_mode():
    assert edit_fstab("/dev/zram0 none swap sw 0 0\n/swap none swap sw 0 0\n", "zram").splitlines() == [
        "/dev/zram0 none swap sw 0 0",
        "# off (rpiomega): /swap none swap sw 0 0",
    ]


@pytest.fixture
def board(tmp_path):
    """A board's directory with fstab."""
    board = Board(str(tmp_path))
    put(board, "/etc/fstab", ROOT)
    return board


def put(board, path, text):
    """Write a file of the board."""
    Path(board.path(path)).parent.mkdir(parents=True, exist_ok=True)
    Path(board.path(path)).write_text(text, encoding="utf-8")


@pytest.mark.parametrize(("used", "fits"), [(1000, True), (400_000, False)])
def test_dphys_swapfile_is_disabled_and_its_swap_ended_if_it_fits_into_memory(board, monkeypatch, used, fits):
    heading, commands = "Filename Type Size Used Priority\n", []
    put(board, "/proc/swaps", f"{heading}/var/swap file 524284 {used} -2\n")
    put(board, "/proc/meminfo", "MemAvailable:     500000 kB\n")

    def run(argv, **_):
        commands.append(argv)
        if argv == ["swapoff", "/var/swap"]:
            put(board, "/proc/swaps", heading)
        is_disabled = any("disable" in command for command in commands)
        return process.Result(1 if "is-enabled" in argv and is_disabled else 0, "")

    monkeypatch.setattr(board, "has", lambda command: command == "dphys-swapfile")
    fake_programs.replace(monkeypatch, run)
    step = Swap("off").on(board)
    assert step.check().lines == ["disable dphys-swapfile", "swapoff /var/swap"]
    step.apply()
    step.verify()
    assert (["swapoff", "/var/swap"] in commands, bool(step.reboot)) == (fits, not fits)
