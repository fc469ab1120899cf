"""`rpiomega backup init --usb` and `--disk`: make a disk a target of the backups."""

from __future__ import annotations

import json
import shlex
import time
from dataclasses import replace

from omega.backup import usb_disk
from omega.backup.usb_disk import MountUsbDisk, UsbDisk, list_usb_disks
from omega.repository.backup_disk import DiskLocation
from omega.system import units
from rpiomega.backup import site_files
from rpiomega.backup.discovery import list_disk
from rpiomega.errors import BadInput, Refused, about_node
from rpiomega.remote import states
from rpiomega.remote.bulk import Row
from rpiomega.remote.phases import Phase, run_phases
from rpiomega.remote.session import Session
from rpiomega.setup.apply import Apply
from rpiomega.setup.scan.run import SshLogin, run_script
from rpiomega.site import SiteError, SiteNode, pending
from rpiomega.site.backup import Backup
from rpiomega.site.load import parse
from rpiomega.site.pending import DiskChoice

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
    session.say(f"To mount at {usb_disk.MOUNT_POINT} for the backups: {describe(node, disk)}. Its files stay.")
    if disk.desktop_mounts:
        session.say(f"The desktop has mounted it. It will no longer be at {', '.join(disk.desktop_mounts)}.")
    if session.site.backup.disk:
        session.say(f"Until now, the backups go to {session.site.backup_node}:{session.site.backup.disk}.")
    if not session.confirm():
        return None
    with about_node(node):
        session.node(node).step(MountUsbDisk(disk.uuid, disk.file_system, disk.desktop_mounts))
    return DiskLocation(usb_disk.MOUNT_POINT, node)


def probe_usb_disks(login: SshLogin, node: SiteNode) -> list[UsbDisk] | None:
    """Return a board's disks as far as a user without sudo sees them; None if the board does not say."""
    script = f"{shlex.join(usb_disk.LSBLK)} && cat {usb_disk.FSTAB}"
    result = run_script(node.host or node.address, login, script)
    if not result:
        return None
    try:
        start = result.stdout.index("{")  # a login script may print something first
        listing, end = json.JSONDecoder().raw_decode(result.stdout, start)
        disks = usb_disk.parse_disks(listing["blockdevices"], fstab=result.stdout[end:].split())
        return [_blocked_by_file_system(disk) for disk in disks]
    except ValueError, KeyError, TypeError, AttributeError:  # a board may report anything
        return None


def _blocked_by_file_system(disk: UsbDisk) -> UsbDisk:
    if disk.blocker or disk.file_system in ("", *usb_disk.FILE_SYSTEMS):  # `mount_chosen_disk` reads an unknown one
        return disk
    return replace(disk, blocker=f"it has none of the file systems {', '.join(usb_disk.FILE_SYSTEMS)}")


def mount_chosen_disk(session: Session, choice: DiskChoice) -> DiskLocation:
    """Mount the USB disk that the owner has chosen in `rpiomega init`, without a question. Its files stay.

    :raises Refused: ``no_disk``, ``several_disks``, or ``file_system``
    :raises NodeError: it cannot be mounted
    """
    node = session.node(choice.node)
    with about_node(choice.node):
        disks = [disk for disk in node.query(list_usb_disks) if (disk.model, disk.size) == (choice.model, choice.size)]
    if not disks:
        name = f"{choice.model or 'USB disk'} ({units.size(choice.size)})"
        raise Refused("no_disk", f"the {name} is no longer connected to {choice.node}", "plug it in")
    session.say(*passed_over({choice.node: disks}))
    _, disk = choose_disk({choice.node: disks})
    with about_node(choice.node):
        node.step(MountUsbDisk(disk.uuid, disk.file_system, disk.desktop_mounts))
    session.say(f"Mounted {describe(choice.node, disk)} at {usb_disk.MOUNT_POINT}. Its files stay.")
    return DiskLocation(usb_disk.MOUNT_POINT, choice.node)


