"""Disables swap or limits it to zram, using the tool that manages swap on this board.

At boot, swap is started by systemd units from unit files, fstab and other generators (systemd.swap(5),
systemd-gpt-auto-generator(8), zram-generator).
Sources: swap.conf(5) of rpi-swap (Raspberry Pi OS trixie), dphys-swapfile(8) (before), armbian-zram-config (Armbian).
"""

from __future__ import annotations

import re
import shutil
from dataclasses import dataclass

from omega.core.mounts import plain
from rpiomega.node import fstab
from rpiomega.node.errors import StepError
from rpiomega.node.files import File
from rpiomega.node.step import Diff, Step

RPI = "/etc/rpi/swap.conf"
RPI_OURS = "/etc/rpi/swap.conf.d/90-rpiomega.conf"
DPHYS = "/etc/dphys-swapfile"
ARMBIAN = "/etc/default/armbian-zram-config"
# Services that set up swap with a script; from the packages dphys-swapfile, zram-tools and zram-config.
SERVICES = {"off": ("dphys-swapfile", "zramswap", "zram-config"), "zram": ("dphys-swapfile",)}
MECHANISM = {"off": "none", "zram": "zram"}


@dataclass
class Swap(Step[None]):
    """Configures swap.

    :param swap: ``keep``, ``off`` or ``zram``
    """

    step_name = "swap"

    swap: str = "keep"

    def check(self) -> Diff:
        diff, mode = Diff(), self.swap
        self.notes[:] = []
        if mode == "keep":
            return diff
        if mode == "zram" and not (self.board.exists(RPI) or self.board.exists(ARMBIAN)):
            self.notes.append("the board has no compressed swap yet: Salt's states set it up")
        if self.board.container():
            self.notes.append("swap belongs to the host of a container")
            return diff
        for file in self._files(mode):
            diff += file.diff(self.board)
        # Units that are generated from a file disappear when `apply` changes it.
        for verb, unit in self._units(mode, generated=not diff):
            diff.add(f"{verb} {unit}")
        for device in self._unwanted_devices(mode):
            diff.add(f"swapoff {device}")
        if not diff:
            self.board.check_drop_in(RPI_OURS, "set system.swap to keep")
        return diff

    def apply(self) -> None:
        mode = self.swap
        for file in self._files(mode):
            file.apply(self.board)
        if self.board.live:
            self.board.shell.must(["systemctl", "daemon-reload"], "see this node's log", timeout=120)
        for verb, unit in self._units(mode):
            hint = f"run `systemctl {verb} {unit}` on the board to see the error"
            # A service ends its swap when it stops; for the swap of other units, see `_off`.
            now = ["--now"] if self.board.live and unit.endswith(".service") else []
            self.board.shell.must(self._systemctl(verb, *now, unit), hint, timeout=120)
        for device in self._unwanted_devices(mode):
            self._off(device)

    def verify(self) -> None:
        mode = self.swap
        left = [line for file in self._files(mode) for line in file.diff(self.board).lines]
        left += [f"{verb} {unit}" for verb, unit in self._units(mode)]
        if left:
            raise StepError(f"still differs after the change: {left[0]}", "see this node's log")
        self.board.check_drop_in(RPI_OURS, "set system.swap to keep")
        if self._unwanted_devices(mode):
            self.reboot = "swap that is still in use ends at the next boot"
            self.notes.append("reboot needed: swap that is still in use ends at the next boot")

    def _off(self, device: str) -> None:
        used = next((size for name, size in self._active() if name == device), 0)
        free = re.search(r"^MemAvailable:\s+(\d+)", self.board.read("/proc/meminfo") or "", re.MULTILINE)
        # What is swapped out must fit into memory, or the kernel kills processes.
        if free and used < int(free.group(1)) // 2:
            self.board.shell.run(["swapoff", device], timeout=300, finish=True)

    def _active(self) -> list[tuple[str, int]]:
        """Return (device or file, KB in use) of each active swap."""
        lines = (self.board.read("/proc/swaps") or "").splitlines()[1:] if self.board.live else []
        return [(plain(line.split()[0]), int(line.split()[3])) for line in lines if len(line.split()) > 3]

    def _unwanted_devices(self, mode: str) -> list[str]:
        return [name for name, _ in self._active() if mode == "off" or "zram" not in name]

    def _systemctl(self, *words: str) -> list[str]:
        return ["systemctl", *([] if self.board.live else [f"--root={self.board.root}"]), "--quiet", *words]

    def _units(self, mode: str, generated: bool = True) -> list[tuple[str, str]]:
        """Return (systemctl verb, unit) for each unit that starts unwanted swap, or is needed but masked."""
        if not shutil.which("systemctl"):
            return []
        listed = self.board.shell.run(self._systemctl("list-unit-files", "--no-legend", "--no-pager")).output
        states = dict(line.split()[:2] for line in listed.splitlines() if len(line.split()) > 1)
        found = [("disable", f"{name}.service") for name in SERVICES[mode]]
        found = [(verb, unit) for verb, unit in found if states.get(unit) in ("enabled", "enabled-runtime")]
        for unit, state in sorted(states.items()):
            ours = mode == "zram" and unit.startswith("dev-zram")
            if not unit.endswith(".swap"):
                continue
            if ours and state == "masked":
                found.append(("unmask", unit))
            elif not ours and state in ("enabled", "enabled-runtime"):
                found.append(("disable", unit))
            elif not ours and state == "generated" and generated:
                # Generated without a file in /etc: from a swap partition, or by another package's generator.
                found.append(("mask", unit))
        return found

    def _files(self, mode: str) -> list[File]:
        files = []
        if self.board.exists(RPI):
            files.append(File(RPI_OURS, f"# Written by rpiomega.\n[Main]\nMechanism={MECHANISM[mode]}\n"))
        text = self.board.read(DPHYS)
        if text is not None and mode == "off":
            files.append(File(DPHYS, _set(text, "CONF_SWAPSIZE", "0")))
        text = self.board.read(ARMBIAN)
        if text is not None:
            files.append(File(ARMBIAN, _set(text, "SWAP", "false" if mode == "off" else "true")))
        text = self.board.read("/etc/fstab")
        if text is not None:
            files.append(File("/etc/fstab", edit_fstab(text, mode)))
        return files


def edit_fstab(text: str, mode: str = "off") -> str:
    """Return fstab(5) with its swap lines commented out; if `mode` is zram, zram devices are preserved."""

    def unwanted(entry: fstab.Entry) -> bool:
        return entry.kind == "swap" and not (mode == "zram" and entry.device.startswith("/dev/zram"))

    return fstab.without(text, unwanted)


def _set(text: str, key: str, value: str) -> str:
    """Return shell-like settings with ``key=value`` once, in place of a commented one if there is none yet."""
    new, count = re.subn(rf"^[ \t]*(?:export[ \t]+)?{key}=.*$", f"{key}={value}", text, flags=re.MULTILINE)
    if not count:
        new, count = re.subn(rf"^[ \t]*#[ \t]*{key}=.*$", f"{key}={value}", text, count=1, flags=re.MULTILINE)
    return new if count else f"{text.rstrip()}\n{key}={value}\n"
