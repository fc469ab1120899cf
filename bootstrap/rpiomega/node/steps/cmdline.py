"""Enables the memory cgroup, which Docker needs and the Raspberry Pi firmware disables.

Sources: raspberrypi/linux#6980 (flags); arch/arm64 and arch/arm include/uapi/asm/setup.h (COMMAND_LINE_SIZE).
"""

from __future__ import annotations

import os
import platform
from dataclasses import dataclass

from omega.core.files import BACKUP_SUFFIX
from rpiomega.node import boot_files, files, kernel_line
from rpiomega.node.board import read_file
from rpiomega.node.boot_files import BootFile
from rpiomega.node.errors import StepError
from rpiomega.node.files import File
from rpiomega.node.kernel_line import FLAGS
from rpiomega.node.step import Diff, Step

# Maximum length of the command line in bytes, by architecture; the kernel truncates longer lines.
MAX_LENGTH = {"aarch64": 2047, "x86_64": 2047}
DEFAULT_MAX_LENGTH = 1023
# This marker exists from just before a boot file is edited until the boot loader's file has been regenerated.
PENDING = "/var/lib/rpiomega/{}.pending"


@dataclass
class Cmdline(Step[None]):
    """Enables the memory cgroup on the kernel's command line."""

    step_name = "cmdline"

    def check(self) -> Diff:
        self.notes[:] = []
        self.reboot = ""
        effective = self.effective()
        diff = Diff()
        try:
            found = self._files()
            for boot, file in found:
                wrong = file.diff(self.board)
                if not wrong and self._pending(boot):
                    wrong.add(f"run {boot.generate[0]} again: it failed after {boot.path} was changed")
                diff += wrong
        except StepError as error:
            if not effective:
                raise
            self.notes.append(f"{error.message}: {error.hint}")
            return Diff()
        if len([boot for boot, _ in found if boot.line]) > 1:
            names = ", ".join(boot.path for boot, _ in found if boot.line)
            self.notes.append(f"cannot tell from config.txt which of {names} is used, so all get the flags")
        if not effective:
            self._explain([boot for boot, _ in found], bool(diff))
        return diff

    def _explain(self, found: list[BootFile], changes: bool) -> None:
        """Note why the controller is not effective, and whether a reboot will change that."""
        if self.board.container():
            self.notes.append("memory cgroup is not effective: in a container the host's kernel decides")
        elif not found:
            model = self.board.model() or "an unknown board"
            self.notes.append(f"memory cgroup is off and {model} has no known boot file: add {' '.join(FLAGS)} by hand")
        elif not changes and self._booted_with():
            self.notes.append(
                "memory cgroup is off although the kernel command line enables it: memory limits will not work"
            )
        elif not changes and self._ignored(found):
            names = ", ".join(boot.path for boot in found)
            self.notes.append(f"memory cgroup is off: this system was not started with the command line of {names}; "
                              "find the file its boot loader reads, and add the flags there")  # fmt: skip
        else:
            self.reboot = "the memory cgroup starts with the next boot"
            self.notes.append("reboot needed: the memory cgroup starts with the next boot")

    def apply(self) -> None:
        for boot, file in self._files():
            if not file.diff(self.board):
                if self._pending(boot):
                    self._generate(boot)
                continue
            if boot.generate and self.board.live:
                files.write(self.board.path(PENDING.format(boot.generate[0])), "")
            old = self.board.read(file.path)
            copy = self.board.path(file.path + BACKUP_SUFFIX)
            try:
                if old is not None and read_file(copy) is None:
                    files.write(copy, old)
                file.apply(self.board)
            except StepError as error:
                if "Read-only" not in error.message:
                    raise
                folder = os.path.dirname(file.path)
                hint = (
                    f"run `sudo mount -o remount,rw {folder}`; if raspi-config's overlay file system or write "
                    "protection is on, switch it off there first"
                )
                raise StepError(error.message, hint) from None
            if boot.generate:
                self._generate(boot)

    def _generate(self, boot: BootFile) -> None:
        """Generate the file that the boot loader reads, and check that it has the flags: exit code 0 is no proof."""
        if not self.board.live:
            return
        command = boot.generate[0]
        if not self.board.has(command):
            cause = f"{boot.path} has the flags, but {command} is missing, so the boot loader's file is outdated"
            hint = f"install the package with {command}, or generate that file yourself"
            raise StepError(cause, f"{hint}, then run the same command again")
        self.board.shell.must(list(boot.generate), f"run `sudo {command}` on the board", timeout=300, finish=True)
        if boot.derived and FLAGS[0] not in (self.board.read(boot.derived) or ""):
            cause = f"`{command}` succeeded, but {boot.derived} has no {FLAGS[0]}"
            raise StepError(cause, f"see what overrides {boot.path}, then run the same command again")
        os.unlink(PENDING.format(command))

    def _pending(self, boot: BootFile) -> bool:
        """Return whether an earlier run failed or was interrupted before it regenerated the boot loader's file."""
        if not boot.generate or not self.board.exists(PENDING.format(boot.generate[0])):
            return False
        if boot.derived:
            return FLAGS[0] not in (self.board.read(boot.derived) or "")
        return self.board.has(boot.generate[0])  # without the command, the user must generate the file

    def _files(self) -> list[tuple[BootFile, File]]:
        """Return the desired boot files. Raise StepError if a file is damaged or its line would be too long."""
        desired = []
        for boot in boot_files.find(self.board):
            if not boot.line and not boot.path.startswith(boot_files.DEBIAN_EXTRA) and self.effective():
                continue
            old = self.board.read(boot.path) or ""
            try:
                new = boot.edit(old)
            except StepError as error:
                raise StepError(f"{boot.path} {error.message}", error.hint) from None
            if boot.line and new != old:
                self._check_length(boot.path, kernel_line.split(old)[1], kernel_line.split(new)[1])
            desired.append((boot, File(boot.path, new)))
        return desired

    def _check_length(self, path: str, old: str, new: str) -> None:
        booted = (self.board.read("/proc/cmdline") or "").strip()
        # The firmware prepends its own arguments.
        length = len(new) + (len(booted) - len(old) if old and old in booted else 0)
        longest = MAX_LENGTH.get(platform.machine(), DEFAULT_MAX_LENGTH)
        if length > longest:
            cause = f"{path} is too long: with {' '.join(FLAGS)} the kernel gets {length} of at most {longest} bytes"
            raise StepError(cause, f"remove unneeded arguments from {path}, then run the same command again")

    def effective(self) -> bool:
        """Return whether the running kernel has the memory controller."""
        unified = self.board.read("/sys/fs/cgroup/cgroup.controllers")
        if unified is not None and "memory" in unified.split():
            return True
        for line in (self.board.read("/proc/cgroups") or "").splitlines():
            words = line.split()
            if words[:1] == ["memory"]:
                # With the unified hierarchy alone, "enabled" may be 1 while the controller is masked.
                return words[-1] == "1" and unified is None
        return False

    def _booted(self) -> list[str]:
        return kernel_line.words((self.board.read("/proc/cmdline") or "").strip())

    def _booted_with(self) -> bool:
        booted = self._booted()
        return all(kernel_line.holds(booted, flag) for flag in FLAGS)

    def _ignored(self, found: list[BootFile]) -> bool:
        """Return whether the running kernel's command line matches no boot file and no backup."""
        booted = set(self._booted())
        lines = [boot.path for boot in found if boot.line]
        if not booted or not lines:
            return False
        for path in [name for line in lines for name in (line, line + BACKUP_SUFFIX)]:
            words = kernel_line.words(kernel_line.split(self.board.read(path) or "")[1])
            # The firmware rewrites console names, and the first boot removes its own `init=` from the file.
            mine = {word for word in words if not word.startswith(("console=", "init=")) and word not in FLAGS}
            if mine and mine <= booted:
                return False
        return True
