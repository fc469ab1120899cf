"""A plan: a list of operations that can be printed, run, and rolled back."""

from __future__ import annotations

import abc
from dataclasses import dataclass, field
from typing import ClassVar

from omega.plans.cluster import Cluster
from omega.system.errors import Failure, Refused


class Operation(abc.ABC):
    """
    One change to the cluster.

    :cvar keeps_app_down: an app is stopped meanwhile, and nothing would start it. So Ctrl-C rolls the plan back
    """

    keeps_app_down: ClassVar[bool] = False

    @abc.abstractmethod
    def describe(self) -> list[str]:
        """Return what `run` does, as phrases that follow the word "would"."""

    @abc.abstractmethod
    def run(self, cluster: Cluster) -> None:
        """Make the change. Raise Failure."""

    def undo(self, cluster: Cluster) -> str:
        """Take the change back, also if `run` has failed halfway. Return a note for the user, or ""."""
        return ""


@dataclass
class Question(Operation):
    """
    A risk that the owner must accept, at a terminal or with the option in `hint`. --yes and force=True do not.

    It comes before all changes, and raises Refused with its `kind` unless the owner agrees.
    """

    kind: str
    statement: str
    hint: str

    def describe(self) -> list[str]:
        return [f"ask: {self.statement}"]

    def run(self, cluster: Cluster) -> None:
        if not cluster.ask(f"{self.statement}\nContinue?", default=False):
            raise Refused(self.kind, self.statement, self.hint)


@dataclass
class Plan:
    """
    All that a command will do.

    :param operations: if one fails, all are undone
    :param follow_up: these run afterwards, and their failure undoes nothing
    :param notes: the changes and warnings that the user sees first, in a real run too
    :param needs_confirmation: `Cluster.execute` runs it only with --yes or force=True, or after showing it and asking
    :param interrupt_hint: what the user should know after Ctrl-C
    """

    operations: list[Operation] = field(default_factory=list)
    follow_up: list[Operation] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    needs_confirmation: bool = True
    interrupt_hint: str = "Run the same command again."

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to do."""
        return not self.operations and not self.follow_up

    @property
    def questions(self) -> list[Question]:
        """What `run` will ask."""
        return [operation for operation in self.operations if isinstance(operation, Question)]

    def phrases(self) -> list[str]:
        """Return `Operation.describe` of all operations."""
        return [phrase for operation in self.operations + self.follow_up for phrase in operation.describe()]

    def run(self, cluster: Cluster) -> None:
        """Run the operations in order. If one fails, roll back, and raise its Failure with notes on the outcome."""
        started = []
        try:
            for operation in self.operations:
                started.append(operation)
                operation.run(cluster)
        except Failure as failure:
            _roll_back(cluster, started, failure)
            raise
        except BaseException as error:
            if started and started[-1].keeps_app_down and cluster.transport.resume_after(error):
                cluster.warn("interrupted: starting what was stopped; press Ctrl-C again to leave it stopped")
                _roll_back(cluster, started, error)
            raise
        for operation in self.follow_up:
            operation.run(cluster)


def _roll_back(cluster: Cluster, operations: list[Operation], failure: BaseException) -> None:
    """Undo operations, the last one first."""
    for operation in reversed(operations):
        try:
            note = operation.undo(cluster)
        except Failure as error:
            # Each undo relies on those before it: an app that may still run on one node must not start on another.
            failure.add_note(f"the rollback failed too: {error}")
            return
        if note:
            failure.add_note(note)
