"""
What the functions of the execution module `consul` have in common.

They are written as f(client, ...) in omega/consul/exec/*.py; `expose` makes f(consul_url, token, ...) of them.
All return {"res": True, "data" or "message": ...}, or {"res": False, "message": cause and next step, "kind":
of omega.consul.client.ConsulError, "success": False (for Salt's exit status)}. Missing arguments raise
SaltInvocationError, as in Salt's former module.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterable
from typing import Any

from salt.exceptions import SaltInvocationError

from omega.consul.client import Client, ConsulError
from omega.core import plain_yaml

# An argument that `need` or `want` asks for: whatever Salt's command line made of it, None if it was left out.
Needed = Any


def expose(function: Callable[..., Any], connect: Callable[[str | None, str | None], Client]) -> Callable[..., Any]:
    """
    `function(client, ...)` as a function of the execution module: with the arguments consul_url and token, in
    the order that its attribute `leading` names (that of Salt's former module). An argument whose default is True
    or False may also be given as text, such as "False" from a template.

    :param connect: called with (consul_url, token), returns the client
    """
    inner = inspect.signature(function)
    own = {parameter.name: parameter for parameter in list(inner.parameters.values())[1:]}
    first = [
        own.pop(name, inspect.Parameter(name, inspect.Parameter.POSITIONAL_OR_KEYWORD, default=None))
        for name in getattr(function, "leading", ("consul_url", "token"))
    ]
    switches = {name for name, parameter in own.items() if isinstance(parameter.default, bool)}
    signature = inner.replace(parameters=[*first, *own.values()])

    def exposed(*args: Any, **kwargs: Any) -> Any:
        timeout = signature.bind(*args, **{name: v for name, v in kwargs.items() if not name.startswith("__")})
        given = dict(timeout.arguments)
        given.update(given.pop("kwargs", {}))
        given.update({name: truth(given[name]) for name in switches & given.keys()})
        url, token = given.pop("consul_url", None), given.pop("token", None)
        try:
            answer = function(connect(url, token), **given)
        except ConsulError as error:
            answer = failed(error)
        bad = isinstance(answer, dict) and answer.get("res") is False
        return {**answer, "success": False} if bad else answer

    functools.update_wrapper(exposed, function)
    del vars(exposed)["__wrapped__"]
    vars(exposed)["__signature__"] = signature
    exposed.__module__ = connect.__module__  # Salt's loader leaves out what is not of the module it loads
    return exposed


def need(**arguments: object) -> None:
    """Raise SaltInvocationError naming the first argument that has no value."""
    for name, value in arguments.items():
        if value is None or value == "":
            raise SaltInvocationError(f'Required argument "{name}" is missing.')


def want(**arguments: object) -> None:
    """As `need`, but raise ConsulError: the function then returns ``res`` False, as in Salt's former module."""
    for name, value in arguments.items():
        if value is None or value == "":
            raise ConsulError("bad_request", f'Required argument "{name}" is missing.')


def known(what: str, given: Iterable[str], names: Iterable[str]) -> None:
    """
    Refuse a call with arguments that are not among `names`. Without them it might do something else than is wanted.

    :raises ConsulError: "bad_request", naming them
    """
    unknown = sorted(set(given) - set(names))
    if unknown:
        takes = ", ".join(sorted(names))
        raise ConsulError("bad_request", f"{what}: unknown argument {', '.join(unknown)}; it takes {takes}")


def data(value: object) -> dict[str, Any]:
    """A successful answer with data."""
    return {"res": True, "data": value}


def done(message: str, **more: object) -> dict[str, Any]:
    """A successful answer that says what was done."""
    return {"res": True, "message": message, **more}


def failed(error: ConsulError) -> dict[str, Any]:
    """The answer for a call that failed."""
    return {"res": False, "message": str(error), "kind": error.kind}


def refused(message: str, kind: str = "conflict", **more: object) -> dict[str, Any]:
    """The answer for a request that Consul refused."""
    return {"res": False, "message": message, "kind": kind, **more}


def query(
    dc: str | None = None, stale: bool = False, consistent: bool = False, **more: object
) -> list[tuple[str, Any]]:
    """Query parameters of a read; `more` is left out where it is None or False."""
    params: list[tuple[str, Any]]
    params = [("dc", dc), ("stale", "1" if stale else None), ("consistent", "1" if consistent else None)]
    for name, value in more.items():
        params.append((name.replace("_", "-"), "1" if value is True else value or None))
    return [(name, value) for name, value in params if value is not None]


def fields(**values: object) -> dict[str, Any]:
    """A request body without the values that are None."""
    return {name: value for name, value in values.items() if value is not None}


def names(value: object) -> list[str] | None:
    """A list of texts from one name or a list of names; Salt's command line turns some names into numbers."""
    return None if value is None else [str(each) for each in (value if isinstance(value, (list, tuple)) else [value])]


def texts(mapping: Any) -> Any:
    """A mapping whose values are texts, as Consul's metadata is."""
    if not isinstance(mapping, dict):
        return mapping
    return {str(key): plain_yaml.text(value) for key, value in mapping.items()}


def truth(value: object) -> bool:
    """Bool of what the command line gives: True, "true", "False", 1, ..."""
    return str(value).strip().lower() in ("true", "1", "yes", "on")


def whole(name: str, value: object) -> int:
    """The argument `name` as a whole number: 15 or "15"."""
    try:
        return int(str(value))
    except ValueError:
        raise SaltInvocationError(f"{name}: {value!r} is not a whole number") from None


def seconds(value: object) -> float:
    """Number of a duration as people write it: 15, "15", "15s"."""
    try:
        return float(str(value).strip().removesuffix("s"))
    except ValueError:
        raise SaltInvocationError(f"{value!r} is not a number of seconds") from None
