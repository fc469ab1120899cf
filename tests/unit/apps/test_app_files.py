"""Versions, the master's records, and the directories of a move."""

import os
from dataclasses import replace
from pathlib import Path

import pytest
from simulated_apps import APP, bind, record_of, version_of

from omega.apps.migrate import directory
from omega.apps.model.version import ALWAYS, ONCE, AppVersion, ProjectFile
from omega.apps.records import record_store
from omega.apps.run.replicas import AUTO
from omega.system import files, service_data
from omega.system.errors import Failure


def test_no_password_is_in_a_traceback_or_reaches_a_candidate_node():
    secret = {"key": "hunter2"}
    version = version_of(logins=secret)
    version.services["web"]["labels"] = {service_data.LABEL: service_data.SHARED, **secret}
    version.compose["volumes"]["share"] = {"name": "share", "driver_opts": {"type": "cifs", "o": "password=hunter2"}}
    record = replace(record_of(version), routes=record_store.AppRoutes(secret), private_values=["hunter2"])
    assert "hunter2" not in repr([record, record_store.StackRecord(0, 0, compose=secret, files=secret)])
    assert "hunter2" not in version.without_settings().to_text()
    assert version.without_settings().paths() == version.paths()


@pytest.mark.parametrize(("policy", "count"), [(ALWAYS, 2), (ONCE, 1)])
def test_a_changed_file_makes_another_version_unless_it_is_sent_only_once(policy, count):
    ids = set()
    for digest in ("1", "2"):
        version = version_of(files={"/mnt/key": ProjectFile(policy, digest)})
        version.compose["secrets"] = {"key": {"file": "/mnt/key"}}
        version.services["web"]["secrets"] = [{"source": "key"}]
        labelled = version.with_images({}, {})
        assert labelled.with_images({}, {}) == labelled
        ids.add(labelled.id)
    assert len(ids) == count


def test_a_volume_of_an_image_does_not_hide_another_mount():
    version = version_of("web", [bind("/own")])
    version.services["web"].update(tmpfs=["/memory:size=1m"], volumes_from=["db:ro"])
    version.compose["services"]["db"] = {"image": "db", "labels": {}, "volumes": [bind("/shared")]}
    declared = {"web": ["/own/", "/memory", "/shared", "/rows", "/new"], "db": ["/rows"]}
    mounts = version.with_images({}, declared).services["web"]["volumes"]
    assert [mount["target"] for mount in mounts] == ["/own", "/new"]


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        ({"networks": {"proxy": {}, "own": {}}}, ("shop-web-1", "shop_own")),
        ({"network_mode": "host", "container_name": "store"}, ("store", "host")),
    ],
)
def test_a_route_prefers_the_own_network_of_an_app(service, expected):
    version = version_of()
    version.compose["networks"] = {"proxy": {"name": "proxy", "external": True}, "own": {"name": "shop_own"}}
    del version.services["web"]["network_mode"]
    version.services["web"].update(service)
    assert version.endpoint("web") == expected


def test_a_record_is_private_and_its_history_outlives_it(tmp_path, monkeypatch):
    monkeypatch.setattr(record_store, "PILLAR_CACHE", str(tmp_path))
    secrets = str(tmp_path)
    record = record_of(version_of(files={"/config": ProjectFile(ALWAYS, "1")}))
    stack = record_store.StackRecord(0, 0, compose={"services": {}})
    record_store.save(secrets, APP, record.to_text())
    record_store.save(secrets, "stack", stack.to_text())
    assert record_store.parse_all(record_store.read_all(secrets)) == {APP: record, "stack": stack}
    assert not [path for path in tmp_path.rglob("*") if path.stat().st_mode & 0o077]

    record_store.save(secrets, APP, None)
    earlier = Path(record_store.history_path(secrets, APP, record.version.id))
    assert earlier.read_text() == record.to_text()
    (tmp_path / "a.p").touch()
    record_store.delete_history(secrets, APP)
    assert not (tmp_path / "a.p").exists()
    assert not earlier.exists()
    assert list(record_store.read_all(secrets)) == ["stack"]


def test_the_history_keeps_the_versions_that_were_deployed_last(tmp_path, monkeypatch):
    monkeypatch.setattr(record_store, "HISTORY_LENGTH", 2)
    history = Path(record_store.history_path(str(tmp_path), APP))
    for second, image in enumerate(["one", "two", "one", "three"]):
        record_store.save(str(tmp_path), APP, record_of(version_of(image)).to_text())
        os.utime(history / version_of(image).id, (second, second))
    assert {path.name for path in history.iterdir()} == {version_of("one").id, version_of("three").id}


def test_a_node_gets_only_the_versions_of_its_own_apps():
    plain = {APP: record_of(version_of("$image")).to_text()}
    replicated = {APP: record_of(version_of(replicate=AUTO)).to_text()}
    assert AppVersion.from_text(record_store.apps_on(plain, "a")[APP]) == version_of("$image")
    assert not record_store.apps_on(plain, "b")
    assert not record_store.apps_on(replicated, "a")
    assert not record_store.replicated_apps(plain)
    assert list(record_store.replicated_apps(replicated)) == [APP]


def test_a_copy_takes_several_passes_one_at_a_time(tmp_path):
    staging = tmp_path / APP
    state = directory.read_state(str(staging))
    assert not state.has_data
    assert not state.is_file
    with directory.prepare(str(staging)):
        (staging / "rows").write_text("copied")
    with directory.prepare(str(staging)) as lock:
        assert files.locked(lock.name)
    assert (staging / "rows").read_text() == "copied"
    state = directory.read_state(str(staging))
    assert state.has_data
    assert state.size >= len("copied")


def test_a_copy_overwrites_no_other_data_through_a_link(tmp_path):
    (tmp_path / "photos").mkdir()
    (tmp_path / APP).symlink_to("photos")
    with pytest.raises(Failure):
        directory.prepare(str(tmp_path / APP))
