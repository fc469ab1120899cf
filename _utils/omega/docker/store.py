"""Containerd's own folder, where engines since Docker 29 keep images: find it, and move it with the data root.

`data-root` alone does not move it (docs.docker.com/engine/storage/containerd). Which store an engine uses does not
follow from its release, because an upgraded engine keeps the former one; its /info names the store.
"""

from __future__ import annotations

import functools
import os
import re
import subprocess
import tempfile
from typing import Any

from omega.core import files
from omega.docker import data

CONFIG = "/etc/containerd/config.toml"
DEFAULT = "/var/lib/containerd"
BELOW = "containerd-images"  # folder below a data root; dockerd itself uses `containerd` there
_BLOBS = "io.containerd.content.v1.content/blobs/sha256"
TIMEOUT = 30


def used(info: dict[str, Any]) -> bool:
    """Whether an engine keeps its images in containerd.

    :param info: decoded /info; the key is moby's (daemon/containerd/service.go, DriverStatus)
    """
    return ["driver-type", "io.containerd.snapshotter.v1"] in [list(pair) for pair in info.get("DriverStatus") or []]


def root(config: str | None = None) -> str:
    """Return the folder that containerd uses with this configuration, as `containerd config dump` shows it.

    :param config: path of config.toml
    """
    config = config or CONFIG
    try:
        return _dumped(config, os.stat(config).st_mtime_ns)
    except FileNotFoundError:
        return _dumped("", 0)


@functools.lru_cache(maxsize=4)
def _dumped(config: str, _changed: int) -> str:
    try:
        command = ["containerd", *(["--config", config] if config else []), "config", "dump"]
        shown = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False).stdout
    except (OSError, subprocess.TimeoutExpired):
        shown = ""
    found = re.search(r"""^root = (["'])(.+)\1$""", shown.partition("\n[")[0], re.MULTILINE)
    return found[2] if found else DEFAULT


def holds_images(folder: str) -> bool:
    """Return whether a folder of containerd's contains images."""
    return bool(data._entries(os.path.join(folder, _BLOBS)))


def image_root(info: dict[str, Any]) -> str:
    """Return the folder with an engine's images if its data root does not contain them, else an empty text."""
    return root() if used(info) else ""


def with_root(text: str | None, folder: str, path: str | None = None) -> str:
    """Return config.toml with another root; everything else in it stays as it is.

    :param text: the file's text, or None
    :param folder: the root
    :param path: the file's path, for the message
    :raises omega.docker.data.DataError: containerd refuses the file, or an imported file names another root
    """
    lines, end = (text or "version = 2\n").splitlines(keepends=True), 0
    while end < len(lines) and not re.match(r"\s*\[", lines[end]):
        end += 1
    own = [line for line in lines[:end] if not re.match(r"""\s*["']?root["']?\s*=""", line)]
    made = f'root = "{folder}"\n' + "".join(own + lines[end:])
    with tempfile.TemporaryDirectory(prefix="rpiomega-") as scratch:
        trial = os.path.join(scratch, "config.toml")
        files.write(trial, made)
        if (now := root(trial)) != folder:
            raise data.DataError(
                f"docker.data_root: with root = {folder} in {path or CONFIG} containerd uses {now}: one of the files "
                "that it imports names another; see `containerd config dump`, and correct that file"
            )
    return made


class Move:
    """The move of an engine's images from one folder of containerd's to another."""

    def __init__(self, old: str, new: str, along: bool) -> None:
        """
        :param along: True: they are below the data root, and are copied with it
        """
        self.old, self.new, self.along = old, new, along
        self.text = files.read(CONFIG)
        self.made = with_root(self.text, new)

    def plan(self, allowed: bool, besides: int = 0) -> None:
        """Check that the move is allowed and that the images fit.

        :param allowed: whether data may be copied
        :param besides: MB that the data root takes on the same disk
        :raises omega.docker.data.DataError: it is not allowed, or does not fit
        """
        if self.along:
            return
        if not allowed:
            raise data.DataError(
                f"docker.data_root: this engine keeps its images in containerd, below {self.old}, which data_root has "
                "to move as well. Write `move_data: true` beside it, then apply again"
            )
        data.fits(self.old, self.new, besides)

    def copy(self) -> None:
        """Copy the images; the old ones stay.

        :raises omega.docker.data.DataError: they could not be copied
        """
        if not self.along:
            data.copy(self.old, self.new)

    def place(self) -> None:
        """Write the new folder into containerd's configuration, for its next start."""
        files.write(CONFIG, self.made, files.mode_of(CONFIG) or 0o644)

    def back(self) -> None:
        """Put containerd's former configuration back."""
        if self.text is None:
            files.remove(CONFIG)
        else:
            files.write(CONFIG, self.text, files.mode_of(CONFIG) or 0o644)


def move(old_root: str, new_root: str, site: bool, info: dict[str, Any] | None) -> Move | None:
    """Return the Move that a new data root requires, or None if the images are where they should be.

    :param old_root: the data root until now
    :param new_root: the data root from now on
    :param site: whether the site file names the data root
    :param info: decoded /info of the engine as it runs; None: none answers
    """
    if not site and old_root == new_root:
        return None
    now = root()
    below = os.path.join(old_root, BELOW)
    if now == below and old_root != new_root:
        return Move(now, os.path.join(new_root, BELOW), along=True)
    if not site or now == os.path.join(new_root, BELOW) or not holds_images(now):
        return None
    # If the engine does not answer: images below its data root show that it does not keep them in containerd.
    in_use = used(info) if info is not None else "images" not in data.holds(old_root)
    return Move(now, os.path.join(new_root, BELOW), along=False) if in_use else None
