"""Replacing a node's files, undoing that, and power cuts in between. The directories are real; Docker is not."""

import itertools
import json
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from omega.apps.data import aside, kept, model, store
from omega.apps.data.model import NODE
from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.backup.restore import dump, replacement, undo
from omega.backup.restore.destinations import Destinations
from omega.backup.settings import BackupDirs
from omega.repository.errors import RestoreError
from omega.system import files, layout
from omega.system.errors import Failure

PRESENT = {"changed": "today", "later": "today", "same": "same", "app/conf": "today", "app/db/rows": "live"}
SAVED = {"changed": "monday", "deleted": "monday", "same": "same", "app/conf": "monday"}
DOCKER = SimpleNamespace(api=SimpleNamespace(containers=lambda **_: [], volumes=lambda: {"Volumes": []}))


class PowerCut(BaseException):
    pass


@pytest.fixture
def dirs(tmp_path, monkeypatch):
    dirs = BackupDirs(state=str(tmp_path / "state"), run=str(tmp_path / "run"))
    for name in ("APP_DATA", "APP_RUNTIME", "APP_VERSIONS", "REPLACED"):
        monkeypatch.setattr(layout, name, str(tmp_path / "srv" / name))
    monkeypatch.setattr(layout, "RESTORE_JOURNALS", dirs.restore_journals)
    monkeypatch.setattr(dump, "clean_up", lambda *_: None)
    dirs.create()
    return dirs


@pytest.fixture
def home(tmp_path):
    return fill(tmp_path / "home", PRESENT)


def fill(folder, texts):
    for name, text in texts.items():
        files.write(f"{folder}/{name}", text)
    return Path(folder)


def texts(folder):
    return {os.path.relpath(path, folder): Path(path).read_text() for path, _ in Tree(str(folder)).files()}


def restore(home, dirs, excluded=()):
    staged = fill(f"{replacement.open_staging(str(home))}/home", SAVED)
    return replacement.install(None, [replacement.Source(str(staged), Tree(str(home), list(excluded)))], {}, dirs)


def restored(excluded):
    return SAVED | {"app/db/rows": "live"} if excluded else SAVED


def is_cut(monkeypatch, step, action):
    """Run an action without power from its `step`th rename on. Return whether it had that many."""
    count = itertools.count()

    def cutting(real):
        def rename(*arguments):
            if next(count) >= step:
                raise PowerCut
            return real(*arguments)

        return rename

    with monkeypatch.context() as patch:
        for module, name in ((os, "rename"), (os, "replace"), (aside, "_exchange")):
            patch.setattr(module, name, cutting(getattr(module, name)))
        try:
            action()
        except PowerCut:
            return True
    return False


each_way = pytest.mark.parametrize("excluded", [[], ["app/db"]], ids=["whole", "by-entry"])


@each_way
def test_kept_restore_undoes_a_restore_and_can_be_undone_in_turn(home, dirs, excluded):
    home.chmod(0o750)
    restore(home, dirs, excluded)
    assert texts(home) == restored(excluded)
    for expected in (PRESENT, restored(excluded), PRESENT):
        (item,) = kept.read_all()
        assert (item.app, item.is_of_node, item.expires) == ("", True, None)
        assert str(home) in item.contents
        undo.undo(DOCKER, item.checkpoint, False, dirs)
        assert texts(home) == expected
    assert home.stat().st_mode & 0o777 == 0o750


@each_way
@pytest.mark.parametrize("has_exchange", [True, False])
@pytest.mark.parametrize("is_undo", [False, True])
def test_a_power_cut_at_any_rename_is_finished_or_undone(tmp_path, dirs, monkeypatch, excluded, has_exchange, is_undo):
    if not has_exchange:
        monkeypatch.setattr(aside, "_exchange", lambda *_: False)
    outcomes = set()
    for step in itertools.count():
        files.remove_tree(layout.APP_DATA)
        home = fill(tmp_path / f"home-{step}", PRESENT)
        first = restore(home, dirs, excluded) if is_undo else None

        def action(home=home, first=first):
            return undo.undo(DOCKER, first.id, False, dirs) if first else restore(home, dirs, excluded)

        if not is_cut(monkeypatch, step, action):
            break
        if has_exchange and not excluded:
            assert texts(home) in (PRESENT, SAVED), "a container that starts at boot sees no mixture"
        replacement.finish(DOCKER, dirs)
        assert not replacement.is_interrupted(dirs)
        assert texts(home) in (PRESENT, restored(excluded))
        outcomes.add(texts(home) == PRESENT)
        if texts(home) != PRESENT:
            undo.undo(DOCKER, store.read_all(NODE)[-1].id, False, dirs)
            assert texts(home) == PRESENT
    assert outcomes == {True, False}


