"""Reads the apps of a node for `rpiomega ps`."""

from __future__ import annotations

from omega.apps.model.state import AppState
from omega.apps.run import control, inspection
from omega.system.schema import Name


def read_apps(new: list[str]) -> dict[Name, AppState]:
    """Return the state of each app on this node, and of the apps in `new`, whose first deployment is running."""
    return inspection.states() | {name: control.read_new_state(name) for name in new}
