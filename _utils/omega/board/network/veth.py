"""Keeps NetworkManager away from the interfaces of containers."""

from __future__ import annotations

from dataclasses import dataclass

from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.system import process

CONFIG = "/etc/NetworkManager/conf.d/zz-rpiomega-veth.conf"
TEXT = """# Written by rpiomega. The interfaces of containers belong to Docker.
[keyfile]
unmanaged-devices+=interface-name:veth*
"""


@dataclass
class UnmanageVeth(Step[None]):
    """Marks veth interfaces as unmanaged, on a board that has NetworkManager.

    A udev rule usually does that. But Raspberry Pi OS defines eth0 with `match: {}`, for which netplan overrides the
    rule for all Ethernet devices, and generates a profile that fits any of them. While eth0 has the static address or
    no cable, that profile is free: NetworkManager would now and then activate it on a container's new veth.
    """

    step_name = "veth"

    def check(self) -> Diff:
        if not self.board.has("nmcli"):
            return Diff()
        return File(CONFIG, TEXT).diff(self.board)

    def apply(self) -> None:
        File(CONFIG, TEXT, mode=0o644).apply(self.board)
        # This fails if NetworkManager is not running, and then it reads the file at its start.
        process.logged(["nmcli", "general", "reload", "conf"], timeout=30)
