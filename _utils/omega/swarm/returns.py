"""What the states `swarm` return to Salt."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from omega.core.errors import KindOfFailure
from omega.swarm import waits


def carried_out(
    opts: Mapping[str, Any],
    name: str,
    make: Callable[[], Any],
    act: Callable[[Any], tuple[bool | None, str]] | None = None,
    node: str | None = None,
) -> dict[str, Any]:
    """
    Return a state's return.

    :param opts: the state module's __opts__
    :param make: called without arguments, returns the run, which has `changes` and `warnings`
    :param act: called with the run, returns (result, comment); default: its method `run`, called with test
    """
    ret: dict[str, Any] = {"name": name, "result": False, "changes": {}, "comment": ""}
    try:
        run = make()
        try:
            ret["result"], ret["comment"] = act(run) if act else run.run(opts["test"])
        finally:
            ret["changes"] = run.changes
    except KindOfFailure as error:
        return failed(opts, ret, node or opts["id"], error)
    if run.warnings:
        ret["warnings"] = run.warnings
    return ret


def failed(opts: Mapping[str, Any], ret: dict[str, Any], node: str, error: KindOfFailure) -> dict[str, Any]:
    """Return `ret` with the error. With test=True the states before this one may yet install Docker and Consul."""
    missing = opts["test"] and waits.not_there_yet(error)
    if missing:
        return {**ret, "result": None, "comment": f"{node}: would be done once {missing} runs ({error})"}
    return {**ret, "comment": f"{node}: {error}"}
