"""Reads configuration files by a glob pattern."""

from __future__ import annotations

import glob
import os
from typing import Optional

from omega.system.service_data import within

MAX_SIZE = 2_000_000  # bytes, of all files that match


def read(pattern: str, folder: str = "/") -> Optional[dict[str, str]]:
    """Return {path: text} of the regular files that match; None if one is unreadable, too large, or not in `folder`."""
    texts = {}
    size = 0
    try:
        for path in sorted(glob.glob(pattern)):
            status = os.stat(path)  # fails for a link that works only in a container
            if not os.path.isfile(path):
                continue
            size += status.st_size
            if size > MAX_SIZE or not within(os.path.realpath(path), folder):
                return None
            with open(path, encoding="utf-8-sig", errors="replace") as file:
                texts[path] = file.read()
    except OSError:
        return None
    return texts
