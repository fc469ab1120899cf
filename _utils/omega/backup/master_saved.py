"""Records on the master that its archive was saved, so that `rpiomega status` can report a stale archive."""

from __future__ import annotations

import json
from dataclasses import dataclass

from omega.agent.step import Diff, Step
from omega.backup import saved
from omega.system import files


@dataclass
class MasterSaved(Step[str]):
    """Records that the archive was saved; returns the current digest of the master's secrets.

    :param at: when the archive was saved, in seconds since 1970
    :param digest: of the secrets before they were read; empty: record nothing
    """

    step_name = "master_saved"

    at: int = 0
    digest: str = ""

    def check(self) -> Diff:
        diff = Diff()
        if self.digest and self.board.read(saved.MARK) != self._text():
            diff.add(f"write {saved.MARK}")
        return diff

    def apply(self) -> None:
        files.rewrite(self.board.path(saved.MARK), self._text(), 0o644)

    def result(self) -> str:
        return saved.digest(self.board)

    def _text(self) -> str:
        return json.dumps({"at": self.at, "digest": self.digest}) + "\n"
