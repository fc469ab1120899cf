"""Docker's data root: check that its disk is mounted, and copy its content completely or not at all."""

from __future__ import annotations

import os
import shutil
import subprocess

from omega.core import files
from omega.core.errors import Failure

DEFAULT = "/var/lib/docker"
# {what: folders below the data root that contain something only once the engine has been used}
_SIGNS = {
    "containers": ("containers",),
    "volumes": ("volumes",),
    "images": ("image/overlay2/imagedb/content/sha256", "image/vfs/imagedb/content/sha256"),
    "a swarm": ("swarm",),
}
# This file is in a data root while the copy into it is not complete.
COPYING = ".rpiomega-copying"
COPY_TIMEOUT = 6 * 3600  # seconds; 100 GB at 5 MB/s
MEASURE_TIMEOUT = 900
_OWN = {"metadata.db", "backingFsBlockDev"}


class DataError(Failure):
    """The data root cannot be used; the text says what to do next."""


def mount_of(path: str) -> str:
    """Return the mount point of the file system that `path` is on, or would be."""
    path = os.path.realpath(path)
    while not os.path.ismount(path):
        path = os.path.dirname(path)
    return path


def dependence(path: str) -> str | None:
    """Return a drop-in's text with which a unit does not start without the disk of `path`; None if none is needed.

    AssertPathIsMountPoint is for a disk that was mounted by hand: RequiresMountsFor finds no unit for it after a boot.
    """
    if path == DEFAULT:
        return None
    return (
        "# Written by rpiomega from docker.data_root of the site file.\n"
        f"[Unit]\nRequiresMountsFor={path}\nAssertPathIsMountPoint={mount_of(path)}\n"
    )


def check_place(path: str) -> None:
    """Check that `path` is the default, or on another disk than the system.

    :raises DataError: it is on the root file system, and Docker would fill the card
    """
    if path != DEFAULT and mount_of(path) == "/":
        raise DataError(
            f"docker.data_root {path}: no disk is mounted there, and Docker would fill the card. "
            "Mount it (`lsblk -f`, /etc/fstab), then apply again"
        )


def holds(path: str) -> list[str]:
    """Return what a data root contains, such as ["images", "volumes"]; empty if nothing there would be missed."""
    return [what for what, folders in _SIGNS.items() if any(_used(os.path.join(path, name)) for name in folders)]


def _used(folder: str) -> bool:
    try:
        return bool(set(os.listdir(folder)) - _OWN)
    except (FileNotFoundError, NotADirectoryError):
        return False


def plan(old: str, new: str, move: bool) -> bool:
    """Return whether the data of `old` has to be copied to `new`.

    :param move: whether that is allowed
    :raises DataError: it is not allowed, both contain data, or it does not fit
    """
    check_place(new)
    have = holds(old)
    # The same folder by another name, as where the owner has made /var/lib/docker a link to the disk.
    if not have or os.path.realpath(old) == os.path.realpath(new):
        return False
    if os.path.realpath(new).startswith(f"{os.path.realpath(old)}/"):
        raise DataError(f"docker.data_root: {new} is inside of {old}, whose data would move; choose another folder")
    interrupted = COPYING in _entries(new)
    there = [] if interrupted else holds(new)
    if there:
        cause = f"docker.data_root: both {old} and {new} contain data ({', '.join(there)})"
        raise DataError(f"{cause}: rename the folder that you do not need")
    if not move:
        raise DataError(
            f"docker.data_root: {old} contains {', '.join(have)}. Write `move_data: true` beside it, or on this node: "
            f"`systemctl stop docker.socket docker && mkdir -p {new} && cp -a {old}/. {new}/ && mv {old} {old}.old`; "
            "then apply again"
        )
    if _entries(new) and not interrupted:
        raise DataError(f"docker.data_root: {new} is not empty, so nothing is copied there; choose a folder of its own")
    fits(old, new)
    return True


def fits(old: str, new: str, besides: int = 0) -> None:
    """Check that the content of `old` fits on the disk of `new`.

    :param besides: MB that are needed there as well
    :raises DataError: it does not fit
    """
    # `copy` first removes what an interrupted copy has left.
    need, free = megabytes(old) + besides, _free(new) + (megabytes(new) if COPYING in _entries(new) else 0)
    if need > free:
        raise DataError(f"docker.data_root: {old} needs {need} MB and {mount_of(new)} has {free} MB free")


def copy(old: str, new: str) -> None:
    """Copy a folder of data whole, while no engine uses it; the old one stays.

    The copy counts as incomplete until `complete` is called: after a power cut the next one begins again.

    :raises DataError: it could not be copied within COPY_TIMEOUT, and `new` is empty again
    """
    _clear(new)
    os.makedirs(new, mode=0o710, exist_ok=True)
    with open(os.path.join(new, COPYING), "w", encoding="utf-8"):
        pass
    try:
        done = _run(COPY_TIMEOUT, "cp", "-a", f"{old}/.", new)
        if done.returncode:
            raise DataError((done.stderr.strip() or f"`cp` ended with exit code {done.returncode}").splitlines()[-1])
    except DataError as error:
        _clear(new)
        raise DataError(f"docker.data_root: {old} was not copied to {new}: {error}") from None
    os.sync()


def complete(folder: str) -> bool:
    """Mark a copy as complete, once the engine's settings name it; return whether it was not marked before."""
    if COPYING not in _entries(folder):
        return False
    os.unlink(os.path.join(folder, COPYING))
    files.sync_folder(folder)
    return True


def incomplete(folder: str) -> bool:
    """Whether a copy into this folder has begun and not been completed."""
    return COPYING in _entries(folder)


def _entries(folder: str) -> set[str]:
    try:
        return set(os.listdir(folder)) - {"lost+found"}
    except FileNotFoundError:
        return set()


def _clear(folder: str) -> None:
    """Remove what an interrupted copy left, and nothing else."""
    if COPYING not in _entries(folder):
        return
    for name in _entries(folder) - {COPYING}:
        files.remove_tree(os.path.join(folder, name))
    os.unlink(os.path.join(folder, COPYING))


def megabytes(path: str) -> int:
    """Return how many MB a folder takes, without what is mounted below it."""
    try:
        # Its exit code is ignored: the engine still runs, and a file may disappear meanwhile.
        shown = _run(MEASURE_TIMEOUT, "du", "-smx", path).stdout
    except DataError as error:
        raise DataError(f"docker.data_root: how much {path} contains is unknown: {error}") from None
    return int(shown.split()[0]) if shown else 0


def _run(timeout: float, *command: str) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False)
    except subprocess.TimeoutExpired:
        raise DataError(f"`{command[0]}` did not end within {timeout} s; see `dmesg` for errors of the disk") from None


def _free(path: str) -> int:
    while not os.path.exists(path):
        path = os.path.dirname(path)
    return shutil.disk_usage(path).free >> 20
