"""Validation errors of the site file."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Union

from omega.system import mask
from omega.system.errors import Failure, line

KeyPath = tuple[Union[str, int], ...]


@dataclass(frozen=True)
class Problem:
    """One validation error.

    :param key: path of the offending key, such as ``("nodes", "pi", "address")``; empty for the file as a whole
    :param kind: machine-readable category, such as ``unknown_key``
    :param line: line number, starting at 1
    """

    key: KeyPath
    kind: str
    message: str
    hint: str = ""
    line: int | None = None

    def format(self, path: Path) -> str:
        """Return the problem as ``file:line: key.path: message; hint``."""
        location = f"{path}:{self.line}" if self.line else f"{path}"
        dotted = ".".join(mask.key(part) for part in self.key)
        return line(self.message, self.hint, f"{location}: {dotted}" if dotted else location)


class SiteError(Failure):
    """The site file is missing or invalid. `problems` lists all errors in file order."""

    def __init__(self, path: Path, problems: list[Problem]):
        self.path = path
        self.problems = sorted(problems, key=lambda problem: problem.line or 0)
        super().__init__("\n".join(problem.format(path) for problem in self.problems))
