"""The master's records, and the directories of a move."""

import os
from dataclasses import replace
from pathlib import Path

import pytest
from simulated_apps import APP, record_of, version_of

from omega.apps import naming, record_store
from omega.apps.replicas import AUTO
from omega.apps.transfer import directory
from omega.apps.version import ALWAYS, AppVersion, ProjectFile
from omega.core.errors import Failure


def test_a_record_is_private_and_its_history_outlives_it(tmp_path):
    secrets = str(tmp_path)
    record = record_of(version_of(files={"/config": ProjectFile(ALWAYS, "1")}))
    stack = replace(record, version=None)
    record_store.save(secrets, APP, record)
    record_store.save(secrets, "stack", stack)
    record_store.write(secrets, "damaged", "{")
    assert record_store.parse_all(record_store.read_all(secrets)) == {APP: record, "stack": stack}
    assert not [path for path in tmp_path.rglob("*") if path.stat().st_mode & 0o077]
    assert "hunter2" not in repr(record)

    record_store.save(secrets, APP, None)
    earlier = Path(record_store.history_path(secrets, APP, record.version.id))
    assert earlier.read_text() == record.to_text()
    record_store.delete_history(secrets, APP)
    assert not earlier.exists()
    assert list(record_store.read_all(secrets)) == ["damaged", "stack"]


def test_the_history_keeps_the_versions_that_were_deployed_last(tmp_path, monkeypatch):
    monkeypatch.setattr(record_store, "HISTORY_LENGTH", 2)
    history = Path(record_store.history_path(str(tmp_path), APP))
    for second, image in enumerate(["one", "two", "one", "three"]):
        record_store.save(str(tmp_path), APP, record_of(version_of(image)))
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


def prepare(path):
    staging, lock = directory.prepare(str(path))
    lock.close()
    return Path(staging)


@pytest.fixture
def copy(tmp_path):
    """The installed copy of an unfinished move from the node a."""
    path = tmp_path / APP
    (prepare(path) / "rows").write_text("copied")
    directory.install(str(path), "a")
    return path


def test_an_untouched_copy_is_reused(copy):
    before = directory.read_state(str(copy))
    assert (before.has_data, before.copied_from, before.modified) == (True, "a", False)
    assert (prepare(copy) / "rows").read_text() == "copied"
    after = directory.read_state(str(copy))
    assert not after.has_data
    assert after.staged == before.size > 0
    directory.install(str(copy), "a")
    assert (copy / "rows").exists()


def write_later(copy):
    os.utime(f"{naming.move_directory_of(str(copy))}/origin", (0, 0))  # a real write may have the same timestamp


def finalize(copy):
    directory.finalize(str(copy))


def replace_directory(copy):
    former = copy.rename(copy.with_name("former"))
    copy.mkdir()
    (former / "rows").rename(copy / "rows")


@pytest.mark.parametrize("change", [write_later, finalize, replace_directory])
def test_no_other_data_is_overwritten(copy, change):
    change(copy)
    with pytest.raises(Failure):
        prepare(copy)
    with pytest.raises(Failure):
        directory.install(str(copy), "a")
    assert (copy / "rows").read_text() == "copied"


@pytest.mark.parametrize(("change", "place"), [(write_later, "shop.moved"), (finalize, APP), (replace_directory, APP)])
def test_a_rollback_renames_its_own_copy_only(copy, change, place):
    change(copy)
    directory.retire_copy(str(copy))
    assert (copy.with_name(place) / "rows").read_text() == "copied"


def test_a_retired_directory_does_not_replace_an_earlier_one(copy):
    first = directory.retire(str(copy))
    assert directory.retire(str(copy)) == ""
    (copy / "later").mkdir(parents=True)
    second = directory.retire(str(copy))
    assert Path(first, "rows").exists()
    assert Path(second, "later").exists()
