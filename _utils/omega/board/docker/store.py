"""Set containerd's root; see `omega.system.containerd`."""

from __future__ import annotations

import os
import re
import tempfile

from omega.board.docker.data import DataError
from omega.system import containerd, files

SUBDIRECTORY = "containerd-images"  # of the data root; dockerd itself uses the name `containerd` there


def with_root(text: str | None, folder: str) -> str:
    """
    Return the content of config.toml with `root` set to `folder`.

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
