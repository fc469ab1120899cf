"""The data root of Docker and containerd: it must be on a mounted disk, and changing it must leave no data behind."""

from __future__ import annotations

import os
import re
import tempfile

from omega.system import containerd, files
from omega.system.errors import Failure

# Directories that stay empty until the engine has containers, volumes, a swarm or images.
DOCKER_CONTENT = (
    "containers",
    "volumes",
    "swarm",
    "image/overlay2/imagedb/content/sha256",
    "image/vfs/imagedb/content/sha256",
)
CONTAINERD_CONTENT = ("io.containerd.content.v1.content/blobs/sha256",)
# The engine creates these files in `volumes` at its first start, which the installation of its package triggers.
_CREATED_AT_STARTUP = {"metadata.db", "backingFsBlockDev"}
CONTAINERD_FOLDER = "containerd-images"  # in the data root; dockerd itself uses the name `containerd` there


class DataError(Failure):
    """The data root cannot be used."""


def mount_of(path: str) -> str:
    """Return the mount point of the file system that contains `path`, which need not exist."""
    path = os.path.realpath(path)
    while not os.path.ismount(path):
        path = os.path.dirname(path)
    return path


def mount_dropin(path: str) -> str:
    """
    Return a systemd drop-in that keeps a unit from starting without the disk of `path`.

    AssertPathIsMountPoint covers a disk that was mounted by hand: after a reboot RequiresMountsFor finds no unit for
    it.

    :raises DataError: `path` is on the root file system, where Docker would fill the SD card
    """
    mount = mount_of(path)
    if mount == "/":
        raise DataError(
            f"docker.data_root {path}: no disk is mounted there, and Docker would fill the card",
            "mount it (`lsblk -f`, /etc/fstab), then apply again",
        )
    return (
        "# Written by rpiomega from docker.data_root of the site file.\n"
        f"[Unit]\nRequiresMountsFor={path}\nAssertPathIsMountPoint={mount}\n"
    )


def has_data(root: str) -> bool:
    """Return whether a root directory of Docker or containerd has containers, volumes, a swarm or images."""
    folders = (os.path.join(root, name) for name in (*DOCKER_CONTENT, *CONTAINERD_CONTENT))
    return any(os.path.isdir(folder) and set(os.listdir(folder)) - _CREATED_AT_STARTUP for folder in folders)


def check_nothing_left_behind(roots: dict[str, str]) -> None:
    """
    Check that no directory that goes out of use has data.

    The owner renames the old directory after copying it. That tells a complete copy from an interrupted one.

    :param roots: ``{current root: desired root}``, in the order in which they must be copied
    :raises DataError: a current root has data; the hint has the commands that move it
    """
    # Both may be the same directory, for example if /var/lib/docker is a symlink to the disk.
    moves = {old: new for old, new in roots.items() if os.path.realpath(old) != os.path.realpath(new) and has_data(old)}
    if not moves:
        return
    commands = ["systemctl stop docker.socket docker containerd"]
    for old, new in moves.items():
        if os.path.realpath(new).startswith(f"{os.path.realpath(old)}/"):
            raise DataError(f"docker.data_root: {new} is inside the current root {old}", "choose another directory")
        if has_data(new):
            hint = "stop Docker and rename the directory that is outdated or incomplete, then apply again"
            raise DataError(f"docker.data_root: both {old} and {new} contain data", hint)
        commands += [f"rsync -aHAXS --numeric-ids --mkpath {old}/ {new}/", f"mv -T {old} {old}.old"]
    raise DataError(
        f"docker.data_root: this node already has data in {' and '.join(moves)}, so nothing was changed",
        f"to move the data, run as root on this node: `{' && '.join(commands)}`, then apply again",
    )


def containerd_config(text: str | None, folder: str) -> str:
    """
    Return the content of containerd's config.toml with `root` set to `folder`.

    :param text: the present content, or None if there is no file
    :raises DataError: containerd rejects the file, or an imported file overrides the root
    """
    lines = (text or "version = 2\n").splitlines(keepends=True)
    end = 0
    while end < len(lines) and not re.match(r"\s*\[", lines[end]):
        end += 1
    kept = [line for line in lines[:end] if not re.match(r"""\s*["']?root["']?\s*=""", line)]
    new_config = f'root = "{folder}"\n' + "".join(kept + lines[end:])
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        trial = os.path.join(scratch, "config.toml")
        files.write(trial, new_config)
        if (current := containerd.root(trial)) != folder:
            raise DataError(
                f"docker.data_root: with root = {folder} in {containerd.CONFIG} containerd uses {current}",
                "an imported file may override it: see `containerd config dump`",
            )
    return new_config
