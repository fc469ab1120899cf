"""The Salt execution module that serves a request of `Node.call`; `omega.agent.salt_call` has the protocol.

It is copied into the job's folder and loaded with ``salt-call --module-dirs``, so it also works on a minion whose
modules are outdated or not synced yet. It imports nothing of `omega`: a `state.apply` may replace that package.
The option overrides `module_dirs` of the minion's configuration, which the bootstrap does not set.
"""

from __future__ import annotations

import contextlib
import inspect
import json
import logging
import os
from typing import Any

import salt.payload
from salt.exceptions import CommandExecutionError, SaltInvocationError

log = logging.getLogger(__name__)
__salt__: Any
__opts__: Any

SYNC_HINT = "run `rpiomega apply`"
LOG_HINT = "see /var/log/salt/minion on the node"


def serve(**published: Any) -> bool:
    """Call the function that the job's request names, and append a `result` or `failed` event to the event file.

    :param published: Salt's ``__pub_*`` arguments
    :return: True. The function's result may contain secrets, and Salt stores return values in the master's job cache.
    """
    folder = os.environ["RPIOMEGA_JOB"]
    _append(json.dumps({"event": "serving"}))
    with open(os.path.join(folder, "request"), encoding="utf-8") as file:
        request = json.load(file)["call"]
    try:
        line = json.dumps(_call(request["function"], request["arguments"], published), default=str)
    except Exception as error:  # noqa: BLE001 - every error is reported to the workstation
        line = json.dumps(_describe(error))
    _append(line)
    return True


def _append(line: str) -> None:
    with open(os.path.join(os.environ["RPIOMEGA_JOB"], "events"), "a", encoding="utf-8") as file:
        file.write(f"{line}\n")


def _report_states() -> None:
    """Make this process append a `state` event before each state, and `state_failed` after one that has failed.

    Salt has no hook for this: its `state_events` fire only after a state, and each is a request to the master. So two
    methods of salt/state.py are wrapped: `call` runs a state, and `event` gets its result after all retries.
    """
    from salt.state import State  # slow to import, and most calls do not need it

    original_call = State.call
    original_event = State.event

    def call(self: Any, low: dict[str, Any], chunks: Any = None, running: Any = None, *args: Any, **kwargs: Any) -> Any:
        if chunks and running is not None:
            number = min(len(running) + 1, len(chunks))  # `running` also has the results of sub-states
            # The state's `name` is left out: it may be a whole script, or a URL with a password.
            _report("state", id=str(low.get("__id__")), sls=str(low.get("__sls__")), number=number, total=len(chunks))
        return original_call(self, low, chunks, running, *args, **kwargs)

    def event(self: Any, result: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        if result.get("result") is False and result.get("__state_ran__", True):
            _report("state_failed", id=str(result.get("__id__")), message=_failure_message(result))
        return original_event(self, result, *args, **kwargs)

    State.call = call
    State.event = event


def _failure_message(result: dict[str, Any]) -> str:
    """Return the error output of a `cmd` state, whose comment only repeats the command; otherwise the comment."""
    changes = result.get("changes")
    stderr = changes.get("stderr") if isinstance(changes, dict) else ""
    return str(stderr or result.get("comment"))


def _report(kind: str, **values: Any) -> None:
    with contextlib.suppress(OSError):  # a full /run must not fail the state
        _append(json.dumps({"event": kind, **values}))


def _call(name: str, arguments: dict[str, Any], published: dict[str, Any]) -> dict[str, Any]:
    if name not in __salt__:
        return _failed("unknown_function", f"the Salt function {name} is not available", SYNC_HINT)
    function = __salt__[name]
    signature = inspect.signature(function)
    try:
        signature.bind(**arguments)
    except TypeError as error:
        return _failed("invalid_arguments", f"{name}: {error}", SYNC_HINT)
    _register(name, published["__pub_jid"])
    if name.startswith("state."):
        _report_states()
    if any(parameter.kind is parameter.VAR_KEYWORD for parameter in signature.parameters.values()):
        arguments = {**arguments, **published, "__pub_fun": name}  # as salt.minion.load_args_and_kwargs does
    return {"event": "result", "value": function(**arguments)}


def _register(name: str, jid: str) -> None:
    """List this job under the called function's name: Salt detects a concurrent state run by it (`state.running`)."""
    with open(os.path.join(__opts__["cachedir"], "proc", jid), "wb") as file:
        file.write(salt.payload.dumps({"fun": name, "pid": os.getpid(), "jid": jid, "tgt": "salt-call"}))


def _describe(error: Exception) -> dict[str, Any]:
    """Return the `failed` event for an exception."""
    failure: Any = error
    if isinstance(error, CommandExecutionError):  # execution modules wrap a Failure in it
        failure = error.__cause__ or error.__context__
    if any(base.__name__ == "Failure" for base in type(failure).__mro__):
        message = f"{failure.subject}: {failure.message}" if failure.subject else failure.message
        return _failed(failure.kind, message, failure.hint)
    if isinstance(error, SaltInvocationError):
        return _failed("invalid_arguments", str(error), SYNC_HINT)
    if isinstance(error, CommandExecutionError):
        return _failed("failed", str(error), "")
    log.error("The call from the workstation crashed", exc_info=error)
    return _failed("crashed", f"{type(error).__name__}: {error}", LOG_HINT)


def _failed(kind: str, message: str, hint: str) -> dict[str, Any]:
    return {"event": "failed", "kind": kind, "message": message, "hint": hint}
