"""
What a `Cluster` needs of the program that runs a plan: a `Transport` to the nodes, and a `User`.

The workstation has SSH and a terminal (`rpiomega.apps.cluster`). The master has TLS and the result of a Salt
job (`omega.master.cluster`).
"""

from __future__ import annotations

import abc
import contextlib
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.agent import rpc
from omega.system.errors import Failure

if TYPE_CHECKING:
    from omega.apps.migrate.rsync import CopyPass
    from omega.plans.base import Plan


@dataclass(frozen=True)
class SaltCall:
    """
    A call of a Salt function that reads the pillar. Its arguments may be secret.

    :param read_only: the function changes nothing, so Ctrl-C does not wait for it
    :param on_commit: saves the record when a manager's transaction asks for that; see `omega.stacks.deployed`
    """

    function: str
    arguments: Mapping[str, Any] = field(repr=False)
    read_only: bool = False
    on_commit: Callable[[], object] | None = None


class Transport(abc.ABC):
    """
    The connections to the nodes. All methods may raise Failure, and all answers are unvalidated.

    :cvar fails_fast: `send_all` notices within seconds that a node is off
    """

    fails_fast = True

    @abc.abstractmethod
    def send(self, node: str, request: rpc.Request, read_only: bool) -> Any:
        """Return the result of `rpc.execute` on a node."""

    def send_all(self, nodes: Collection[str], request: rpc.Request, skip_failed: bool) -> dict[str, Any]:
        """Return {node: result} of a request that changes nothing. `skip_failed`: leave out the nodes that fail."""
        answers = {}
        for node in nodes:
            try:
                answers[node] = self.send(node, request, read_only=True)
            except Failure:
                if not skip_failed:
                    raise
        return answers

    @abc.abstractmethod
    def call_salt(self, node: str, call: SaltCall) -> Any:
        """Return the result of a Salt function on a node."""

    @abc.abstractmethod
    def copy(self, source: str, target: str, copy_pass: CopyPass) -> int:
        """Connect rsync on two nodes for one pass, and return the bytes that the source has sent."""

    @abc.abstractmethod
    def lock(self, name: str, timeout: float) -> AbstractContextManager[object]:
        """Hold a lock of `omega.apps.records.in_progress`. Raise Refused (``locked``) after `timeout` seconds."""

    def require_locks(self) -> None:  # noqa: B027 - only a lock that is held over the network can be lost
        """Raise Refused (``lock_lost``) if a `lock` has ended before its block."""

    def resume_after(self, error: BaseException) -> bool:
        """Return whether an exception is the user's interrupt. If so, the connections can be used again."""
        return False


class User(abc.ABC):
    """Whoever has started the command."""

    @abc.abstractmethod
    def say(self, *lines: str) -> None:
        """Report progress or a result."""

    def say_once(self, line: str) -> None:
        """Give advice that a command for several apps should not repeat."""
        self.say(line)

    def warn(self, *lines: str) -> None:
        """Report a problem that does not stop the command."""
        self.say(*lines)

    @abc.abstractmethod
    def show_logs(self, lines: list[str]) -> None:
        """Make the last log lines of a failed version available. They may contain secrets."""

    def show_plan(self, plan: Plan) -> None:
        """Show what a plan would do."""
        self.say(*[f"would {phrase}" for phrase in plan.phrases()])

    @abc.abstractmethod
    def confirm(self, plan: Plan) -> bool:
        """Return whether to run a plan: True with --yes or force=True. Raise Failure if nobody can be asked."""

    def ask(self, question: str, default: bool) -> bool:
        """Return the answer to a yes-or-no question; `default` unless a person answers. --yes is no answer."""
        return default

    def on_interrupt(self, hint: str) -> AbstractContextManager[None]:
        """Show a hint if the user interrupts the block."""
        return contextlib.nullcontext()
