"""The managers' schedule gives nodes back to service, and starts services that a dead move of a volume has stopped."""

import importlib.util
from pathlib import Path
from unittest.mock import MagicMock

import pytest
from salt.exceptions import CommandExecutionError

from omega.cluster.swarm import maintenance
from omega.cluster.swarm.api import SwarmEntry, SwarmError
from omega.cluster.swarm.nodes.labels import HELD, MEMBER, REMOTE
from omega.cluster.swarm.record import SwarmMembership
from omega.system.remote_placement import AT_HOME

MODULE = Path(__file__).parents[3] / "_modules" / "swarm_tasks.py"


@pytest.fixture
def module():
    spec = importlib.util.spec_from_file_location("swarm_tasks", MODULE)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.__opts__ = {"id": "rpiomega-1"}
    return module


def test_a_service_that_cannot_be_started_keeps_no_node_in_maintenance(module, monkeypatch):
    ended = []

    def confirm(engine, store, peers):
        raise SwarmError("refused", "service db: its label cannot be read")

    monkeypatch.setattr(module, "_needs_reconciling", lambda engine, store: False)
    monkeypatch.setattr(module, "_engine", MagicMock)
    monkeypatch.setattr(module, "_store", lambda: None)
    module.__salt__ = {}
    monkeypatch.setattr(module.data_labels, "confirm", confirm)
    monkeypatch.setattr(maintenance, "end_due", lambda engine, store: ended.append("rpiomega-3") or ended)
    with pytest.raises(CommandExecutionError, match="label cannot be read"):
        module.end_maintenance()
    assert ended == ["rpiomega-3"]


@pytest.mark.parametrize(
    ("hostname", "availability", "calls"),
    [("db", "active", 1), ("db", "drain", 0), ("evil", "active", 0), ("kitchen", "active", 0)],
)
def test_the_schedule_reconciles_the_nodes_if_a_hostname_is_stolen(module, monkeypatch, hostname, availability, calls):
    engine, store, reconcile = MagicMock(), MagicMock(), MagicMock()
    engine.nodes.return_value = [SwarmEntry("id", hostname, "worker", availability, "ready", labels={MEMBER: "true"})]
    store.snapshot().published = {"evil": SwarmMembership("id")}
    module.__pillar__ = {"rpiomega": {"nodes": {"db": {}, "evil": {}}}}
    module.__salt__ = {"swarm.reconcile_nodes": reconcile}
    monkeypatch.setattr(module, "_engine", lambda: engine)
    monkeypatch.setattr(module, "_store", lambda: store)
    for name in ("data_labels", "swarm_maintenance"):
        monkeypatch.setattr(module, name, MagicMock())
    module.end_maintenance()
    assert reconcile.call_count == calls


@pytest.mark.parametrize(
    ("labels", "availability", "published", "constraints", "due"),
    [
        ({MEMBER: "true", REMOTE: "false"}, "active", "id", [], True),
        ({MEMBER: "true", REMOTE: "true"}, "drain", "id", [AT_HOME], False),
        ({MEMBER: "true", REMOTE: "true", HELD: "drain:active"}, "drain", "id", [AT_HOME], True),
        ({}, "active", "former", [AT_HOME], True),
        ({HELD: "pause:active"}, "pause", "former", [AT_HOME], False),
        ({HELD: "pause:active"}, "pause", "id", [AT_HOME], True),
    ],
)
def test_the_schedule_confines_services_and_admits_or_pauses_nodes(
    module, labels, availability, published, constraints, due
):
    engine, store = MagicMock(), MagicMock()
    engine.nodes.return_value = [SwarmEntry("id", "vps", "worker", availability, "ready", labels=labels)]
    spec = {"Name": "web", "Mode": {"Replicated": {}}, "TaskTemplate": {"Placement": {"Constraints": constraints}}}
    engine.services.return_value = [{"ID": "web", "Spec": spec}]
    store.snapshot().published = {"vps": SwarmMembership(published)}
    module.__pillar__ = {"rpiomega": {"nodes": {"vps": {}}}}  # older than the node's role
    assert module._needs_reconciling(engine, store) == due
