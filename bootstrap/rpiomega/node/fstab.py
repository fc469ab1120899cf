"""Parses fstab(5) as getmntent(3) and systemd-fstab-generator(8) do; edits preserve all other bytes."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass

from omega.core.mounts import plain

OFF = "# off (rpiomega): "


@dataclass(frozen=True)
class Entry:
    """One line: `device` (a path, LABEL=, UUID=, ...), `folder`, `kind` of file system."""

    device: str
    folder: str
    kind: str


def parse(line: str) -> Entry | None:
    """Return a line's entry; None for a comment, an empty line, or one with less than three fields."""
    words = [plain(word) for word in line.split()]
    if len(words) < 3 or words[0].startswith("#"):
        return None
    return Entry(words[0], words[1], words[2])


def without(text: str, unwanted: Callable[[Entry], bool]) -> str:
    """Return fstab's text with the lines of all `unwanted` entries as comments."""
    lines = []
    for line in re.split(r"(?<=\n)", text):
        entry = parse(line)
        lines.append(f"{OFF}{line}" if entry and unwanted(entry) else line)
    return "".join(lines)
