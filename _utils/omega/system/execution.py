"""What the execution modules share: errors that Salt prints without a traceback, and the current pillar."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any, TypeVar, cast

from salt.exceptions import CommandExecutionError, SaltException

from omega.system.errors import ClassifiedFailure, Failure
from omega.system.pillar import OURS_ONLY

Function = TypeVar("Function", bound=Callable[..., Any])


def errors(function: Function) -> Function:
    """Decorate an execution function so that it raises CommandExecutionError instead of Failure."""
    return _translated(function, str)


def errors_of_node(function: Function) -> Function:
    """Like `errors`, but prefix the message with the minion's ID."""
    return _translated(function, lambda error: f"{function.__globals__['__opts__']['id']}: {error}")


def _translated(function: Function, text: Callable[[Failure], str]) -> Function:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        try:
            return function(*args, **kwargs)
        except Failure as error:
            raise CommandExecutionError(text(error)) from error

    return cast(Function, wrapper)


def call(functions: Mapping[str, Callable[..., Any]], name: str, arguments: Mapping[str, Any]) -> Any:
    """Return the result of a function of ``__salt__``. Raise the Failure that `errors` has translated."""
    if name not in functions:
        raise ClassifiedFailure("unknown_function", f"the Salt function {name} is not available", "rpiomega apply")
    try:
        return functions[name](**arguments)
    except SaltException as error:
        cause = error.__cause__ or error.__context__
        if isinstance(cause, Failure):
            raise cause from None
        raise Failure(str(error)) from None


def current_pillar(opts: Mapping[str, Any], grains: Mapping[str, Any]) -> dict[str, Any]:
    """
    Have the master compile this minion's pillar now, without the owner's. Raise Failure.

    A running minion's ``__pillar__`` dates from its last refresh, and an apply is none, so it can lack months of edits
    to the site file. `pillar.items` would mask the values on Salt 3008.
    """
    from salt.pillar import get_pillar

    hint = "check the master with `rpiomega doctor`"
    try:
        options = {"pillarenv": opts.get("pillarenv"), "pillar_override": dict(OURS_ONLY)}
        compiler = get_pillar(opts, dict(grains), opts["id"], opts.get("saltenv"), **options)
        pillar = compiler.compile_pillar()
    except SaltException as error:
        raise Failure(f"the master does not send the pillar ({error})", hint) from None
    if pillar.get("_errors"):
        raise Failure(f"the pillar has errors: {'; '.join(pillar['_errors'])}", hint)
    return pillar
