"""
Calls a function of `rpc_functions` on another machine. Its annotations define the JSON of its arguments and its result.

The workstation sends a `Request` over SSH (`rpiomega.node.steps.apps`), and the master over TLS
(`omega.master.channel`). Nodes evaluate the annotations with Python 3.9: write ``Optional[X]``, not ``X | None``.
"""

from __future__ import annotations

import contextvars
import importlib
import inspect
import json
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any, get_type_hints

from omega.core import schema
from omega.core.errors import Failure
from omega.core.rpc_functions import FUNCTIONS


@dataclass(frozen=True)
class Request:
    """A call: the full name of a function, and its arguments as JSON values. They may be secret."""

    function: str
    arguments: dict[str, Any] = field(repr=False)

    @classmethod
    def of(cls, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Request:
        """Return the request for ``function(*args, **kwargs)``."""
        arguments = inspect.signature(function).bind(*args, **kwargs).arguments
        return cls(f"{function.__module__}.{function.__name__}", to_json(arguments))


@dataclass(frozen=True)
class Caller:
    """
    The program that waits for a function.

    :param report: shows it the status of a long wait
    :param sleep: waits for some seconds; raises Cancelled if the caller has disconnected
    :param show_log: shows it a line of an app's log. Salt gets none, because its job cache would keep the secrets
    """

    report: Callable[[str], object] = print
    sleep: Callable[[float], object] = time.sleep
    show_log: Callable[[str], object] | None = None


_caller: contextvars.ContextVar[Caller] = contextvars.ContextVar("caller")


def report(text: str) -> None:
    """Show a status to the caller of the running function."""
    _caller.get(Caller()).report(text)


def show_log(line: str) -> None:
    """Show a line of an app's log to the caller of the running function, if it may see one."""
    if show := _caller.get(Caller()).show_log:
        show(line)


def sleep(seconds: float) -> None:
    """Wait. Raise Cancelled if the caller of the running function has disconnected."""
    _caller.get(Caller()).sleep(seconds)


def execute(request: Request, caller: Caller) -> Any:
    """Run a request on this node, and return its result as a JSON value. Raise the function's errors."""
    if request.function not in FUNCTIONS:
        raise Failure(f"{request.function} is not listed in omega.core.rpc_functions", "rpiomega apply")
    module, _, name = request.function.rpartition(".")
    function = getattr(importlib.import_module(module), name)
    types = get_type_hints(function, include_extras=True)
    arguments = {key: schema.decode(types[key], value, key) for key, value in request.arguments.items()}
    token = _caller.set(caller)
    try:
        return to_json(function(**arguments))
    finally:
        _caller.reset(token)


def decode_result(function: Callable[..., Any], value: Any) -> Any:
    """Return a node's untrusted answer as the function's return type. Raise ValueError if it has another type."""
    return schema.decode(get_type_hints(function, include_extras=True)["return"], value, function.__name__)


def to_json(value: Any) -> Any:
    """Return a value with a dict in place of each dataclass."""
    return json.loads(json.dumps(value, default=asdict))
