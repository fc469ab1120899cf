"""How a job runs a listed function (`omega.agent.rpc`), alone, between steps, or for a `SaltJob`."""

from __future__ import annotations

import inspect
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar, cast, overload

from omega.agent import rpc
from omega.agent.board import Board
from omega.agent.job import BUG_HINT
from omega.agent.step import Result, Step
from omega.system import errors, job

if TYPE_CHECKING:
    from typing import Concatenate, ParamSpec

    P = ParamSpec("P")
    Value = TypeVar("Value")


@dataclass
class Call(Step[Result]):
    """Runs a function, also in a dry run. A first parameter named ``board`` receives the job's `Board`.

    `Step` describes `locks` and `wait_timeout`. Raises Failure if the function is not listed.
    """

    request: rpc.Request
    locks: bool = True
    wait_timeout: float = 0.0

    def __post_init__(self) -> None:
        # Imported now: the agent keeps the module for later jobs, and `rpiomega reset` deletes the agent's files.
        self.function = rpc.find(self.request.function)
        self.step_name = self.function.__name__

    @overload
    @staticmethod
    def of(function: Callable[Concatenate[Board, P], Value], /, *args: P.args, **kwargs: P.kwargs) -> Call[Value]: ...

    @overload
    @staticmethod
    def of(function: Callable[P, Value], /, *args: P.args, **kwargs: P.kwargs) -> Call[Value]: ...

    @staticmethod
    def of(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Call[Any]:
        """Return the call of a function with these arguments, which do not include the board."""
        if not _takes_board(function):
            return Call(rpc.Request.of(function, *args, **kwargs))
        request = rpc.Request.of(function, None, *args, **kwargs)
        del request.arguments["board"]
        return Call(request)

    def on(self, board: Board) -> Call[Result]:
        rpc.decode_arguments(self.request)  # an invalid job is rejected before its first step
        return super().on(board)

    def result(self) -> Result:
        """Return the function's result as a JSON value, which the workstation decodes."""
        supplied = {"board": self.board} if _takes_board(self.function) else {}
        return cast(Result, rpc.execute(self.request, self.board.caller, **supplied))

    def result_type(self) -> Any:
        return rpc.result_type(self.function)


def _takes_board(function: Callable[..., Any]) -> bool:
    return "board" in inspect.signature(function).parameters


def main(request: dict[str, Any]) -> int:
    """Run the `rpc.Request` of a `SaltJob`, and append its `result` or `failed` event to the job's event file."""
    caller = job.Caller()
    caller.report({"event": "serving"})
    try:
        caller.report({"event": "result", "value": rpc.execute(rpc.Request(**request), caller)})
    except errors.Failure as error:
        message = errors.line(error.message, subject=error.subject)
        caller.report({"event": "failed", "kind": error.kind, "message": message, "hint": error.hint})
    except Exception as error:  # noqa: BLE001 - a defect must reach the log with its place
        caller.report({"event": "log", "text": traceback.format_exc()})
        message = f"{type(error).__name__}: {error}"
        caller.report({"event": "failed", "kind": "crashed", "message": message, "hint": BUG_HINT})
    return 0
