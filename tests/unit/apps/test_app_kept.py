"""What a release takes from an app is kept. Directories, rsync and restic are real; tests/search cuts the power."""

import errno
import os
from pathlib import Path

import pytest
from simulated_docker import version_of
from test_app_checkpoints import activate, create_node, fail, kept_of, set_up_backups, update

from omega.apps.data import aside, backends, data_plans, file_access, kept, model, store
from omega.apps.data.model import ASIDE, BACKUP, COPY, DISPLACED, FAILED, REPLACED, RESTORE
from omega.apps.migrate import departure
from omega.apps.model import naming
from omega.apps.model.ownership import LIBRARY, OWN
from omega.apps.model.trees import Tree
from omega.apps.run import control, release, starter
from omega.apps.run.release import ReleaseOptions
from omega.system import files, layout
from omega.system.errors import Failure


@pytest.fixture
def node(tmp_path, monkeypatch):
    return create_node(tmp_path, monkeypatch)


@pytest.fixture
def photos(node):
    return node.root / "photos"


def write(path, text="text"):
    files.write(str(path), text)
    return path


def copy_in(checkpoint, path):
    return Path(checkpoint.place_of(str(path)))


def stage(node, version, *paths):
    """Return the options that restore a backup in which the app's folder and these paths have the file `day`."""
    trees = data_plans.for_backup(
        node.app.installed(), version, [Tree(str(path)) for path in (node.folder, *paths)], []
    ).trees
    incoming = store.open_incoming("shop", trees, "a", 100.0)
    for tree in trees:
        write(copy_in(incoming, tree.path) / "day", "monday")
    (copy_in(incoming, node.folder) / "volumes/db").mkdir(parents=True)
    return ReleaseOptions(0, ASIDE, trees, incoming.id)


@pytest.mark.parametrize("kind", [COPY, BACKUP])
def test_the_new_files_of_a_rewind_are_counted_never_expire_and_can_be_put_back(node, photos, monkeypatch, kind):
    if kind == BACKUP:
        set_up_backups(node)
    write(photos / "old.jpg")
    update("old", [photos])
    checkpoint = update("new", [photos], kind).checkpoint
    added = [write(photos / name) for name in ("album/a.jpg", "b.jpg", "index.db-wal")]
    os.chown(photos / "album", 1000, 1000)
    release.roll_back(version_of("old", [photos]), [], 0, checkpoint)
    monkeypatch.setattr(model, "LIFETIME", 0)
    store.expire()
    (displaced,) = kept_of(DISPLACED)
    assert displaced.counts == {str(photos): 3}

    write(photos / "b.jpg", "newer")
    assert kept.put_back("shop", displaced.id) == 2
    assert [path.exists() for path in added] == [True, True, False]
    assert (photos / "b.jpg").read_text() == "newer"
    assert (photos / "album").stat().st_uid == 1000


@pytest.mark.parametrize("is_link", [False, True])
def test_a_file_or_link_in_place_of_a_directory_keeps_only_its_files_from_returning(node, photos, is_link):
    photos.mkdir()
    update("old", [photos])
    checkpoint = update("new", [photos]).checkpoint
    added = [write(photos / name) for name in ("a.jpg", "letters/2024/draft", "z.jpg")]
    release.roll_back(version_of("old", [photos]), [], 0, checkpoint)
    if is_link:
        (photos / "letters").symlink_to(node.root)
    else:
        write(photos / "letters")
    assert kept.put_back("shop", kept_of(DISPLACED)[0].id) == 1
    assert [path.exists() for path in added] == [True, False, True]


