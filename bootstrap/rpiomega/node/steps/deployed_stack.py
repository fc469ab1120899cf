"""The master's record of a stack that `rpiomega deploy` owns."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Optional

from omega.core import layout, stack_record
from rpiomega.node.step import Diff, Step


@dataclass
class SaveStack(Step[None]):
    """Writes or deletes a stack's record.

    :param record: `omega.core.stack_record.StackRecord` as text; None deletes the record
    """

    step_name = "stack"
    locks = False  # a manager holds the stack's lock in Consul

    name: str
    record: Optional[str] = field(repr=False)

    def check(self) -> Diff:
        path = stack_record.path(layout.SECRETS, self.name)
        return Diff([] if self.board.read(path) == self.record else [f"update {path}"])

    def apply(self) -> None:
        stack_record.write(self.board.path(layout.SECRETS), self.name, self.record)
