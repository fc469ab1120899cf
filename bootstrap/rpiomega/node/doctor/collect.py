"""Gathers all facts in parallel, so that a slow probe (DNS, a mirror) does not delay the others."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from typing import Any

from rpiomega.node import backup
from rpiomega.node.board import Board
from rpiomega.node.doctor import boot, engine, identity, kernel, leftovers, reach, storage
from rpiomega.node.errors import StepError

READERS = {
    "identity": identity.read,
    "boot": boot.read,
    "power": boot.power,
    "storage": storage.read,
    "latency": storage.latency,
    "clock": reach.clock,
    "sources": reach.sources,
    "kernel": kernel.read,
    "docker": engine.read,
    "leftovers": leftovers.read,
    "backup": lambda board, _args: asdict(backup.read(board)),
}


def facts(board: Board, args: dict[str, Any]) -> dict[str, Any]:
    """Return name -> facts for each reader; a reader that fails yields ``{"error": "..."}``."""
    with ThreadPoolExecutor(max_workers=len(READERS)) as pool:
        found = {name: pool.submit(_one, reader, board, args) for name, reader in READERS.items()}
        result: dict[str, dict[str, Any] | float] = {name: future.result() for name, future in found.items()}
    # Read the time last: the workstation compares it with its own clock on arrival.
    result["now"] = time.time()
    return result


def _one(
    reader: Callable[[Board, dict[str, Any]], dict[str, Any]], board: Board, args: dict[str, Any]
) -> dict[str, Any]:
    began = time.monotonic()
    try:
        found = reader(board, args)
    except (OSError, ValueError, StepError) as error:
        found = {"error": f"{type(error).__name__}: {error}"}
    found["seconds"] = round(time.monotonic() - began, 2)
    return found