def test_kept_restore_brings_back_the_file_that_restore_file_has_replaced(node, photos):
    letter = write(photos / "album/letter", "final")
    update("old", [photos])
    os.makedirs(naming.gate_of("shop"), exist_ok=True)
    saved = write(node.root / "download/letter", "draft")
    access = file_access.MountAccess(file_access.AppFile("shop", str(photos), "album/letter"))
    replaced = file_access.restore(access, str(saved)).kept
    assert (letter.read_text(), kept_of(REPLACED)) == ("draft", [replaced])

    with letter.open(), pytest.raises(Failure, match="open"):
        kept.undo_file_restore("shop", replaced.id)
    kept.undo_file_restore("shop", replaced.id)
    (in_turn,) = kept_of(REPLACED)
    assert (letter.read_text(), copy_in(in_turn, letter).read_text()) == ("final", "draft")


def test_a_rollback_also_keeps_the_new_files_in_the_apps_folder_for_good(node):
    update("old")
    checkpoint = update("new").checkpoint
    upload = write(node.folder / "volumes/db/upload.txt")
    update("old", restore=checkpoint)
    assert copy_in(kept_of(DISPLACED)[0], upload).exists()


@pytest.mark.parametrize("is_full", [False, True])
def test_a_failed_versions_new_file_is_only_in_its_copy_if_the_card_is_full(node, monkeypatch, is_full):
    update("old")
    checkpoint = update("new").checkpoint
    upload = write(node.folder / "volumes/db/upload.jpg")
    save = store.save

    def save_and_fill(app, draft):
        saved = save(app, draft)
        monkeypatch.setattr(files, "free_bytes", lambda path: 0 if is_full else 10**12)
        return saved

    monkeypatch.setattr(store, "save", save_and_fill)
    release.roll_back(version_of("old"), [], 0, checkpoint)
    assert not upload.exists()
    assert copy_in(kept_of(FAILED)[0], upload).exists()
    assert [copy_in(item, upload).exists() for item in kept_of(DISPLACED)] == ([] if is_full else [True])


def test_changed_files_are_set_aside_if_a_failed_version_cannot_be_copied(node, photos, monkeypatch):
    letter = write(photos / "letter", "draft")
    update("old", [photos])
    checkpoint = update("new", [photos]).checkpoint
    letter.write_text("final")
    monkeypatch.setattr(backends.LocalCopy, "save", fail)
    release.roll_back(version_of("old", [photos]), [], 0, checkpoint)
    assert letter.read_text() == "draft"
    assert copy_in(kept_of(DISPLACED)[0], letter).read_text() == "final"


@pytest.mark.parametrize("kind", [COPY, BACKUP])
def test_own_data_in_a_library_in_own_data_returns_and_the_library_does_not(node, photos, kind):
    if kind == BACKUP:
        set_up_backups(node)
    binds = [photos, photos / "library", photos / "library/index"]
    written = [write(path / "file", "old") for path in binds]
    old, new = (version_of(image, binds, uses={str(photos): OWN, str(binds[1]): LIBRARY}) for image in ("old", "new"))
    activate(old)
    checkpoint = activate(new, kind).checkpoint
    for path in written:
        path.write_text("new")
    release.roll_back(old, [], 0, checkpoint)
    assert [path.read_text() for path in written] == ["old", "new", "old"]


def test_a_restore_keeps_the_present_data_from_which_the_app_can_start_again(node, photos):
    day = write(photos / "day", "friday")
    update("new", [photos])
    old = version_of("old", [photos])
    assert not release.activate(old, stage(node, old, photos)).error
    assert day.read_text() == "monday"
    (before,) = store.read_all("shop")
    assert before.expires is None
    assert not update("new", [photos], ASIDE, before.id).error
    assert day.read_text() == "friday"
    assert copy_in(kept_of(RESTORE)[0], day).read_text() == "monday"


def test_a_restored_version_that_fails_gives_way_to_the_present_one(node, photos):
    day = write(photos / "day", "friday")
    update("new", [photos])
    old = version_of("crashing", [photos])
    assert not release.activate(old, stage(node, old, photos)).is_active
    assert node.journal == ["db", "new", "db", "new"]
    assert day.read_text() == "friday"
    assert [item.reason for item in store.read_all("shop")] == [FAILED]


