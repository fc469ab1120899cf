"""Disables swap or limits it to zram, using the tool that manages swap on this board.

Sources: swap.conf(5) of rpi-swap (Raspberry Pi OS trixie), dphys-swapfile(8) (bookworm), armbian-zram-config
(Armbian), fstab(5) (Ubuntu, Debian). The state `swap` sets up zram where none of these tools does.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from omega.agent.files import File, apply_all
from omega.agent.step import Diff, Step
from omega.system import process, systemctl
from omega.system.errors import Failure
from omega.system.mounts import plain

RPI = "/etc/rpi/swap.conf"
RPI_DROP_IN = "/etc/rpi/swap.conf.d/90-rpiomega.conf"
RPI_MECHANISM = {"off": "none", "zram": "zram"}
DPHYS = "dphys-swapfile"
ARMBIAN = "/etc/default/armbian-zram-config"
ARMBIAN_UNIT = "armbian-zram-config.service"
FSTAB = "/etc/fstab"
DISABLED_PREFIX = "# off (rpiomega): "


@dataclass
class Swap(Step[None]):
    """Configures swap.

    :param swap: ``keep``, ``off`` or ``zram``
    """

    step_name = "swap"

    swap: str = "keep"

    def check(self) -> Diff:
        if self.swap == "keep" or self.board.container():  # a container has its host's swap
            return Diff()
        diff = self._configuration_diff()
        for device in self._unwanted_devices():
            diff.add(f"swapoff {device}")
        return diff

    def apply(self) -> None:
        if apply_all(self.board, self._files()) and self.board.live:
            # rpi-swap and fstab take effect through systemd's generators.
            systemctl.daemon_reload()
        if self._dphys_enabled():
            systemctl.must("disable", "--quiet", DPHYS)
        if self._armbian_disabled():
            hint = f"run `sudo systemctl unmask {ARMBIAN_UNIT}` on the board"
            systemctl.must("enable", "--quiet", ARMBIAN_UNIT, hint=hint)
        for device, used in self._unwanted_devices().items():
            # What is swapped out must fit into memory, or the kernel kills processes.
            if used < self._available_memory() // 2:
                process.logged(["swapoff", device], timeout=300, finish=True)

    def verify(self) -> None:
        left = self._configuration_diff()
        if left:
            raise Failure(f"still differs after the change: {left.lines[0]}", "see this node's log")
        if self._unwanted_devices():
            self.reboot = "to release the swap that is still in use"
        elif self._zram_pending():
            self.reboot = "to start zram swap"

    def _configuration_diff(self) -> Diff:
        diff = Diff()
        for file in self._files():
            diff += file.diff(self.board)
        if self._dphys_enabled():
            diff.add(f"disable {DPHYS}")
        if self._armbian_disabled():
            diff.add(f"enable {ARMBIAN_UNIT}")
        return diff

    def _files(self) -> list[File]:
        files = []
        if self.board.exists(RPI):
            files.append(File(RPI_DROP_IN, f"# Written by rpiomega.\n[Main]\nMechanism={RPI_MECHANISM[self.swap]}\n"))
        if text := self.board.read(ARMBIAN):
            files.append(File(ARMBIAN, edit_armbian(text, self.swap)))
        if text := self.board.read(FSTAB):
            files.append(File(FSTAB, edit_fstab(text, self.swap)))
        return files

    def _dphys_enabled(self) -> bool:
        return self.board.has(DPHYS) and systemctl.is_enabled(DPHYS)

    def _armbian_disabled(self) -> bool:
        """Return whether zram is desired, but Armbian's service for it does not start at boot."""
        if self.swap != "zram" or not self.board.live or not self.board.exists(ARMBIAN):
            return False
        return not systemctl.is_enabled(ARMBIAN_UNIT)

    def _zram_pending(self) -> bool:
        """Return whether the board's own tool, which runs only at boot, has yet to create the desired zram swap."""
        has_tool = self.board.exists(RPI) or self.board.exists(ARMBIAN)
        return self.swap == "zram" and has_tool and "zram" not in (self.board.read("/proc/swaps") or "")

    def _unwanted_devices(self) -> dict[str, int]:
        """Return device or file -> KiB in use, for the active swap that the setting excludes."""
        rows = [line.split() for line in (self.board.read("/proc/swaps") or "").splitlines()[1:]]
        return {plain(row[0]): int(row[3]) for row in rows if self.swap == "off" or "zram" not in row[0]}

    def _available_memory(self) -> int:
        """Return the available memory in KiB."""
        match = re.search(r"^MemAvailable:\s+(\d+)", self.board.read("/proc/meminfo") or "", re.MULTILINE)
        return int(match[1]) if match else 0


def edit_fstab(text: str, mode: str = "off") -> str:
    """Return fstab(5) with its swap lines commented out; if `mode` is zram, zram devices are preserved."""
    lines = []
    for line in text.splitlines(keepends=True):
        fields = line.split()
        is_swap = fields[2:3] == ["swap"] and not fields[0].startswith("#")
        unwanted = is_swap and not (mode == "zram" and fields[0].startswith("/dev/zram"))
        lines.append(DISABLED_PREFIX + line if unwanted else line)
    return "".join(lines)


def edit_armbian(text: str, mode: str) -> str:
    """Return armbian-zram-config, a file of shell variables, for `mode`. ``SWAP`` has no effect without ``ENABLED``."""
    settings = {"SWAP": "false"} if mode == "off" else {"ENABLED": "true", "SWAP": "true"}
    for key, value in settings.items():
        text, count = re.subn(rf"^[ \t]*{key}=.*$", f"{key}={value}", text, flags=re.MULTILINE)
        if not count:
            text = f"{text.rstrip()}\n{key}={value}\n"
    return text