def test_nothing_expires_or_is_deleted_while_a_journal_needs_it(home, dirs, monkeypatch):
    def cut(_swaps):
        raise PowerCut

    with monkeypatch.context() as patch, pytest.raises(PowerCut):
        patch.setattr(replacement, "_apply", cut)
        restore(home, dirs)
    monkeypatch.setattr(model, "LIFETIME", -60)
    store.expire()
    incoming, replaced = store.read_all(NODE)
    for item in (incoming, replaced):
        with pytest.raises(Failure, match="unfinished"):
            kept.delete(NODE, item.id)


def test_a_journal_waits_for_its_disk(home, dirs):
    journal = replacement.RestoreJournal(
        "then", {}, [replacement.Swap("/absent/new", "/absent/data", "/absent/old", 1)]
    )
    replacement._write(journal, dirs)
    with pytest.raises(RestoreError) as refused:
        replacement.finish(DOCKER, dirs)
    assert (refused.value.kind, replacement.is_interrupted(dirs)) == ("mounted", True)


def test_a_backup_can_neither_replace_nor_forge_kept_data(home, tmp_path, dirs):
    first = restore(home, dirs)
    srv = tmp_path / "srv"
    record = os.path.relpath(first.record, srv)
    staged = fill(f"{replacement.open_staging(str(srv))}/srv", {record: "forged", "www": "saved"})
    replacement.install(None, [replacement.Source(str(staged), Tree(str(srv)))], {}, dirs)
    assert (store.read_all(NODE)[0], (srv / "www").read_text()) == (first, "saved")
    assert Destinations().is_reserved(f"{naming.kept_of(NODE)}/1.json")


def test_an_undo_follows_no_link_that_has_replaced_a_parent(tmp_path, dirs):
    checkpoint = restore(fill(tmp_path / "shared/home", PRESENT), dirs)
    (tmp_path / "shared").rename(tmp_path / "private")
    (tmp_path / "shared").symlink_to("private")
    with pytest.raises(Failure, match="link"):
        undo.undo(DOCKER, checkpoint.id, False, dirs)
    assert texts(tmp_path / "private/home") == SAVED


def test_an_undo_keeps_the_present_ssh_keys(home, dirs):
    fill(home, {".ssh/authorized_keys": "old\n"})
    checkpoint = restore(home, dirs)
    fill(home, {".ssh/authorized_keys": "new\n"})
    undo.undo(DOCKER, checkpoint.id, False, dirs)
    assert texts(home)[".ssh/authorized_keys"] == "old\nnew\n"


@pytest.mark.parametrize(
    ("renames", "is_by_entry", "is_complete"),
    [
        ([], False, False),
        ([("made", "kept")], False, False),  # before the exchange
        ([("data", "kept")], False, True),
        ([("data", "kept"), ("made", "data")], False, True),
        ([("data/a", "kept/a")], True, True),
        ([("data/a", "kept/a"), ("made/a", "data/a")], True, True),
    ],
)
def test_the_interrupted_swap_of_an_earlier_release_is_finished(tmp_path, dirs, renames, is_by_entry, is_complete):
    paths = {"data": f"{tmp_path}/_data", "kept": f"{tmp_path}/_data.before-restore-1", "made": f"{tmp_path}/staging/x"}
    old = {"a": "today", "b": "today"}
    new = {"a": "monday", "c": "monday"}
    fill(paths["data"], old)
    fill(paths["made"], new)

    def resolved(pairs):
        return [[paths[name[:4]] + name[4:] for name in pair] for pair in pairs]

    journal = {"format": 1, "volume": "db", "begun": "then", "staging": f"{tmp_path}/staging", **paths}
    journal["inode"] = os.stat(paths["made"]).st_ino
    if is_by_entry:
        moves = [("data/a", "kept/a"), ("made/a", "data/a"), ("data/b", "kept/b"), ("made/c", "data/c")]
        journal["moves"] = resolved(moves)
    files.write(f"{dirs.restore_journals}/db.json", json.dumps(journal))
    os.makedirs(layout.REPLACED)
    os.symlink(paths["kept"], f"{layout.REPLACED}/before-restore-1")
    for source, target in resolved(renames):
        os.renames(source, target)

    replacement.finish(DOCKER, dirs)
    assert texts(paths["data"]) == (new if is_complete else old)
    assert [texts(item.path) for item in kept.read_all()] == ([old] if is_complete else [])
    assert not os.path.exists(journal["staging"])