def _list_usb_disks(session: Session) -> dict[str, list[UsbDisk]]:
    disks = {}

    def query(row: Row) -> None:
        disks[row.name] = session.node(row.name, row).query(list_usb_disks)

    session.run(session.site.home_nodes, query, quiet=True).check()
    return disks


def usable_disks(disks: dict[str, list[UsbDisk]]) -> list[tuple[str, UsbDisk]]:
    """Return the unused disks with their nodes; if there are none, those that only the desktop has mounted."""
    available = [(node, disk) for node in sorted(disks) for disk in disks[node] if not disk.blocker]
    unused = [(node, disk) for node, disk in available if not disk.desktop_mounts]
    return unused or available


def passed_over(disks: dict[str, list[UsbDisk]]) -> list[str]:
    """Return a line with the reason for each disk in {node: its disks} that `choose_disk` does not consider."""
    candidates = usable_disks(disks)
    lines = []
    for node in sorted(disks):
        for disk in disks[node]:
            if (node, disk) not in candidates:
                reason = disk.blocker or f"the desktop has mounted it at {disk.desktop_mounts[0]}"
                lines.append(f"Passed over {describe(node, disk)}: {reason}.")
    return lines


def choose_disk(disks: dict[str, list[UsbDisk]]) -> tuple[str, UsbDisk]:
    """Return the only disk in {node: its disks}, with its node. Raise Refused unless there is one that can be used."""
    candidates = usable_disks(disks)
    if not candidates:
        hint = "plug one in"
        if any(disks.values()):
            hint = "plug another one in, or name a mounted disk with --disk: `rpiomega help backup mount-a-disk`"
        raise Refused("no_disk", "no node has an unused USB disk", hint)
    if len(candidates) > 1:
        listed = "; ".join(describe(node, disk) for node, disk in candidates)
        hint = f"unplug all but one, or {usb_disk.MANUAL_HINT}"
        raise Refused("several_disks", f"there are several USB disks: {listed}", hint)
    node, disk = candidates[0]
    if disk.file_system not in usb_disk.FILE_SYSTEMS:
        cause = f"{describe(node, disk)} has none of the file systems {', '.join(usb_disk.FILE_SYSTEMS)}"
        hint = f"use another disk, or ERASE all on this one, on {node}: sudo mkfs.ext4 {shlex.quote(disk.device)}"
        raise Refused("file_system", cause, hint)
    return node, disk


def describe(node: str, disk: UsbDisk) -> str:
    """Return a disk's name for the owner: ``/dev/sda1 of NODE (MODEL, SIZE, FILE SYSTEM)``."""
    details = filter(None, [disk.model, units.size(disk.size), disk.file_system])
    return f"{disk.device} of {node} ({', '.join(details)})"


def settings_with_disk(session: Session, node: str, path: str) -> Backup:
    """Return the site file's section `backup` as it would be with this disk. Raise BadInput if that is invalid."""
    text = site_files.with_disk(session.site_file.read_text(encoding="utf-8"), node, path)
    try:
        return parse(text, session.site_file).backup
    except SiteError as error:
        hint = error.problems[0].hint
        if " " in path:
            hint = "use --usb, which takes a disk over from the desktop, or mount it at a path without spaces"
        raise BadInput(f"--disk: {error.problems[0].message}", hint) from None


def set_up(session: Session, location: DiskLocation) -> bool:
    """Write the disk to the site file, and apply that. Return False after a dry run.

    :param location: its host is a node's name; by default the site's ``backup.node``, or the master
    :raises BadInput: the site file would be invalid
    :raises NodeError: the disk is not mounted; the site file is then unchanged
    :raises ChecksFailed: a state has failed
    """
    node = location.host or session.site.backup.node or session.site.master.name
    session.site = session.site.model_copy(update={"backup": settings_with_disk(session, node, location.path)})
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
    if not run_phases(session, phases):
        return False
    pending.forget_disk(session.site_file)
    return True
