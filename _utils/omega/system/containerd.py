"""
Find containerd's root, where a new installation of Docker 29 or later keeps its images.

`data-root` does not affect that directory (docs.docker.com/engine/storage/containerd).
"""

from __future__ import annotations

import functools
import os
import re
from typing import Any

from omega.system import layout, process

CONFIG = "/etc/containerd/config.toml"
TIMEOUT = 30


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
    options = ["--config", config] if config else []
    command = ["containerd", *options, "config", "dump"]
    output = process.run(command, TIMEOUT).stdout
    match = re.search(r"""^root = (["'])(.+)\1$""", output.partition("\n[")[0], re.MULTILINE)
    return match[2] if match else layout.DEFAULT_CONTAINERD_ROOT


def image_root(info: dict[str, Any]) -> str:
    """
    Return containerd's root if the engine keeps its images there, otherwise "".

    The engine's version does not tell, because an upgraded engine keeps its old image store.

    :param info: the engine's /info (moby daemon/containerd/service.go, DriverStatus)
    """
    status = [list(pair) for pair in info.get("DriverStatus") or []]
    return root() if ["driver-type", "io.containerd.snapshotter.v1"] in status else ""
