"""
Calls a function of `rpc_functions` on another machine. Its annotations define the JSON of its arguments and its result.

The workstation sends a `Request` over SSH (`omega.agent.call`), and the master over TLS
(`omega.master.channel`). Nodes evaluate the annotations with Python 3.9: write ``Optional[X]``, not ``X | None``.
"""

from __future__ import annotations

import importlib
import inspect
import json
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any, get_type_hints

from omega.agent.rpc_functions import FUNCTIONS, IN_SALT_PYTHON
from omega.system import job, schema
from omega.system.errors import Failure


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


def find(name: str) -> Callable[..., Any]:
    """Import and return the function with this full name. Raise Failure if it is not listed."""
    if name not in FUNCTIONS + IN_SALT_PYTHON:
        raise Failure(f"{name} is not listed in omega.agent.rpc_functions", "rpiomega apply")
    module, _, attribute = name.rpartition(".")
    function: Callable[..., Any] = getattr(importlib.import_module(module), attribute)
    return function


def decode_arguments(request: Request) -> dict[str, Any]:
    """Return a request's arguments as the types of the function's parameters. Raise ValueError."""
    types = get_type_hints(find(request.function), include_extras=True)
    if unknown := request.arguments.keys() - types:
        raise ValueError(f"{request.function}: unknown: {', '.join(sorted(unknown))}")
    return {key: schema.decode(types[key], value, key) for key, value in request.arguments.items()}


def execute(request: Request, caller: job.Caller, **supplied: Any) -> Any:
    """
    Run a request on this node, and return its result as a JSON value. Raise the function's errors.

    :param supplied: further arguments, which this node provides
    """
    function = find(request.function)
    arguments = decode_arguments(request)
    with job.called_by(caller):
        return to_json(function(**arguments, **supplied))


def result_type(function: Callable[..., Any]) -> Any:
    """Return a function's return type, with its constraints."""
    return get_type_hints(function, include_extras=True)["return"]


def decode_result(function: Callable[..., Any], value: Any) -> Any:
    """Return a node's untrusted answer as the function's return type. Raise ValueError if it has another type."""
    return schema.decode(result_type(function), value, function.__name__)


def to_json(value: Any) -> Any:
    """Return a value with a dict in place of each dataclass."""
    return json.loads(json.dumps(value, default=asdict))
