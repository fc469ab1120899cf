"""The managers' schedule gives nodes back to service, and starts services that a dead move of a volume has stopped."""

import importlib.util
from pathlib import Path

import pytest
from salt.exceptions import CommandExecutionError

from omega.swarm import maintenance
from omega.swarm.api import SwarmError

MODULE = Path(__file__).parents[2] / "_modules" / "swarm_tasks.py"


def test_a_service_that_cannot_be_started_keeps_no_node_in_maintenance(monkeypatch):
    spec = importlib.util.spec_from_file_location("swarm_tasks", MODULE)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.__opts__ = {"id": "rpiomega-1"}
    ended = []

    def restart_abandoned(engine, store):
        raise SwarmError("refused", "service db: its label cannot be read")

    monkeypatch.setattr(module, "_engine", lambda: None)
    monkeypatch.setattr(module, "_store", lambda: None)
    monkeypatch.setattr(module, "restart_abandoned", restart_abandoned)
    monkeypatch.setattr(maintenance, "end_due", lambda engine, store: ended.append("rpiomega-3") or ended)
    with pytest.raises(CommandExecutionError, match="label cannot be read"):
        module.end_maintenance()
    assert ended == ["rpiomega-3"]
