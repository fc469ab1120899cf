"""What the board was before the bootstrap: written down once, so that `rpiomega reset` can give it back."""

from __future__ import annotations

from dataclasses import dataclass

from omega.core.undo import record
from rpiomega.node.errors import StepError
from rpiomega.node.step import Diff, Step


@dataclass
class Before(Step[None]):
    """Records the board's packages, files, units and users, for a later reset."""

    step_name = "before"

    def check(self) -> Diff:
        diff = Diff()
        try:
            missing = record.missing(self.board.root)
        except ValueError as error:
            raise StepError(str(error), f"remove {record.PATH} on the board: a reset then leaves packages") from None
        if missing:
            diff.add(f"write down what the board is now, for a reset, in {record.PATH}")
        return diff

    def apply(self) -> None:
        record.take(self.board.root)
