"""Lists the snapshots of nodes, and acknowledges those that have vanished."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from omega.backup import calls
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.session import Session


def acknowledge_snapshots(session: Session, names: list[str]) -> int:
    """Acknowledge the vanished snapshots of nodes, and return their number. Raise NodesFailed."""
    session.require_backups()
    counts: list[int] = []

    def call(row: Row) -> None:
        counts.append(session.node(row.name, row).invoke(calls.acknowledge_vanished))

    session.run(names, call, quiet=True).check()
    return sum(counts)


def list_snapshots(session: Session, names: list[str], volume: str) -> tuple[dict[str, list[dict[str, Any]]], Bulk]:
    """Return the snapshots of each reachable node, and the Bulk, for the caller to check."""
    session.require_backups()
    listed: dict[str, list[dict[str, Any]]] = {}

    def query(row: Row) -> None:
        snapshots = session.node(row.name, row).query(calls.list_snapshots, volume)
        listed[row.name] = [asdict(snapshot) for snapshot in snapshots]

    bulk = session.run(names, query, quiet=True)
    return {name: listed[name] for name in names if name in listed}, bulk
