"""The section `disk` of `make bench`: from a mounted disk to a passed restore drill."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rpiomega_lab import household, usb_disk

if TYPE_CHECKING:
    from tests.bench.meter import Meter
    from tests.bench.sections import Section

COMMANDS = (("backup", "init", "--disk", usb_disk.MOUNT_POINT), ("backup", "drill"))


def disk(meter: Meter, section: Section) -> None:
    """Measure the commands from a mounted disk to a passed drill, on a cluster with the household."""
    meter.rpiomega("up")
    for arguments in household.prepare(meter.lab):
        meter.rpiomega("deploy", *arguments)
    usb_disk.attach(meter.lab, meter.master)

    def set_up_backups() -> None:
        for command in COMMANDS:
            meter.rpiomega(*command)

    section.time(meter, "first drill", set_up_backups, runs=1)
