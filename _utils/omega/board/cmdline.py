"""Enables what a Raspberry Pi disables at boot.

Docker needs the memory cgroup (raspberrypi/linux#6980). `omega.system.timer` needs the kernel's pressure counters to
notice a busy card (accounting/psi.rst in the kernel's documentation).
"""

from __future__ import annotations

from dataclasses import dataclass

from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.board import boot_files, kernel_line
from omega.board.kernel_line import MEMORY_FLAGS, PRESSURE_FLAG
from omega.system import files
from omega.system.errors import Failure
from omega.system.files import BACKUP_SUFFIX

# Exists from our edit until the next boot. The file's time would not do: a board has no clock while it boots.
PENDING = "/run/rpiomega-cmdline.pending"
MANUAL_HINT = f"add {' '.join(MEMORY_FLAGS)} to the kernel command line in the boot loader's configuration, then reboot"


@dataclass
class Cmdline(Step[None]):
    """Enables the memory cgroup and the pressure counters on the kernel's command line."""

    step_name = "cmdline"

    def check(self) -> Diff:
        self.notes[:] = []
        self.reboot = ""
        diff = Diff()
        try:
            desired = self._files()
        except Failure as error:
            if not self.effective():
                raise
            self.notes.append(f"{error.message}: {error.hint}")
            return diff
        for file in desired:
            diff += file.diff(self.board)
        if not self.effective():
            self._explain([file.path for file in desired], bool(diff))
        is_edited = bool(diff) or self.board.exists(PENDING)
        if is_edited and not self.reboot and self._needs_pressure_flag() and not self.board.exists("/proc/pressure"):
            self.reboot = "to enable the kernel's pressure counters"
        return diff

    def _explain(self, paths: list[str], changes: bool) -> None:
        """Note why the controller is not effective, and whether a reboot will change that."""
        if self.board.container():
            self.notes.append("no memory limits: this node is a container, and its host's kernel has them off")
        elif not paths:
            model = self.board.model() or "this board"
            self.notes.append(f"memory cgroup is off and {model} has no known boot file: {MANUAL_HINT}")
        elif not changes and self._booted_with_flags():
            self.notes.append(
                "memory cgroup is off although the kernel command line enables it: memory limits will not work"
            )
        elif changes or self.board.exists(PENDING):
            self.reboot = "to enable the memory cgroup"
        else:
            self.notes.append(
                f"memory cgroup is off: the boot loader ignores {paths[0]}, unless you have edited that file since "
                f"the last boot; {MANUAL_HINT}"
            )

    def apply(self) -> None:
        files.rewrite(self.board.path(PENDING), "")
        for file in self._files():
            old = self.board.read(file.path)
            backup = file.path + BACKUP_SUFFIX
            if old and old != file.text and not self.board.exists(backup):
                files.rewrite(self.board.path(backup), old)
            file.apply(self.board)

    def _files(self) -> list[File]:
        """Return the desired boot files. Raise Failure if a file is damaged."""
        desired = []
        for boot in boot_files.find(self.board):
            flags = self._flags(boot)
            if not flags:
                continue
            try:
                desired.append(File(boot.path, boot.edit(self.board.read(boot.path) or "", flags)))
            except Failure as error:
                raise Failure(f"{boot.path} {error.message}", error.hint) from None
        return desired

    def _flags(self, boot: boot_files.BootFile) -> tuple[str, ...]:
        flags: list[str] = []
        if boot.path != boot_files.ARMBIAN or not self.effective():
            flags += MEMORY_FLAGS
        if self._needs_pressure_flag():
            flags.append(PRESSURE_FLAG)
        return tuple(flags)

    def _needs_pressure_flag(self) -> bool:
        """Return whether the board's own kernel has pressure counters only on request, and the owner permits them."""
        if self.board.container() or kernel_line.holds(self._booted_words(), "psi=0"):
            return False
        release = (self.board.read("/proc/sys/kernel/osrelease") or "").strip()
        config = self.board.read(f"/boot/config-{release}") or ""
        return "CONFIG_PSI_DEFAULT_DISABLED=y" in config.splitlines()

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

    def _booted_with_flags(self) -> bool:
        return all(kernel_line.holds(self._booted_words(), flag) for flag in MEMORY_FLAGS)

    def _booted_words(self) -> list[str]:
        return kernel_line.words((self.board.read("/proc/cmdline") or "").strip())
