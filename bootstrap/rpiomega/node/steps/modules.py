"""Kernel modules a swarm's overlay networks need, now and after each boot."""

from __future__ import annotations

import os
from dataclasses import dataclass

from rpiomega.node.errors import StepError
from rpiomega.node.files import File
from rpiomega.node.step import Diff, Step

MODULES = ("vxlan",)
PATH = "/etc/modules-load.d/rpiomega.conf"


@dataclass
class Modules(Step[None]):
    """Loads the kernel modules of overlay networks, now and at each boot."""

    step_name = "modules"

    def check(self) -> Diff:
        diff = self._file().diff(self.board)
        for module in self._missing():
            diff.add(f"load the kernel module {module}")
        return diff

    def apply(self) -> None:
        for module in self._missing():
            tried = self.board.shell.run(["modprobe", module], timeout=15)
            if tried.code:
                hint = "sudo apt-get install linux-modules-extra-raspi (Ubuntu), or boot the kernel of the image"
                raise StepError(f"the kernel module {module} cannot be loaded: {tried.last}", hint)
        self._file().apply(self.board)

    def _missing(self) -> list[str]:
        """Return the MODULES that are not loaded; built-in modules also appear in /sys/module."""
        return [name for name in MODULES if not os.path.isdir(self.board.path(f"/sys/module/{name}"))]

    def _file(self) -> File:
        return File(PATH, "# Written by rpiomega.\n" + "".join(f"{name}\n" for name in MODULES))
