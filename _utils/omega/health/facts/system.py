"""The section ``system``: a node's load, its units, and what was applied to it."""

from __future__ import annotations

import glob
import os

from omega.agent.board import Board
from omega.board import mark, security_updates, usage
from omega.board.formula import revisions
from omega.health.facts.model import FactsRequest, SystemFacts
from omega.health.facts.swarm import Engine
from omega.health.monitoring.alerts import MonitoringHealth, read_monitoring_health
from omega.system import events

B2 = "/usr/local/bin/b2"
UNITS = ("docker", "salt-minion", "salt-master")


def read(board: Board, request: FactsRequest, engine: Engine) -> SystemFacts:
    """Return the section."""
    monitoring = MonitoringHealth()
    if request.has_prometheus or request.has_alertmanager:
        monitoring = read_monitoring_health(board, request.has_prometheus, request.has_alertmanager)
    return SystemFacts(
        blank=not mark.of_board(board).node,
        usage=usage.read(board),
        services=_services(board),
        b2=_b2(board.path(B2)),
        log=events.read(board.path(events.PATH)),
        has_failed_security_updates=bool(security_updates.failing_since(board.path(security_updates.STAMPS))),
        applied=revisions.read(board.path(revisions.PATH)),
        monitoring=monitoring,
    )


def _services(board: Board) -> dict[str, bool]:
    """Salt takes minutes to start on a slow board. A unit that waits for its next start has crashed."""
    found = {}
    for unit, values in board.units(UNITS, ["LoadState", "SubState"]).items():
        if values.get("LoadState") == "loaded":
            found[unit] = values["SubState"].startswith(("start", "running", "reload"))
    return found


def _b2(command: str) -> str:
    """Return the b2 command's version from its package metadata; running it takes seconds on a small board."""
    folder = os.path.dirname(os.path.dirname(os.path.realpath(command)))
    for path in glob.glob(f"{glob.escape(folder)}/lib/python3*/site-packages/b2-*.dist-info"):
        return os.path.basename(path)[len("b2-") : -len(".dist-info")]
    return ""
