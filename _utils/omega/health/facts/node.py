"""Reads the sections of a node's facts that a caller names. Needs neither a quorum nor Salt, and changes nothing.

A section is a module of this package with ``read(board, request, engine)``, which returns one of the bases of
`NodeFacts`. Only the named modules are imported, and they are read at the same time.
"""

from __future__ import annotations

import contextvars
import importlib
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from omega.agent import api
from omega.agent.board import Board
from omega.health.facts.model import FactsRequest, NodeFacts
from omega.health.facts.swarm import Engine


def read_facts(board: Board, request: FactsRequest) -> NodeFacts:
    """Return the facts of the requested sections. Those of the others keep their defaults."""
    with ThreadPoolExecutor(len(request.sections) + 1) as pool:

        def start(function: Callable[..., Any], *arguments: object) -> Future[Any]:
            return pool.submit(contextvars.copy_context().run, function, *arguments)

        info = start(api.docker_info, board)  # the engine needs as long as the imports
        modules = [importlib.import_module(f"{__package__}.{name}") for name in request.sections]
        engine = Engine(*info.result())
        if "swarm" in request.sections and api.busy_daemon(board):  # its callers have no use for a part
            return NodeFacts(busy=api.busy_daemon(board))
        sections = [start(module.read, board, request, engine) for module in modules]
    values = {name: value for section in sections for name, value in vars(section.result()).items()}
    return NodeFacts(**values, busy=api.busy_daemon(board))
