"""Finds and edits the files that define the kernel command line on a Raspberry Pi and on Armbian.

Other boot loaders (GRUB, extlinux) are not edited: their distributions' kernels enable the memory cgroup by default.

Sources: raspberrypi.com/documentation/computers/config_txt.html (``cmdline``, ``os_prefix``); z50-raspi-firmware of
Debian's raspi-firmware (raspi-extra-cmdline); docs.armbian.com (armbianEnv.txt); himport_r() of U-Boot.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Callable

from omega.agent.board import Board
from omega.board import kernel_line
from omega.board.kernel_line import MEMORY_FLAGS
from omega.system.errors import Failure

CONFIG, CMDLINE = "config.txt", "cmdline.txt"
ARMBIAN = "/boot/armbianEnv.txt"
DEBIAN_EXTRA = "/etc/default/raspi-extra-cmdline"
_DEBIAN_HOOK = "/etc/kernel/postinst.d/z50-raspi-firmware"
MOVED = "DO NOT EDIT"  # bookworm leaves this text in place of a file that has moved to /boot/firmware


@dataclass
class BootFile:
    """A file that contains kernel arguments.

    :param edit: takes the text and the flags, and returns the text with the flags added, or raises Failure
    :param line: whether the file is the complete command line (cmdline.txt) rather than an addition to it
    """

    path: str
    edit: Callable[[str, tuple[str, ...]], str]
    line: bool = False


def find(board: Board) -> list[BootFile]:
    """Return a board's boot files; [] for another boot loader. Raise Failure if the boot partition is not mounted."""
    folder = "/boot/firmware" if board.glob("/boot/firmware/*.txt") else "/boot"
    if MOVED in (board.read(f"{folder}/{CMDLINE}") or ""):
        cause = "the boot partition is not mounted at /boot/firmware, so its boot files cannot be changed"
        raise Failure(cause, "run `sudo mount /boot/firmware` on the board; see `findmnt --verify` if that fails")
    names = command_lines(lambda name: board.read(f"{folder}/{name}"))
    if not names:
        return [BootFile(ARMBIAN, edit_armbian)] if board.exists(ARMBIAN) else []
    files = [BootFile(f"{folder}/{name}", edit_cmdline, line=True) for name in names]
    if "raspi-extra-cmdline" in (board.read(_DEBIAN_HOOK) or ""):
        # Debian's kernel packages rewrite cmdline.txt, from this file.
        files.append(BootFile(DEBIAN_EXTRA, edit_extra))
    return files


def command_lines(read: Callable[[str], str | None]) -> list[str]:
    """Return the files from which the Raspberry Pi firmware may read the command line, relative to the boot partition.

    The conditional filters of config.txt are not evaluated: every file that it names and that exists is returned,
    before the default. Ubuntu, for example, has ``current/cmdline.txt`` and, for a trial boot, ``new/cmdline.txt``.

    :param read: returns the text of a file on the boot partition, or None
    """
    config = read(CONFIG) or ""
    prefixes = re.findall(r"^\s*os_prefix=(\S+)", config, re.MULTILINE)
    names = re.findall(r"^\s*cmdline=(\S+)", config, re.MULTILINE)
    paths = [(prefix + name).lstrip("/") for prefix in (*prefixes, "") for name in (*names, CMDLINE)]
    return [path for path in dict.fromkeys(paths) if ".." not in path and read(path) is not None]


def edit_cmdline(text: str, flags: tuple[str, ...] = MEMORY_FLAGS) -> str:
    """Return a cmdline.txt with the flags in the line the firmware passes on; raise Failure if there is none."""
    if not kernel_line.split(text)[1]:
        what = "contains NUL bytes where the command line should be" if "\0" in text else "is empty"
        hint = "restore the line from /proc/cmdline or a backup next to the file, or the board will not boot"
        raise Failure(what, hint)
    return edit_extra(text, flags)


def edit_extra(text: str, flags: tuple[str, ...] = MEMORY_FLAGS) -> str:
    """Return /etc/default/raspi-extra-cmdline with the flags; it may be empty."""
    return kernel_line.edit(text, lambda line: kernel_line.add(line, flags))


def edit_armbian(text: str, flags: tuple[str, ...] = MEMORY_FLAGS) -> str:
    """Return armbianEnv.txt with the flags in the effective ``extraargs=``, which is added if missing.

    U-Boot uses the last assignment. Comments are preserved, as is ``extraargs =``, which is a different variable.
    """
    lines = text.split("\n")
    given = [index for index, line in enumerate(lines) if re.match(r"[ \t]*extraargs=", line)]
    if given:
        key, _, value = lines[given[-1]].partition("=")
        end = "\r" if value.endswith("\r") else ""
        lines[given[-1]] = f"{key}={kernel_line.add(value.rstrip(), flags)}{end}"
        return "\n".join(lines)
    end = "\r" if "\r\n" in text else ""
    return text + ("" if not text or text.endswith("\n") else f"{end}\n") + f"extraargs={' '.join(flags)}{end}\n"
