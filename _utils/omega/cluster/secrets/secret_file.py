"""The content of a secret's file, which the pillar and the checks before an apply must agree on."""

from __future__ import annotations

from pathlib import Path


def read(path: Path) -> str:
    """Return a secret without white space and an editor's byte-order mark; "" if it is not UTF-8. Raise OSError."""
    try:
        return path.read_bytes().decode("utf-8-sig").strip()
    except UnicodeDecodeError:
        return ""
