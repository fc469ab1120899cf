"""Writes the first boot files to a directory, or directly to a mounted boot partition."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from omega.core.files import BACKUP_SUFFIX, TEMPORARY, replacing
from rpiomega.errors import NodeError
from rpiomega.node import boot_files, kernel_line
from rpiomega.node.errors import StepError
from rpiomega.provision.firstboot import cloudinit, firstrun
from rpiomega.provision.firstboot.settings import FirstBoot

# Release -> first boot mechanism
RELEASES = {"trixie": "cloud-init", "ubuntu": "cloud-init", "bookworm": "firstrun"}
ADDITION = "cmdline.txt.addition"
# Before bookworm, this comment in config.txt names the partition's mount point (pi-gen, stage1/00-boot-files).
_OLD_MOUNT_POINT = " /boot/overlays/README"
# First boot configuration files of other tools.
CONFLICTING_FILES = ("rpi-preseed.toml", "custom.toml", "userconf.txt", "userconf", "wpa_supplicant.conf")


@dataclass
class WriteResult:
    """`names`: files written, relative to the directory; `notes` for the user; `mounted`: it is a boot partition."""

    names: list[str]
    notes: list[str] = field(default_factory=list)
    mounted: bool = False


def write(settings: FirstBoot, release: str, folder: Path) -> WriteResult:
    """Write a node's first boot files to `folder`.

    If `folder` is a boot partition, its kernel command line is edited too, and each changed file is backed up.

    :param release: a key of RELEASES
    :raises NodeError: the partition belongs to another release or is damaged, or writing fails
    """
    result = WriteResult([])
    try:
        folder.mkdir(parents=True, exist_ok=True)
        lines = boot_files.command_lines(lambda name: _read(folder / name))
        result.mounted = bool(lines)
        if result.mounted:
            _check_release(folder, release)
            conflicts = [name for name in CONFLICTING_FILES if (folder / name).exists()]
            result.notes += [f"{name} on this card also configures the first boot: delete it" for name in conflicts]
        if RELEASES[release] == "firstrun":
            contents = firstrun.files(settings, lines or [boot_files.CMDLINE])
            if lines:
                contents |= _edited(folder, lines, firstrun.edit_line)
            else:
                contents[ADDITION] = firstrun.ARGUMENTS + "\n"
        else:
            contents = cloudinit.files(settings)
            identity = cloudinit.instance_id(settings)
            for name in lines:
                result.notes += cloudinit.removal_notes(kernel_line.split(_read(folder / name) or "")[1], name)
            contents |= _edited(folder, lines, lambda line: cloudinit.edit_line(line, identity))
        for leftover in folder.glob(f".*{TEMPORARY}"):  # from a killed run; may contain secrets
            leftover.unlink()
        for name, text in contents.items():
            if result.mounted:
                _back_up(folder, name)
            _write_private(folder / name, text)
    except OSError as error:
        hint = "check permissions and free space, or select another directory with -o"
        raise NodeError(f"{error.filename or folder}: {error.strerror}", hint, "firstboot") from None
    result.names = sorted(contents)
    return result


def _check_release(folder: Path, release: str) -> None:
    """Raise NodeError if the image on the boot partition `folder` does not match `release`."""
    if RELEASES[release] == "cloud-init":
        if not _has_cloud_init(folder):
            raise NodeError(f"the image in {folder} does not use cloud-init", "use --release bookworm", "firstboot")
    elif (folder / "user-data").exists():
        raise NodeError(f"the image in {folder} uses cloud-init", "use --release trixie (or ubuntu)", "firstboot")
    elif _OLD_MOUNT_POINT in (_read(folder / boot_files.CONFIG) or ""):
        # systemd.run= would refer to a missing file, and the board would reboot endlessly.
        cause = f"the image in {folder} is older than bookworm"
        raise NodeError(cause, "write a current image to the card", "firstboot")


def _edited(folder: Path, names: list[str], change: Callable[[str], str]) -> dict[str, str]:
    """Return name -> text for each command line file that `change` modifies. Raise NodeError if one is damaged."""
    edited = {}
    for name in names:
        old = _read(folder / name) or ""
        if not kernel_line.split(old)[1]:
            try:
                boot_files.edit_cmdline(old)
            except StepError as error:
                hint = "write the image to the card again"
                raise NodeError(f"{folder / name} {error.message}", hint, "firstboot") from None
        new = kernel_line.edit(old, change)
        if new != old:
            edited[name] = new
    return edited


def _back_up(folder: Path, name: str) -> None:
    """Back up a file, unless a backup already exists."""
    copy = folder / f"{name}{BACKUP_SUFFIX}"
    old = _read(folder / name)
    if old and not copy.exists():
        _write_private(copy, old)


def _read(path: Path) -> str | None:
    """Return a file's text, None if there is no such file. Bytes that are not UTF-8 survive a round trip."""
    try:
        return path.read_bytes().decode("utf-8", "surrogateescape") if path.is_file() else None
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None


def _has_cloud_init(folder: Path) -> bool:
    return any((folder / name).exists() for name in ("user-data", "meta-data", "network-config"))


def _write_private(path: Path, text: str) -> None:
    """Write a file atomically, with mode 0600. On FAT, the mount options determine the mode."""
    with replacing(str(path)) as stream:
        stream.write(text.encode("utf-8", "surrogateescape"))
