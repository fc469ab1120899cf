"""Build the return dictionaries of the `swarm` states."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from omega.cluster.swarm import waits
from omega.system.errors import ClassifiedFailure


def run_state(
    opts: Mapping[str, Any],
    name: str,
    create: Callable[[], Any],
    execute: Callable[[Any], tuple[bool | None, str]] | None = None,
) -> dict[str, Any]:
    """
    Execute a run and return the state's return dictionary. Changes are reported even if the run fails.

    :param opts: the state module's __opts__
    :param create: returns the run, an object with `changes` and `warnings`
    :param execute: takes the run and returns (result, comment); default: `run.run(test)`
    """
    ret: dict[str, Any] = {"name": name, "result": False, "changes": {}, "comment": ""}
    try:
        run = create()
        try:
            ret["result"], ret["comment"] = execute(run) if execute else run.run(opts["test"])
        finally:
            ret["changes"] = run.changes
    except ClassifiedFailure as error:
        # With test=True a missing Docker or Consul is no failure, because earlier states would install it.
        if opts["test"] and (missing := waits.missing_service(error)):
            return {**ret, "result": None, "comment": f"{opts['id']}: would be done once {missing} runs ({error})"}
        return {**ret, "comment": f"{opts['id']}: {error}"}
    if run.warnings:
        ret["warnings"] = run.warnings
    return ret
