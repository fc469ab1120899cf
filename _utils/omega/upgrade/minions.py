"""
Calls of other nodes from the Salt master, as `salt -L NODE FUNCTION` makes them.

An answer is taken from the master's job cache: the command line gives a job up when a busy board is slow to say that
it still works on it (salt/client/__init__.py, get_cli_event_returns).
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable
from typing import Any

from salt.exceptions import AuthenticationError, SaltClientError

from omega.core.errors import Failure
from omega.core.polling import NotYet, TimedOut, until

MASTER = "/etc/salt/master"
ASK = 10  # seconds between two looks whether a silent minion still works on the job
LOOK, ACT = 120, 6 * 3600  # seconds; a drain may move hundreds of services
RESTART = 180  # seconds that the master takes to restart on a slow board, for example after an update of the formula
SILENT = RESTART + 30  # seconds after which a silent minion is given up; nobody can ask it while the master restarts
AWAY = (SaltClientError, AuthenticationError)  # Salt's errors meanwhile, and of a client from before the restart


class MinionError(Failure):
    """A minion gave no answer, or its function failed."""


class Minions:
    """The minions of this machine's Salt master."""

    def __init__(self, config: str = MASTER):
        self._config = config
        self._connect()

    def _connect(self) -> None:
        """Make a client with the master's present key: before release 3008 each start of the master makes a new one."""
        import salt.client

        self._client = salt.client.get_local_client(self._config)

    def ask(
        self, names: Iterable[str], function: str, *arguments: Any, timeout: float = LOOK, **more: Any
    ) -> dict[str, Any]:
        """
        Call an execution function on some nodes at once; return {node: answer} of those that gave one.

        :raises MinionError: the master takes no job
        """
        names = list(names)
        job = self._publish(names, function, arguments, more)
        if not job.get("jid"):
            return {}
        found: dict[str, Any] = {}
        heard = dict.fromkeys(names, time.monotonic())
        asked = time.monotonic()

        def answered() -> bool:
            nonlocal asked
            for name, answer in (self._client.get_cache_returns(job["jid"]) or {}).items():
                found[name] = answer["ret"] if isinstance(answer, dict) and "ret" in answer else answer
            left = [name for name in names if name not in found]
            if left and time.monotonic() - asked > ASK:
                at_work = self._at_work(left, job["jid"])
                asked = time.monotonic()
                heard.update(dict.fromkeys(at_work, asked))
            if any(time.monotonic() - heard[name] < SILENT for name in left):
                raise NotYet(", ".join(left))
            return True

        with contextlib.suppress(TimedOut):
            until(answered, timeout, f"{function} on {', '.join(names)}", pause=0.25)
        return found

    def _publish(
        self, names: list[str], function: str, arguments: tuple[Any, ...], more: dict[str, Any]
    ) -> dict[str, Any]:
        """Publish a job, again while the master restarts; return what Salt's `run_job` does."""
        import salt.utils.jid

        # All attempts have one ID: a minion ignores a job that it has already (salt/minion.py, jid_queue).
        jid = salt.utils.jid.gen_jid({})

        def published() -> list[dict[str, Any]]:
            try:
                return [self._client.run_job(names, function, arguments, tgt_type="list", jid=jid, kwarg=more or None)]
            except AWAY:
                self._connect()
                raise

        late = MinionError("the Salt master takes no job", "see `journalctl -u salt-master`, then run this again")
        return until(published, RESTART, retry_on=AWAY, pause=2, failure=lambda _: late)[0]

    def _at_work(self, names: list[str], jid: str) -> list[str]:
        """Return the nodes that still work on a job, none while the master restarts."""
        try:
            answers = self._client.cmd(names, "saltutil.find_job", [jid], timeout=5, tgt_type="list")
        except AWAY:
            self._connect()
            return []
        # Of a minion that is off Salt gives a text: "Minion did not return".
        return [name for name in names if isinstance(answers.get(name), dict) and answers[name]]

    def do(self, name: str, function: str, *arguments: Any, timeout: float = ACT, **more: Any) -> Any:
        """
        Call a function on one node that has to succeed; return its answer.

        :raises MinionError: with what it said
        """
        answers = self.ask([name], function, *arguments, timeout=timeout, **more)
        if name not in answers:
            raise MinionError(f"{name} gave no answer to {function}", f"`rpiomega doctor {name}`, then run this again")
        return checked(name, function, answers[name])


def checked(name: str, function: str, answer: Any) -> Any:
    """Return an answer; raise MinionError if it says that the function failed."""
    if not isinstance(answer, str):
        return answer
    if "is not available" in answer:
        raise MinionError(f"{name} does not know {function} yet", f"on the master: sudo salt {name} saltutil.sync_all")
    if answer.startswith(("ERROR", "The minion function", "Passed invalid", "Error running")) or "Traceback" in answer:
        last = (answer.strip().splitlines() or ["no reason given"])[-1]
        raise MinionError(last.removeprefix("ERROR: ").strip(), "correct that, then run the same command again", name)
    return answer
