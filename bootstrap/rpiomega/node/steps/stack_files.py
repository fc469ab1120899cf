"""The owner's Compose files, and the files that they reference, on the master's file server."""

from __future__ import annotations

import base64
from dataclasses import dataclass, field
from pathlib import Path

from omega.core import layout, served
from rpiomega.node import files
from rpiomega.node.step import Diff, Step
from rpiomega.node.steps.formula import MASTER_CACHE


@dataclass
class StackFiles(Step[list[str]]):
    """Writes files below layout.STACK_FILES, and keeps all others. Returns the paths that still differ, as in a dry
    run.

    :param contents: relative path -> content in base64
    """

    step_name = "files"

    contents: dict[str, str] = field(repr=False)

    def check(self) -> Diff:
        return Diff([f"write {layout.STACK_FILES}/{name}" for name in self.result()])

    def apply(self) -> None:
        for name in self.result():
            files.write(str(self._path(name)), base64.b64decode(self.contents[name]), 0o644)
        served.clear_cache(self.board.path(MASTER_CACHE))

    def result(self) -> list[str]:
        return [
            name
            for name, content in self.contents.items()
            if not self._path(name).is_file() or self._path(name).read_bytes() != base64.b64decode(content)
        ]

    def _path(self, name: str) -> Path:
        return Path(self.board.path(f"{layout.STACK_FILES}/{name}"))
