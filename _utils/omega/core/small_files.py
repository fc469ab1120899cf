"""Reads configuration files by a glob pattern."""

from __future__ import annotations

import glob
import os
from collections.abc import Callable

MAX_SIZE = 256 * 1024  # bytes; a larger file is data
MAX_COUNT = 500


def read(pattern: str, may_read: Callable[[str], bool] = bool) -> dict[str, str]:
    """
    Return {path: text} of the first MAX_COUNT regular files that match a pattern, and have at most MAX_SIZE.

    :param may_read: takes a path without links
    :raises OSError: PermissionError also if `may_read` refuses a file
    """
    texts = {}
    for path in sorted(glob.glob(pattern))[:MAX_COUNT]:
        if not may_read(os.path.realpath(path)):
            raise PermissionError(0, "it leads out of its folder", path)
        if os.path.isfile(path) and os.path.getsize(path) <= MAX_SIZE:
            with open(path, encoding="utf-8", errors="replace") as file:
                texts[path] = file.read()
    return texts
