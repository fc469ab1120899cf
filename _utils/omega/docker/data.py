"""Docker's data root: check that its disk is mounted, and copy its content atomically."""

from __future__ import annotations

import os
import shutil

from omega.core import files, layout, process
from omega.core.errors import Failure

# {kind of content: directories below the data root that are empty in an unused engine}
_CONTENT_DIRECTORIES = {
    "containers": ("containers",),
    "volumes": ("volumes",),
    "images": ("image/overlay2/imagedb/content/sha256", "image/vfs/imagedb/content/sha256"),
    "a swarm": ("swarm",),
}
# Marks a data root whose copy is incomplete.
COPYING = ".rpiomega-copying"
COPY_TIMEOUT = 6 * 3600  # seconds; 100 GB at 5 MB/s
MEASURE_TIMEOUT = 900
_DISK_HINT = "check `dmesg` for disk errors"
_ALWAYS_PRESENT = {"metadata.db", "backingFsBlockDev"}


class DataError(Failure):
    """The data root cannot be used or moved."""


def mount_of(path: str) -> str:
    """Return the mount point of the file system that contains `path`, which need not exist."""
    path = os.path.realpath(path)
    while not os.path.ismount(path):
        path = os.path.dirname(path)
    return path


def mount_dropin(path: str) -> str | None:
    """
    Return a systemd drop-in that keeps a unit from starting without the disk of `path`; None for the default root.

    AssertPathIsMountPoint covers a disk that was mounted by hand: after a reboot RequiresMountsFor finds no unit for
    it.
    """
    if path == layout.DEFAULT_DOCKER_ROOT:
        return None
    return (
        "# Written by rpiomega from docker.data_root of the site file.\n"
        f"[Unit]\nRequiresMountsFor={path}\nAssertPathIsMountPoint={mount_of(path)}\n"
    )


def check_mounted(path: str) -> None:
    """
    Check that `path` is the default data root, or is on a separate disk.

    :raises DataError: `path` is on the root file system, where Docker would fill the SD card
    """
    if path != layout.DEFAULT_DOCKER_ROOT and mount_of(path) == "/":
        raise DataError(
            f"docker.data_root {path}: no disk is mounted there, and Docker would fill the card. "
            "Mount it (`lsblk -f`, /etc/fstab), then apply again"
        )


def contents(path: str) -> list[str]:
    """Return the kinds of content in a data root, such as ["images", "volumes"]; [] if it is unused."""
    return [
        kind
        for kind, folders in _CONTENT_DIRECTORIES.items()
        if any(_has_content(os.path.join(path, name)) for name in folders)
    ]


def _has_content(folder: str) -> bool:
    try:
        return bool(set(os.listdir(folder)) - _ALWAYS_PRESENT)
    except (FileNotFoundError, NotADirectoryError):
        return False


def needs_copy(old: str, new: str, move: bool) -> bool:
    """
    Return whether the data root `old` must be copied to `new`.

    :param move: whether the site file allows the copy
    :raises DataError: the copy is needed but not allowed, both roots contain data, or `new` lacks space
    """
    check_mounted(new)
    source_content = contents(old)
    # Both may be the same directory, for example if /var/lib/docker is a symlink to the disk.
    if not source_content or os.path.realpath(old) == os.path.realpath(new):
        return False
    if os.path.realpath(new).startswith(f"{os.path.realpath(old)}/"):
        raise DataError(f"docker.data_root: {new} is inside the current data root {old}; choose another directory")
    interrupted = COPYING in entries(new)
    target_content = [] if interrupted else contents(new)
    if target_content:
        cause = f"docker.data_root: both {old} and {new} contain data ({', '.join(target_content)})"
        raise DataError(f"{cause}: rename the directory that you do not need")
    if not move:
        raise DataError(
            f"docker.data_root: {old} contains {', '.join(source_content)}. Set `docker.move_data: true`, or run "
            "on this node: "
            f"`systemctl stop docker.socket docker && mkdir -p {new} && cp -a {old}/. {new}/ && mv {old} {old}.old`; "
            "then apply again"
        )
    if entries(new) and not interrupted:
        raise DataError(f"docker.data_root: {new} is not empty; choose a new or empty directory")
    check_space(old, new)
    return True


def check_space(old: str, new: str, extra_mb: int = 0) -> None:
    """
    Check that the content of `old` fits on the disk of `new`.

    :param extra_mb: additional space that is needed on that disk
    :raises DataError: there is not enough space
    """
    # `copy` first removes what an interrupted copy has left.
    need, free = megabytes(old) + extra_mb, _free_mb(new) + (megabytes(new) if COPYING in entries(new) else 0)
    if need > free:
        raise DataError(f"docker.data_root: {old} needs {need} MB and {mount_of(new)} has {free} MB free")


def copy(old: str, new: str) -> None:
    """
    Copy a data directory while the engine is stopped. The source is kept.

    The copy is marked as incomplete until `complete` is called, so after a power failure the next run starts over.

    :raises DataError: the copy failed or exceeded COPY_TIMEOUT; `new` has been emptied
    """
    _clear_incomplete(new)
    os.makedirs(new, mode=0o710, exist_ok=True)
    with open(os.path.join(new, COPYING), "w", encoding="utf-8"):
        pass
    result = process.run(["cp", "-a", f"{old}/.", new], COPY_TIMEOUT)
    if result.returncode:
        _clear_incomplete(new)
        raise DataError(f"docker.data_root: {old} was not copied to {new}: {result.error}", _DISK_HINT)
    os.sync()


def complete(folder: str) -> bool:
    """Mark a copy as complete once daemon.json refers to it. Return whether it was marked as incomplete."""
    if COPYING not in entries(folder):
        return False
    os.unlink(os.path.join(folder, COPYING))
    files.sync_folder(folder)
    return True


def incomplete(folder: str) -> bool:
    """Return whether `folder` contains an incomplete copy."""
    return COPYING in entries(folder)


def entries(folder: str) -> set[str]:
    """Return the names in a directory, except lost+found; an empty set if it does not exist."""
    try:
        return set(os.listdir(folder)) - {"lost+found"}
    except FileNotFoundError:
        return set()


def _clear_incomplete(folder: str) -> None:
    """Empty `folder` if it contains an incomplete copy."""
    if COPYING not in entries(folder):
        return
    for name in entries(folder) - {COPYING}:
        files.remove_tree(os.path.join(folder, name))
    os.unlink(os.path.join(folder, COPYING))


def megabytes(path: str) -> int:
    """Return the disk usage of a directory in MB, excluding mounts below it."""
    result = process.run(["du", "-smx", path], MEASURE_TIMEOUT)
    # Other failures are ignored: the engine is still running, so files may vanish.
    if result.aborted:
        raise DataError(f"docker.data_root: cannot determine the size of {path}: {result.error}", _DISK_HINT)
    return int(result.stdout.split()[0]) if result.stdout else 0


def _free_mb(path: str) -> int:
    while not os.path.exists(path):
        path = os.path.dirname(path)
    return shutil.disk_usage(path).free >> 20
