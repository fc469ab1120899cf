"""The Salt execution module that serves a request of `Node.call`; `rpiomega.node.steps.call` has the protocol.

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
        request = json.load(file)
    try:
        line = json.dumps(_call(request["function"], request["arguments"], published), default=str)
    except Exception as error:  # noqa: BLE001 - every error is reported to the workstation
        line = json.dumps(_describe(error))
    _append(line)
    return True


def _append(line: str) -> None:
    with open(os.path.join(os.environ["RPIOMEGA_JOB"], "events"), "a", encoding="utf-8") as file:
        file.write(f"{line}\n")


class _StateProgress(logging.Handler):
    """Reports each state when it starts. Salt's own `state_events` fire only after a state, and go to the master."""

    def emit(self, record: logging.LogRecord) -> None:
        # The message is "Executing state %s.%s for [%s]" (salt/state.py, State.call).
        if str(record.msg).startswith("Executing state ") and isinstance(record.args, tuple):
            module, function, name = record.args
            with contextlib.suppress(OSError):  # a full /run must not fail the state
                _append(json.dumps({"event": "progress", "what": "", "detail": f"{module}.{function} {name!s:.60}"}))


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
        state_log = logging.getLogger("salt.state")
        state_log.setLevel(min(logging.INFO, state_log.getEffectiveLevel()))
        state_log.addHandler(_StateProgress())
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
    if any(base.__module__ == "omega.core.errors" for base in type(failure).__mro__):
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
