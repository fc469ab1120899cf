"""
Locate containerd's root, where Docker 29 and later keep images, and move it with the data root.

`data-root` does not move it (docs.docker.com/engine/storage/containerd). The image store cannot be derived from the
engine's version, because an upgraded engine keeps its old store; /info reports it.
"""

from __future__ import annotations

import functools
import os
import re
import tempfile
from typing import Any

from omega.core import files, layout, process
from omega.docker import data

CONFIG = "/etc/containerd/config.toml"
SUBDIRECTORY = "containerd-images"  # of the data root; dockerd itself uses the name `containerd` there
_BLOBS = "io.containerd.content.v1.content/blobs/sha256"
TIMEOUT = 30


def used(info: dict[str, Any]) -> bool:
    """
    Return whether the engine uses the containerd image store.

    :param info: the engine's /info (moby daemon/containerd/service.go, DriverStatus)
    """
    return ["driver-type", "io.containerd.snapshotter.v1"] in [list(pair) for pair in info.get("DriverStatus") or []]


def root(config: str | None = None) -> str:
    """
    Return containerd's root directory, as reported by `containerd config dump`.

    :param config: path of config.toml
    """
    config = config or CONFIG
    try:
        return _configured_root(config, os.stat(config).st_mtime_ns)
    except FileNotFoundError:
        return _configured_root("", 0)


@functools.lru_cache(maxsize=4)
def _configured_root(config: str, _mtime: int) -> str:
    command = ["containerd", *(["--config", config] if config else []), "config", "dump"]
    output = process.run(command, TIMEOUT).stdout
    match = re.search(r"""^root = (["'])(.+)\1$""", output.partition("\n[")[0], re.MULTILINE)
    return match[2] if match else layout.DEFAULT_CONTAINERD_ROOT


def holds_images(folder: str) -> bool:
    """Return whether a containerd root contains images."""
    return bool(data.entries(os.path.join(folder, _BLOBS)))


def image_root(info: dict[str, Any]) -> str:
    """Return containerd's root if the engine keeps its images there, otherwise ""."""
    return root() if used(info) else ""


def with_root(text: str | None, folder: str) -> str:
    """
    Return the content of config.toml with `root` set to `folder`.

    :param text: the present content, or None if there is no file
    :raises omega.docker.data.DataError: containerd rejects the file, or an imported file overrides the root
    """
    lines, end = (text or "version = 2\n").splitlines(keepends=True), 0
    while end < len(lines) and not re.match(r"\s*\[", lines[end]):
        end += 1
    kept = [line for line in lines[:end] if not re.match(r"""\s*["']?root["']?\s*=""", line)]
    new_config = f'root = "{folder}"\n' + "".join(kept + lines[end:])
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        trial = os.path.join(scratch, "config.toml")
        files.write(trial, new_config)
        if (current := root(trial)) != folder:
            raise data.DataError(
                f"docker.data_root: with root = {folder} in {CONFIG} containerd uses {current}: an imported file "
                "overrides it; see `containerd config dump`, and correct that file"
            )
    return new_config


class ImageMove:
    """
    Moves the engine's images from one containerd root to another.

    :param with_data_root: the images are below the data root, and are copied as part of it
    """

    def __init__(self, old: str, new: str, with_data_root: bool) -> None:
        self.old, self.new, self.with_data_root = old, new, with_data_root
        self.text = files.read(CONFIG)
        self.new_config = with_root(self.text, new)

    def check(self, allowed: bool, extra_mb: int = 0) -> None:
        """
        Check that the move is allowed and that the images fit.

        :param allowed: whether the site file allows the copy
        :param extra_mb: space that the data root needs on the same disk
        :raises omega.docker.data.DataError: the copy is not allowed, or there is not enough space
        """
        if self.with_data_root:
            return
        if not allowed:
            raise data.DataError(
                f"docker.data_root: this engine keeps its images in containerd, below {self.old} and they must move "
                "too. Set `docker.move_data: true`, then apply again"
            )
        data.check_space(self.old, self.new, extra_mb)

    def copy(self) -> None:
        """
        Copy the images. The source is kept.

        :raises omega.docker.data.DataError: the copy failed
        """
        if not self.with_data_root:
            data.copy(self.old, self.new)

    def write_config(self) -> None:
        """Write the new root to containerd's configuration. It takes effect at the next start."""
        files.write(CONFIG, self.new_config, files.mode_of(CONFIG) or 0o644)

    def restore_config(self) -> None:
        """Restore containerd's previous configuration."""
        if self.text is None:
            files.remove(CONFIG)
        else:
            files.write(CONFIG, self.text, files.mode_of(CONFIG) or 0o644)


def plan_move(old_root: str, new_root: str, site: bool, info: dict[str, Any] | None) -> ImageMove | None:
    """
    Return the ImageMove that a data root requires, or None if the images are already in place.

    :param old_root: the current data root
    :param new_root: the desired data root
    :param site: whether the site file sets the data root
    :param info: the engine's /info; None if it is unreachable
    """
    if not site and old_root == new_root:
        return None
    current = root()
    below = os.path.join(old_root, SUBDIRECTORY)
    if current == below and old_root != new_root:
        return ImageMove(current, os.path.join(new_root, SUBDIRECTORY), with_data_root=True)
    if not site or current == os.path.join(new_root, SUBDIRECTORY) or not holds_images(current):
        return None
    # Without /info: images below the data root mean that the containerd image store is not in use.
    in_use = used(info) if info is not None else "images" not in data.contents(old_root)
    return ImageMove(current, os.path.join(new_root, SUBDIRECTORY), with_data_root=False) if in_use else None
