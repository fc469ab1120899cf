"""The contract between a job and its steps."""

from __future__ import annotations

import difflib
import importlib
import re
from dataclasses import asdict, dataclass, field
from typing import Any, Generic, TypeVar, cast, get_args

from omega.agent.board import Board
from omega.system import schema
from omega.system.errors import Failure

Result = TypeVar("Result", covariant=True)
Self = TypeVar("Self", bound="Step[Any]")


@dataclass
class Diff:
    """What a step would change: `lines` is ready to print. False when there is nothing to do."""

    lines: list[str] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.lines)

    def add(self, line: str) -> None:
        """Add one change that is not a file's text, such as ``start salt-minion``."""
        self.lines.append(line)

    def add_text(self, path: str, old: str | None, new: str) -> None:
        """Add the unified diff of a file; `old` is None if the file does not exist."""
        before = [] if old is None else old.splitlines()
        name = "/dev/null" if old is None else path
        self.lines += difflib.unified_diff(before, new.splitlines(), name, path, lineterm="", n=2)
        if before == new.splitlines():
            self.lines.append(f"end {path} with a newline")

    def __iadd__(self, other: Diff) -> Diff:
        self.lines += other.lines
        return self


class Step(Generic[Result]):
    """Work on a board: a dataclass in `omega` whose fields are its arguments.

    The workstation creates the step and sends it with `Node.step`. The board calls `check`, then `apply` and `verify`
    if something differs, then `result`. Fields and `Result` are types that `omega.system.schema` can validate. Work
    that has nothing to check is a function: see `omega.agent.call`.
    """

    step_name: str  # in the progress table and the log
    locks: bool = True  # whether its job takes the board's lock, which keeps two bootstraps apart
    wait_timeout: float = 0.0  # seconds that it may wait, in addition to the timeout of its job

    board: Board
    notes: list[str]  # sentences for the user
    reboot: str  # why the board needs a reboot, such as "to enable ...", or ""

    def on(self: Self, board: Board) -> Self:
        """Bind the step to the board that it runs on; return the step."""
        self.board = board
        self.notes = []
        self.reboot = ""
        return self

    def check(self) -> Diff:
        """Return the changes that `apply` would make. Never write anything."""
        return Diff()

    def apply(self) -> None:
        """Make the changes; raise Failure with cause and hint."""
        raise NotImplementedError

    def verify(self) -> None:
        """Check what is effective, not what was written; raise Failure if it is not as it should be."""
        left = self.check()
        if left:
            raise Failure(f"still differs after the change: {left.lines[0]}", "see this node's log")

    def result(self) -> Result:
        """Return the step's answer to the workstation, also in a dry run. Never write anything."""
        return cast(Result, None)

    def result_type(self) -> Any:
        """Return the `Result` of this step's base class ``Step[Result]``."""
        return get_args(cast(Any, self).__orig_bases__[0])[0]

    def to_json(self) -> dict[str, Any]:
        """Return the step as a job lists it: ``{"step": "omega.MODULE.CLASS", "args": {...}}``."""
        return {"step": f"{type(self).__module__}.{type(self).__name__}", "args": asdict(cast(Any, self))}

    @staticmethod
    def from_json(item: dict[str, Any]) -> Step[Any]:
        """Return the step of `to_json`, and import only its module. Raise ValueError if it is not valid."""
        name = str(item.get("step"))
        match = re.fullmatch(r"(omega(?:\.[a-z]\w*)+)\.(\w+)", name)
        try:
            kind = getattr(importlib.import_module(match[1]), match[2], None) if match else None
            if not (isinstance(kind, type) and issubclass(kind, Step)):
                raise ValueError(f"there is no step {name}")
            return cast("Step[Any]", schema.decode(kind, item.get("args", {}), name))
        except (ImportError, Failure) as error:
            raise ValueError(f"step {name}: {error}") from None
