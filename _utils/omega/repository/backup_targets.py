"""The targets of backups: the disk at home, and the bucket. A run saves the same groups to each target."""

from __future__ import annotations

import socket
import urllib.parse
from collections.abc import Iterable
from typing import Any

from omega.system import polling, rfc3339

DISK = "disk"
BUCKET = "bucket"
CONNECT_TIMEOUT = 5.0  # seconds; also bridges a restart of the disk's server


def connection_problem(url: str) -> str:
    """Return why the server of a URL accepts no connection; "" if it does, or for a local path.

    restic and B2's library would retry for minutes, while the other target may work.
    """
    parts = urllib.parse.urlsplit(url.removeprefix("rest:").removeprefix("s3:"))
    if not parts.hostname:
        return ""
    address = (parts.hostname, parts.port or (80 if parts.scheme == "http" else 443))
    try:
        connection = polling.until(
            lambda: socket.create_connection(address, CONNECT_TIMEOUT),
            CONNECT_TIMEOUT,
            parts.netloc,
            retry_on=lambda error: isinstance(error, OSError),
            failure=lambda timeout: timeout.error,
            extend=False,
        )
    except OSError as error:
        return f"{parts.netloc}: {error.strerror or error}"
    connection.close()
    return ""


def merge(targets: Iterable[list[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Merge the snapshots of a node's targets, which are given nearest first. Return them oldest first.

    Each run comes from a single target: the nearest of those that have most of its snapshots.
    """
    best: dict[str, list[dict[str, Any]]] = {}
    for snapshots in targets:
        runs: dict[str, list[dict[str, Any]]] = {}
        for snapshot in snapshots:
            run = next((tag for tag in snapshot.get("tags") or () if tag.startswith("run=")), snapshot["id"])
            runs.setdefault(run, []).append(snapshot)
        for run, members in runs.items():
            if len(members) > len(best.get(run, ())):
                best[run] = members
    merged = [snapshot for members in best.values() for snapshot in members]
    return sorted(merged, key=lambda snapshot: (rfc3339.seconds(snapshot["time"]), snapshot["time"]))
