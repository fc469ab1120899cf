"""Ask the other managers about an app directly, for the decisions in which Consul may be wrong or absent."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass

from omega.apps.run import replicas
from omega.apps.run.replicas import ReplicationError

TIMEOUT = 2.0  # seconds for each manager


@dataclass(frozen=True)
class ReplicationPeer:
    """A manager that responds. `epoch`: of the newest record that it knows; `is_running`: it may write the app."""

    node: str
    epoch: int
    is_running: bool


def ask(app: str, own_node: str) -> list[ReplicationPeer]:
    """Return the other managers that respond."""
    found = []
    for node in replicas.settings()["managers"]:
        if node != own_node:
            with contextlib.suppress(ReplicationError):
                answer = replicas.call(node, "describe", app, timeout=TIMEOUT)
                found.append(ReplicationPeer(node, answer["epoch"], answer["is_running"]))
    return found


def require_no_rival(app: str, own_node: str, epoch: int) -> None:
    """Raise ReplicationError if another manager runs an app, or knows of data that is newer than `epoch`."""
    for peer in ask(app, own_node):
        if peer.is_running:
            raise ReplicationError("refused", f"{peer.node} runs {app}", "rpiomega status")
        if peer.epoch > epoch:
            raise ReplicationError("refused", f"{peer.node} knows of newer data of {app}", "rpiomega status")
