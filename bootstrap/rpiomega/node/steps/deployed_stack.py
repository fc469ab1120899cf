"""The master's record of a stack that `rpiomega deploy` owns."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Optional

from omega.apps import record_store
from omega.core import layout
from rpiomega.node.step import Diff, Step


@dataclass
class SaveStack(Step[None]):
    """Writes or deletes a stack's record.

    :param record: `omega.apps.record_store.DeploymentRecord` as text; None deletes the record
    :param version: the ID of an app's version, under which the record is also kept for restores
    """

    step_name = "stack"
    locks = False  # a manager holds the stack's lock in Consul

    name: str
    record: Optional[str] = field(repr=False)
    version: str = ""

    def check(self) -> Diff:
        path = record_store.path(layout.SECRETS, self.name)
        return Diff([] if self.board.read(path) == self.record else [f"update {path}"])

    def apply(self) -> None:
        secrets = self.board.path(layout.SECRETS)
        if self.record and self.version:
            record_store.add_to_history(secrets, self.name, self.version, self.record)
        record_store.write(secrets, self.name, self.record)
