"""Restoring an app that has moved, or whose node is lost, on a simulated cluster."""

import time
from dataclasses import replace
from unittest.mock import Mock

import pytest
from simulated_apps import APP, FAULTS, FOLDER, OLD, TIMEOUT, SimulatedCluster, failing_runs, record_of, version_of

from omega.apps.model import naming
from omega.apps.records import placement_history, record_store
from omega.apps.records.placement_history import AppBackup
from omega.apps.run.preflight import NodeReport
from omega.apps.run.replicas import AUTO
from omega.plans import backups
from omega.plans.restore import AppRestoreOptions, prepare
from omega.system.errors import Refused
from rpiomega.apps import records
from rpiomega.backup import restore_app

BACKUP = AppBackup("a", "a", "disk", 100.0, ["0"], 1, [])


@pytest.fixture(autouse=True)
def _backups(monkeypatch):
    monkeypatch.setattr(backups, "list_all", lambda *_: {APP: [BACKUP]})


def lost(**fields):
    """Return a cluster whose node a has died after a backup."""
    cluster = SimulatedCluster(record_of(version_of(**fields)))
    cluster.session = Mock()
    cluster.back_up(["a"])
    cluster.cut_power("a")
    cluster.calls.clear()
    return cluster


def restore(cluster, node="b"):
    prepare(cluster, APP, AppRestoreOptions(TIMEOUT, node=node)).run(cluster)


def assert_restored(cluster):
    assert cluster.running == {"b": OLD}
    assert cluster.nodes["b"].data[FOLDER][0].node == "a"
    assert cluster.record.node == cluster.labels[naming.label_of(APP)] == "b"


@pytest.mark.parametrize("fault", FAULTS)
def test_an_app_leaves_a_dead_node_and_never_starts_empty(fault):
    for cluster in failing_runs(lost, restore, fault):
        assert not cluster.running or cluster.nodes["b"].data[FOLDER][0].node == "a"
        cluster.repair()
        restore(cluster)
        assert_restored(cluster)


@pytest.mark.parametrize("blocker", ["alive", "replicated", "shared path", "no --node", "unfinished move"])
def test_a_restore_that_would_abandon_or_replace_other_data_is_refused(blocker):
    cluster = lost(replicate=AUTO if blocker == "replicated" else "")
    if blocker == "alive":
        cluster.down.clear()
    elif blocker == "shared path":
        cluster.preflight_inspect = lambda *_: NodeReport(dependents=["gallery"])
    elif blocker == "unfinished move":
        cluster.labels[naming.label_of(APP)] = "b"
    with pytest.raises(Refused):
        restore(cluster, "" if blocker == "no --node" else "b")
    assert not cluster.nodes["b"].data


@pytest.mark.parametrize("has_older_data", [False, True])
def test_a_replaced_node_gets_an_app_that_it_had_not_backed_up(monkeypatch, has_older_data):
    cluster = lost()
    cluster.record = replace(cluster.record, node="b")
    cluster.labels = {naming.label_of(APP): "b"} if has_older_data else {}
    cluster.execute = lambda plan: plan.run(cluster)
    monkeypatch.setattr(restore_app, "SshCluster", lambda session: cluster)
    monkeypatch.setattr(records, "read", lambda session: {APP: cluster.record})
    assert restore_app.restore_moved_apps(None, ["m"], 200) == []
    assert restore_app.restore_moved_apps(None, ["b"], 50) == []
    assert not cluster.nodes["b"].data

    problems = restore_app.restore_moved_apps(None, ["b"], 200)
    if has_older_data:
        assert f"rpiomega restore app {APP} " in problems[0]
        assert not cluster.nodes["b"].data
    else:
        assert not problems
        assert_restored(cluster)


@pytest.mark.parametrize(("holder", "down", "is_skipped"), [("b", "a", True), ("b", "ab", False), ("a", "", False)])
def test_a_replaced_node_does_not_get_an_app_that_runs_elsewhere(monkeypatch, holder, down, is_skipped):
    cluster = lost(replicate=AUTO)
    cluster.labels = {naming.label_of(APP): holder}
    cluster.down = set(down)
    monkeypatch.setattr(restore_app, "SshCluster", lambda session: cluster)
    monkeypatch.setattr(records, "read_texts", lambda session: {APP: cluster.record.to_text()})
    assert (FOLDER in restore_app.data_of_other_nodes(None, "a")) == is_skipped


def test_the_master_remembers_an_apps_nodes_beyond_its_removal(tmp_path, monkeypatch):
    monkeypatch.setattr(record_store, "PILLAR_CACHE", str(tmp_path))
    secrets = str(tmp_path)
    before = time.time()
    for node in "aab":
        record_store.save(secrets, APP, record_of(version_of(), node=node).to_text())
    record_store.save(secrets, APP, None)
    record_store.delete_history(secrets, APP)
    record_store.save(secrets, APP, record_of(version_of(replicate=AUTO), node="m").to_text())
    recorded = placement_history.read(record_store.placement_history_path(secrets, APP))
    assert [assignment.node for assignment in recorded] == ["a", "b", placement_history.MANAGERS]
    assert placement_history.node_at(recorded, before) == "a"


def test_a_new_card_may_get_only_the_paths_that_its_own_apps_write(monkeypatch):
    record = lost().record
    mounts = [
        {"type": "bind", "source": path, "target": path} for path in ("/etc/pihole", "/etc", "/var/run/docker.sock")
    ]
    mounts.append({"type": "bind", "source": "/etc/ssh", "target": "/keys", "read_only": True})
    next(iter(record.version.services.values()))["volumes"] = mounts
    monkeypatch.setattr(records, "read_texts", lambda session: {APP: record.to_text(), "damaged": "{"})
    assert [path for path in restore_app.allowed_paths(None, "a") if not path.startswith(FOLDER)] == ["/etc/pihole"]
    assert not restore_app.allowed_paths(None, "b")
