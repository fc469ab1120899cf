"""
Call execution functions on minions from the Salt master, like `salt -L NODES FUNCTION`.

Results are read from the master's job cache. Salt's command line abandons a job when a busy board is slow to confirm
that the job is still running (salt/client/__init__.py, get_cli_event_returns).
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable
from typing import Any

from salt.exceptions import AuthenticationError, SaltClientError

from omega.master.upgrade.errors import RETRY, UpgradeError
from omega.system.polling import NotYet, TimedOut, until

MASTER_CONFIG = "/etc/salt/master"
# All in seconds.
FIND_JOB_INTERVAL = 10
QUERY_TIMEOUT = 120
ACTION_TIMEOUT = 6 * 3600  # a drain may move hundreds of services
MASTER_RESTART_TIMEOUT = 180  # on a slow board; an update of the formula restarts the master
MINION_TIMEOUT = MASTER_RESTART_TIMEOUT + 30  # no minion can respond while the master restarts
# Raised while the master restarts, and afterwards by a client that has the master's previous key.
RESTART_ERRORS = (SaltClientError, AuthenticationError)
# Salt returns a function's error as a string (salt/minion.py, _thread_return).
ERROR_PREFIXES = ("ERROR", "The minion function", "Passed invalid", "Error running")


class UpgradeMinions:
    """The minions of the Salt master on this machine."""

    def __init__(self, config: str = MASTER_CONFIG):
        self._config = config
        self._connect()

    def _connect(self) -> None:
        """Create a client with the master's current key."""
        import salt.client

        self._client = salt.client.get_local_client(self._config)

    def call(self, name: str, function: str, *arguments: Any, timeout: float = ACTION_TIMEOUT, **keywords: Any) -> Any:
        """
        Call a function on one node, and return its result.

        :raises UpgradeError: the node did not respond within `timeout` seconds, or the function failed
        """
        results = self.gather([name], function, *arguments, timeout=timeout, **keywords)
        return result_of(results, name, function)

    def gather(
        self, names: Iterable[str], function: str, *arguments: Any, timeout: float = QUERY_TIMEOUT, **keywords: Any
    ) -> dict[str, Any]:
        """
        Call a function on several nodes at once; return ``{node: result}`` of those that respond in `timeout` seconds.

        :raises UpgradeError: the master does not accept the job
        """
        names = list(names)
        job = self._publish(names, function, arguments, keywords)
        if not job.get("jid"):
            return {}
        results: dict[str, Any] = {}
        last_seen = dict.fromkeys(names, time.monotonic())
        last_probe = time.monotonic()

        def complete() -> bool:
            nonlocal last_probe
            for name, entry in (self._client.get_cache_returns(job["jid"]) or {}).items():
                results[name] = entry["ret"] if isinstance(entry, dict) and "ret" in entry else entry
            pending = [name for name in names if name not in results]
            if pending and time.monotonic() - last_probe > FIND_JOB_INTERVAL:
                running = self._still_running(pending, job["jid"])
                last_probe = time.monotonic()
                last_seen.update(dict.fromkeys(running, last_probe))
            if any(time.monotonic() - last_seen[name] < MINION_TIMEOUT for name in pending):
                raise NotYet(", ".join(pending))
            return True

        with contextlib.suppress(TimedOut):
            until(complete, timeout, f"{function} on {', '.join(names)}", pause=0.25)
        return results

    def start(self, name: str, function: str, *arguments: Any) -> None:
        """Start a function on a node without waiting for it. Raise UpgradeError if the master does not accept it."""
        self._publish([name], function, arguments, {})

    def _publish(
        self, names: list[str], function: str, arguments: tuple[Any, ...], keywords: dict[str, Any]
    ) -> dict[str, Any]:
        """Publish a job, and retry while the master restarts. Return the result of Salt's `run_job`."""
        import salt.utils.jid

        # All attempts use the same ID, because a minion ignores a job that it already has (salt/minion.py, jid_queue).
        jid = salt.utils.jid.gen_jid({})

        def publish() -> list[dict[str, Any]]:
            try:
                job = self._client.run_job(names, function, arguments, tgt_type="list", jid=jid, kwarg=keywords or None)
            except RESTART_ERRORS:
                self._connect()
                raise
            return [job]  # `until` would retry an empty result

        hint = f"see `journalctl -u salt-master`, then {RETRY}"
        unavailable = UpgradeError("master_unavailable", "the Salt master does not accept jobs", hint)
        return until(publish, MASTER_RESTART_TIMEOUT, retry_on=RESTART_ERRORS, pause=2, failure=unavailable)[0]

    def _still_running(self, names: list[str], jid: str) -> list[str]:
        """Return the nodes that are still running a job; none while the master restarts."""
        try:
            jobs = self._client.cmd(names, "saltutil.find_job", [jid], timeout=5, tgt_type="list")
        except RESTART_ERRORS:
            self._connect()
            return []
        # For an offline minion, Salt returns the string "Minion did not return".
        return [name for name in names if isinstance(jobs.get(name), dict) and jobs[name]]


def result_of(results: dict[str, Any], name: str, function: str) -> Any:
    """Return a node's result from `UpgradeMinions.gather`. Raise UpgradeError if it is missing or an error message."""
    if name not in results:
        hint = f"run `rpiomega doctor {name}`, then {RETRY}"
        raise UpgradeError("no_response", f"{name} did not respond to {function}", hint)
    result = results[name]
    if not isinstance(result, str):
        return result
    if "is not available" in result:
        hint = f"on the master: sudo salt {name} state.apply rpiomega.modules"
        raise UpgradeError("unknown_function", f"{function} is not available on {name}", hint)
    if result.startswith(ERROR_PREFIXES) or "Traceback" in result:
        cause = result.strip().splitlines()[-1].removeprefix("ERROR: ").strip()
        raise UpgradeError("function_failed", f"{name}: {cause}", f"fix the cause, then {RETRY}")
    return result