def test_a_path_that_gets_a_second_writer_after_the_plan_is_not_replaced(node, photos):
    scan = write(photos / "inbox/scan")
    version = version_of(binds=[photos])
    activate(version)
    options = stage(node, version, photos)
    node.add_container("scanner", Mounts=[{"Source": str(photos), "RW": True}])
    assert not release.activate(version, options).has_run
    assert scan.exists()


def test_data_that_is_staged_only_in_part_replaces_nothing(node, photos):
    photo = write(photos / "a.jpg")
    version = version_of(binds=[photos])
    activate(version)
    options = stage(node, version, photos)
    files.remove_tree(store.find(node.app, options.source).place_of(str(photos)))
    assert not release.activate(version, options).has_run
    assert photo.exists()


def test_a_restore_ends_a_rollback_that_cannot_finish_and_no_version_starts_on_what_that_left(node, monkeypatch):
    update("old")
    monkeypatch.setattr(backends.LocalCopy, "restore", fail)
    update("crashing")
    release.receive(version_of("old"), stage(node, version_of("old")))
    starter.start_once(node.app)
    assert node.running == {"db", "old"}
    assert [item.version for item in kept_of(RESTORE)] == [""]


def test_nothing_starts_an_app_that_is_leaving_its_node(node):
    update("old")
    departure.begin("shop", "b")
    commands = [
        lambda: control.start("shop", [], 0, restart=True),
        lambda: starter.start_once(node.app),
        lambda: update("new"),
    ]
    for command in commands:
        with pytest.raises(Failure):
            command()
    assert not node.running


def test_the_checkpoint_of_an_unfinished_release_cannot_be_deleted(node):
    update("old")
    checkpoint = update("slow").checkpoint
    with pytest.raises(Failure):
        kept.delete("shop", checkpoint)


def test_what_is_kept_on_an_absent_disk_stays_listed(node, photos):
    node.mounted.append(str(photos))
    update("old", [photos])
    store.displace(node.app, {str(photos): [str(write(photos / "a.jpg"))]})
    node.mounted.clear()
    photos.rename(node.root / "unplugged")
    store.expire()
    assert kept_of(DISPLACED)


def test_kept_data_follows_the_apps_folders_to_another_disk(node, photos, monkeypatch):
    update("old", [photos])
    checkpoint = update("new", [photos]).checkpoint
    photo = write(photos / "a.jpg")
    store.displace(node.app, {str(photos): [str(photo)]})
    monkeypatch.setattr(layout, "APP_DATA", str(Path(layout.APP_DATA).rename(node.root / "ssd")))
    store.expire()
    assert copy_in(kept_of(DISPLACED)[0], photo).exists()
    with pytest.raises(Failure):
        data_plans.for_checkpoint(version_of("old", [photos]), checkpoint)


def test_renames_overwrite_nothing_and_follow_no_link(tmp_path):
    write(tmp_path / "staged/file", "staged")
    write(tmp_path / "staged/sub/file")
    write(tmp_path / "live/file", "added meanwhile")
    (tmp_path / "outside").mkdir()
    (tmp_path / "live/sub").symlink_to(tmp_path / "outside")
    aside.move_tree(Tree(str(tmp_path / "staged")), str(tmp_path / "live"))
    assert {path.read_text() for path in (tmp_path / "live").glob("file*")} == {"staged", "added meanwhile"}
    assert not os.listdir(tmp_path / "outside")


def test_a_file_system_that_refuses_a_rename_gets_a_copy(node, photos, monkeypatch):
    def rename_within_a_directory(source, target, rename=os.rename):
        if os.path.dirname(source) != os.path.dirname(target):
            raise OSError(errno.EXDEV, "as mergerfs does")
        rename(source, target)

    os.chown(write(photos / "album/a.jpg"), 1000, 1000)
    monkeypatch.setattr(os, "rename", rename_within_a_directory)
    aside.move_tree(Tree(str(photos)), str(node.root / "aside"))
    assert (node.root / "aside/album/a.jpg").stat().st_uid == 1000
    assert not os.listdir(photos)
