"""Translate Failure to Salt's CommandExecutionError, which the CLI prints without a traceback."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, TypeVar, cast

from salt.exceptions import CommandExecutionError

from omega.core.errors import Failure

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
