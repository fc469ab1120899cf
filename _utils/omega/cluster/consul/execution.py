"""Argument handling and result format of the execution module `consul` (_modules/consul.py)."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any

from salt.exceptions import SaltInvocationError

from omega.cluster.consul import client as consul_client
from omega.cluster.consul.client import ConsulError
from omega.cluster.consul.policies import PREFIX, SHARED

KEY_PERMISSIONS = f"Without `consul.token`, your own keys must be below {SHARED}, or on a manager outside {PREFIX}"


def virtual(name: str) -> str | tuple[bool, str]:
    """Return the value for a module's `__virtual__`: `name`, or (False, reason) if py-consul is not installed."""
    try:
        consul_client.load_library()
    except ConsulError as error:
        return False, str(error)
    return name


def salt_function(function: Callable[..., Any]) -> Callable[..., Any]:
    """
    Decorate a public function of the module so that it returns a `failure` instead of raising ConsulError.

    Boolean arguments are converted first: a template passes the string "False", which is true in Python and would
    make ``consul.delete recurse=False`` delete a whole subtree. Salt's own `__pub_*` arguments are dropped.
    """
    signature = inspect.signature(function)
    booleans = {name for name, parameter in signature.parameters.items() if isinstance(parameter.default, bool)}

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        call = signature.bind(*args, **{name: value for name, value in kwargs.items() if not name.startswith("__")})
        for name in booleans & call.arguments.keys():
            call.arguments[name] = as_bool(call.arguments[name])
        try:
            return function(*call.args, **call.kwargs)
        except ConsulError as error:
            is_about_keys = error.kind == "denied" and {"key", "ops"} & signature.parameters.keys()
            return failure(error.kind, f"{error}. {KEY_PERMISSIONS}" if is_about_keys else str(error))

    return wrapper


# -- results -----------------------------------------------------------------------------------------------


def result(data: object) -> dict[str, Any]:
    """Return the result of a successful read."""
    return {"res": True, "data": data}


def success(message: str, **extra: object) -> dict[str, Any]:
    """Return the result of a successful write."""
    return {"res": True, "message": message, **extra}


def failure(kind: str, message: str, **extra: object) -> dict[str, Any]:
    """Return the result of a failed call. `kind` is as in ConsulError; Salt derives its exit code from `success`."""
    return {"res": False, "success": False, "kind": kind, "message": message, **extra}


# -- arguments ---------------------------------------------------------------------------------------------


def require(**arguments: object) -> None:
    """Raise SaltInvocationError if one of the arguments is None or empty."""
    for name, value in arguments.items():
        if value is None or value == "":
            raise SaltInvocationError(f'Required argument "{name}" is missing.')


def as_bool(value: object) -> bool:
    """Convert True, "true", "False", 1 and the like to a bool."""
    return str(value).strip().lower() in ("true", "1", "yes", "on")


def as_int(name: str, value: object) -> int:
    """Convert 15 or "15" to an int; raise SaltInvocationError, naming the argument `name`, for anything else."""
    try:
        return int(str(value))
    except ValueError:
        raise SaltInvocationError(f"{name}: {value!r} is not an integer") from None


def as_seconds(value: object) -> float:
    """Convert 15, "15" or "15s" to seconds; raise SaltInvocationError for anything else."""
    try:
        return float(str(value).strip().removesuffix("s"))
    except ValueError:
        raise SaltInvocationError(f"{value!r} is not a number of seconds") from None


# -- requests ----------------------------------------------------------------------------------------------


def read_query(stale: bool, **parameters: object) -> list[tuple[str, Any]]:
    """Return the query of a read, which is consistent unless `stale` is set. False values are omitted."""
    parameters = {"stale": stale, "consistent": not stale, **parameters}
    return [(name, "1" if value is True else value) for name, value in parameters.items() if value]
