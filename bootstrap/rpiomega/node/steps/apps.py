"""The steps through which the workstation runs the functions of `omega.apps` on a node."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Optional

from omega.apps.node import control, inspection, replicas
from omega.apps.node.sealed import copies
from omega.apps.state import AppState
from omega.core import rpc
from omega.core.errors import Cancelled
from omega.core.schema import Name
from rpiomega.node.board import Board
from rpiomega.node.step import Action, Step


@dataclass
class QueryApps(Step[Any]):
    """Runs a request that changes nothing. Validate its result with `omega.plans.cluster.decode_answer`."""

    step_name = "query_apps"

    request: rpc.Request

    def result(self) -> Any:
        return rpc.execute(self.request, _workstation(self.board))


@dataclass
class ChangeApps(Action[Any]):
    """Like `QueryApps`, for any request."""

    step_name = "change_apps"

    request: rpc.Request

    def run(self) -> Any:
        return rpc.execute(self.request, _workstation(self.board))


def _workstation(board: Board) -> rpc.Caller:
    def report(text: str) -> None:
        board.tell("waiting", text=text)

    def sleep(seconds: float) -> None:
        if board.cancelled.wait(seconds):
            raise Cancelled

    return rpc.Caller(report, sleep, show_log=report)


@dataclass
class ReadApps(Step[dict[Name, AppState]]):
    """Returns the state of each app on this node, and of the apps in `new`, whose first deployment is running."""

    step_name = "read_apps"

    new: list[str] = field(default_factory=list)

    def result(self) -> dict[str, AppState]:
        return inspection.states() | {name: control.read_new_state(name) for name in self.new}


@dataclass
class ReadCopies(Step[list[copies.CopyState]]):
    """Returns the sealed copies that `rpiomega try` has started on this node."""

    step_name = "read_copies"

    def result(self) -> list[copies.CopyState]:
        return copies.states()


@dataclass
class ReadPool(Step[Optional[replicas.PoolState]]):
    """Returns this node's status of replication; None if it has no pool."""

    step_name = "read_pool"

    def result(self) -> replicas.PoolState | None:
        return replicas.read_status()
