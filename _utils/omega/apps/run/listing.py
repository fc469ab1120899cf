"""Reads the apps of a node for `rpiomega ps`. It imports little, because that command is short."""

from __future__ import annotations

from typing import Optional

from omega.apps.model import naming
from omega.apps.model.state import AppState
from omega.apps.model.version import AppVersion
from omega.apps.run import inspection, replicas
from omega.apps.run.runtime import App
from omega.system import files
from omega.system.schema import Name


def read_apps(new: list[str]) -> dict[Name, AppState]:
    """Return the state of each app on this node, and of the apps in `new`, whose first deployment is running."""
    return inspection.states() | {name: _read_new_state(name) for name in new}


def _read_new_state(name: str) -> AppState:
    """Return the services of an app during its first deployment, which installs its version only at the end."""
    text = files.read(naming.running_file_of(name))
    if not text:
        return AppState()
    return AppState(services=App(name).service_states(AppVersion.from_text(text)))


def read_pool() -> Optional[replicas.PoolState]:
    """Return this node's status of replication; None if it has no pool."""
    return replicas.read_status()
