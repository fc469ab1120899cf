"""Ask a manager of the swarm to do something that takes a while, through the master, and show how far it is."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Iterator
from typing import Any

from rpiomega.actions.remove import Master
from rpiomega.errors import NodeError, Stopped
from rpiomega.node.steps.maintenance import MaintenanceFollow
from rpiomega.remote import reach
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session

LONGEST = 6 * 3600  # seconds: services and tasks move one after the other, and there may be hundreds


class Managers:
    """The swarm's managers, over SSH to the master."""

    def __init__(self, session: Session) -> None:
        self.pool, self.site, self.say = session.pool, session.site, session.say
        self.master = Master(session.master().remote, self.site.master.name)

    def one(self, rather_not: str = "") -> str:
        """Return the name of a manager that answers, `rather_not` only if there is no other. Raise NodeError."""
        names = [node.name for node in self.site.managers]
        # `salt` waits for minions that are off. So the master's own minion is asked alone first: it answers at once.
        first = [name for name in names if name == self.master.name != rather_not]
        for asked in (first, names):
            answers = self.master.ask(asked, "swarm.is_manager") if asked else {}
            found = [name for name, answer in answers.items() if answer is True]
            if found:
                return min(found, key=lambda one: (one == rather_not, one))
        raise NodeError("no manager of the swarm answers", "rpiomega status says what is wrong with the swarm")

    def call(self, function: str, *words: str, node: str = "", wait: int = 300, **named: object) -> dict[str, Any]:
        """
        Call an execution function on a manager; return its answer.

        :param node: the node that is moved: its progress is shown, and another manager is asked if there is one
        :param wait: seconds it may take
        :raises NodeError: with what it said, or no manager answers
        """
        # Salt reads arguments as YAML, but not one with a #, which it would take as it is, with the quotes.
        values = {key: json.dumps(value).replace("#", "\\u0023") for key, value in named.items()}
        arguments = [*words, *(f"{key}={value}" for key, value in values.items())]
        manager = self.one(node)
        with self._followed(node) if node else contextlib.nullcontext():
            answer = self.master.do(manager, function, *arguments, timeout=wait)
        if not isinstance(answer, dict):
            raise NodeError(f"{manager} answered {function} with {answer!r}", "see the master's log")
        return answer

    @contextlib.contextmanager
    def _followed(self, node: str) -> Iterator[None]:
        """Show the progress that Consul records of a node's maintenance while the block runs."""
        remote = reach.board(self.pool, self.site, self.site.master)

        def event(found: dict[str, Any]) -> None:
            if found["event"] == "progress":
                self.say(f"{node}: {found['what']}")

        def follow() -> None:
            # `hang_up` ends it with an error. No error of the progress display may end the run.
            with contextlib.suppress(NodeError, Stopped):
                remote.connect(10)
                Node(remote, event).steps([MaintenanceFollow(node)], dry_run=True)

        thread = threading.Thread(target=follow, daemon=True)
        thread.start()
        try:
            yield
        finally:
            remote.hang_up()
            thread.join(5)
