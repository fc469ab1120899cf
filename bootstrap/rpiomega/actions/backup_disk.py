"""`rpiomega backup init --usb` and `--disk`: make a disk a target of the backups."""

from __future__ import annotations

import shlex
import time

from omega.core import units
from omega.repository.backup_disk import DiskLocation
from rpiomega.actions import states
from rpiomega.actions.apply import Apply
from rpiomega.backup import site_files
from rpiomega.backup.discovery import list_disk
from rpiomega.errors import BadInput, Refused, about_node
from rpiomega.node.steps import usb_disk
from rpiomega.node.steps.usb_disk import MountUsbDisk, UsbDisk, list_usb_disks
from rpiomega.remote.bulk import Row
from rpiomega.remote.phases import Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.site import SiteError
from rpiomega.site.load import parse

# What `set_up` changes in the site file, and the states that depend on it.
DISK_KEYS = ("backup.disk", "backup.node")
DISK_STATES = ("backup", "dashboard", "monitoring", "alerts")


def mount_usb_disk(session: Session) -> DiskLocation | None:
    """Find the one unused USB disk of the nodes at home, ask, and mount it. Its files stay.

    If no disk is unused, one that the desktop has mounted is offered.

    :return: where it is mounted; None after a dry run, or if the user has declined
    :raises Refused: ``no_disk``, ``several_disks``, or ``file_system``
    :raises NodeError: it cannot be mounted; NodesFailed if a node cannot be asked
    """
    session.require_confirmable()
    disks = _list_usb_disks(session)
    session.say(*passed_over(disks))
    node, disk = choose_disk(disks)
    session.say(f"To mount at {usb_disk.MOUNT_POINT} for the backups: {_describe(node, disk)}. Its files stay.")
    if disk.desktop_mounts:
        session.say(f"The desktop has mounted it. It will no longer be at {', '.join(disk.desktop_mounts)}.")
    if session.site.backup.disk:
        session.say(f"Until now, the backups go to {session.site.backup_node}:{session.site.backup.disk}.")
    if not session.confirm():
        return None
    with about_node(node):
        session.node(node).step(MountUsbDisk(disk.uuid, disk.file_system, disk.desktop_mounts))
    return DiskLocation(usb_disk.MOUNT_POINT, node)


def _list_usb_disks(session: Session) -> dict[str, list[UsbDisk]]:
    disks = {}

    def query(row: Row) -> None:
        disks[row.name] = session.node(row.name, row).query(list_usb_disks)

    session.run(session.site.home_nodes, query, quiet=True).check()
    return disks


def _candidates(disks: dict[str, list[UsbDisk]]) -> list[tuple[str, UsbDisk]]:
    """Return the unused disks with their nodes; if there are none, those that only the desktop has mounted."""
    available = [(node, disk) for node in sorted(disks) for disk in disks[node] if not disk.blocker]
    unused = [(node, disk) for node, disk in available if not disk.desktop_mounts]
    return unused or available


def passed_over(disks: dict[str, list[UsbDisk]]) -> list[str]:
    """Return a line with the reason for each disk in {node: its disks} that `choose_disk` does not consider."""
    candidates = _candidates(disks)
    lines = []
    for node in sorted(disks):
        for disk in disks[node]:
            if (node, disk) not in candidates:
                reason = disk.blocker or f"the desktop has mounted it at {disk.desktop_mounts[0]}"
                lines.append(f"Passed over {_describe(node, disk)}: {reason}.")
    return lines


def choose_disk(disks: dict[str, list[UsbDisk]]) -> tuple[str, UsbDisk]:
    """Return the only disk in {node: its disks}, with its node. Raise Refused unless there is one that can be used."""
    candidates = _candidates(disks)
    if not candidates:
        hint = "plug one in"
        if any(disks.values()):
            hint = "plug another one in, or name a mounted disk with --disk: `rpiomega help backup mount-a-disk`"
        raise Refused("no_disk", "no node has an unused USB disk", hint)
    if len(candidates) > 1:
        listed = "; ".join(_describe(node, disk) for node, disk in candidates)
        hint = f"unplug all but one, or {usb_disk.MANUAL_HINT}"
        raise Refused("several_disks", f"there are several USB disks: {listed}", hint)
    node, disk = candidates[0]
    if disk.file_system not in usb_disk.FILE_SYSTEMS:
        cause = f"{_describe(node, disk)} has none of the file systems {', '.join(usb_disk.FILE_SYSTEMS)}"
        hint = f"use another disk, or ERASE all on this one, on {node}: sudo mkfs.ext4 {shlex.quote(disk.device)}"
        raise Refused("file_system", cause, hint)
    return node, disk


def _describe(node: str, disk: UsbDisk) -> str:
    details = filter(None, [disk.model, units.size(disk.size), disk.file_system])
    return f"{disk.device} of {node} ({', '.join(details)})"


def set_up(session: Session, location: DiskLocation) -> bool:
    """Write the disk to the site file, and apply that. Return False after a dry run.

    :param location: its host is a node's name; by default the site's ``backup.node``, or the master
    :raises BadInput: the site file would be invalid
    :raises NodeError: the disk is not mounted; the site file is then unchanged
    :raises ChecksFailed: a state has failed
    """
    node = location.host or session.site.backup.node or session.site.master.name
    text = site_files.with_disk(session.site_file.read_text(encoding="utf-8"), node, location.path)
    try:
        session.site = session.site.model_copy(update={"backup": parse(text, session.site_file).backup})
    except SiteError as error:
        hint = error.problems[0].hint
        if " " in location.path:
            hint = "use --usb, which takes a disk over from the desktop, or mount it at a path without spaces"
        raise BadInput(f"--disk: {error.problems[0].message}", hint) from None
    apply = Apply(session, session.select_backed_up())
    check, send, _highstate = apply.phases()

    def apply_states() -> None:
        started = time.monotonic()
        apply.apply_edit(DISK_KEYS, DISK_STATES)
        states.print_result(session, apply.results, started)

    phases = [
        Phase(f"Check that {location.path} is mounted on {node}", lambda: list_disk(session), read_only=True),
        check,
        Phase(
            f"Write the disk to {session.site_file}",
            lambda: site_files.set_disk(session.site_file, node, location.path),
        ),
        send,
        Phase("Start the disk's server, and create the repositories", apply_states),
    ]
    return run_phases(session, phases)
