"""No release rewinds a library, however its mount is spelled, and a restore adds what it lacks. Docker is simulated."""

import os
from dataclasses import replace
from pathlib import Path

import pytest
from simulated_docker import version_of
from test_app_checkpoints import activate, create_node
from test_app_kept import copy_in, write

from omega.apps.data import data_plans, file_servers, kept, libraries, store
from omega.apps.data.libraries import UNDECIDED
from omega.apps.data.model import ASIDE
from omega.apps.model.ownership import OWN
from omega.apps.model.trees import Tree
from omega.apps.model.version import keep_in_folder
from omega.apps.run import release
from omega.apps.run.release import ReleaseOptions
from omega.system.service_data import LABEL

SPELLINGS = ["volume", "external volume", "project", "host"]


@pytest.fixture
def node(tmp_path, monkeypatch):
    return create_node(tmp_path, monkeypatch)


class Album:
    """The app shop with a mount at /files, which was empty at its first deployment."""

    def __init__(self, node, spelling, label=""):
        self.spelling = spelling
        self.label = label
        self.path = {"volume": node.folder / "volumes/files", "project": node.folder / "files"}.get(spelling)
        if spelling == "host":
            self.path = node.root / "files"
        elif spelling == "external volume":
            self.path = node.add_volume("files")
            (self.path / "rows").unlink()
        assert not activate(self.version("old")).error

    def version(self, image):
        mount = {"type": "bind", "source": str(self.path), "target": "/files"}
        if "volume" in self.spelling:
            mount |= {"type": "volume", "source": "files"}
        version = version_of(image, service={"labels": {LABEL: self.label}})
        version.services["web"]["volumes"].append(mount)
        if self.spelling == "volume":
            version.compose["volumes"]["files"] = {"name": "shop_files"}
            keep_in_folder(version.compose, "files")
        elif self.spelling == "external volume":
            version.compose["volumes"]["files"] = {"name": "files", "external": True}
        elif self.spelling == "host":
            return replace(version, uses={str(self.path): UNDECIDED})
        return version

    def fill(self):
        for number in range(30):
            write(self.path / f"2026/{number}.jpg")
            write(self.path / f"2026/{number}.jpg.xmp")


def restore(node, version, saved, media=()):
    """Do the node's part of `restore app` for a backup with these files. Return the number of the added ones."""
    contents = [Tree(str(node.folder)), Tree(str(node.root), ["APP_DATA"])]
    data_plan = data_plans.for_backup(version, version, contents, media)
    incoming = store.open_incoming("shop", [*data_plan.trees, *data_plan.libraries], "a", 100.0)
    for tree in incoming.trees:
        copy_in(incoming, tree.path).mkdir(parents=True, exist_ok=True)
    for path in (*saved, node.folder / "volumes/db/rows"):
        write(copy_in(incoming, path), "saved")
    added = sum(kept.add_missing("shop", incoming.id, tree.path) for tree in data_plan.libraries)
    assert not release.activate(version, ReleaseOptions(0, ASIDE, data_plan.trees, incoming.id)).error
    return added


@pytest.mark.parametrize("spelling", SPELLINGS)
@pytest.mark.parametrize("is_empty_at_the_update", [False, True])
def test_a_rollback_leaves_a_mount_that_is_full_of_photos_by_now(node, spelling, is_empty_at_the_update):
    album = Album(node, spelling)
    if not is_empty_at_the_update:
        album.fill()
    checkpoint = activate(album.version("new")).checkpoint
    album.fill()
    photo = write(album.path / "new.jpg")
    assert str(album.path) in data_plans.for_checkpoint(album.version("old"), checkpoint).untouched
    assert not activate(album.version("old"), source=checkpoint).error
    assert photo.exists()
    assert node.journal == ["db", "old", "db", "old"]


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_a_failed_update_leaves_it_too_unless_a_label_calls_it_own_data(node, spelling):
    album = Album(node, spelling)
    album.fill()
    for label, stays in (("", True), (f"{OWN}:/files", False)):
        album.label = label
        activate(album.version("old"))
        checkpoint = activate(album.version("new")).checkpoint
        photo = write(album.path / f"{stays}.jpg")
        release.roll_back(album.version("old"), [], 0, checkpoint)
        assert photo.exists() == stays


def test_photos_are_found_below_more_folders_than_a_sample_has(node, monkeypatch):
    """Immich gives each user two levels of 256 folders."""
    monkeypatch.setattr(libraries, "SAMPLE_SIZE", 40)
    album = Album(node, "volume")
    for number in range(60):
        write(album.path / f"ada/{number:02x}/{number:02x}/{number}.jpg")
    assert libraries.find_unnamed(album.version("old")) == {str(album.path)}


def test_a_few_pictures_beside_settings_are_no_library(node):
    album = Album(node, "volume")
    for name in ("logo.png", "icon.png", "settings.json"):
        write(album.path / name)
    assert not data_plans.for_update(album.version("new")).untouched


def test_no_release_passes_over_the_database_in_a_guessed_library_unasked(node):
    album = Album(node, "volume")
    checkpoint = activate(album.version("new")).checkpoint
    album.fill()
    write(album.path / "catalogue.db")
    version = album.version("old")
    for data_plan in (
        data_plans.for_update(version),
        data_plans.for_checkpoint(version, checkpoint),
        data_plans.for_backup(version, version, [Tree(str(node.folder))], []),
    ):
        assert list(data_plan.unsaved) == [str(album.path)]


@pytest.mark.parametrize("spelling", SPELLINGS)
@pytest.mark.parametrize("remaining", [[], [".marker"], ["2026/edited.jpg", "new.jpg"]])
def test_a_restore_adds_what_a_library_lacks_and_replaces_nothing(node, spelling, remaining):
    album = Album(node, spelling, label="library:/files")
    version = replace(album.version("old"), uses={str(album.path): "library"})
    for name in remaining:
        write(album.path / name, "present")
    saved = ["2025/lost.jpg", "2026/lost.jpg", "2026/edited.jpg"]
    restore(node, version, [album.path / name for name in saved])
    found = {os.path.relpath(path, album.path): Path(path).read_text() for path, _ in Tree(str(album.path)).files()}
    assert found == dict.fromkeys(saved, "saved") | dict.fromkeys(remaining, "present")


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_a_restore_knows_a_library_by_its_backup_when_most_photos_are_lost(node, spelling):
    album = Album(node, spelling)
    present = [write(album.path / name, "present") for name in ("new.jpg", "captions.txt", "index.json")]
    written = "files" if spelling == "external volume" else str(album.path)
    assert restore(node, album.version("old"), [album.path / "lost.jpg", album.path / "captions.txt"], [written]) == 1
    assert [path.read_text() for path in present] == ["present"] * 3


@pytest.mark.parametrize("is_in_the_folder", [False, True])
def test_a_restore_also_completes_a_path_that_is_no_longer_own_data(node, is_in_the_folder):
    path = (node.folder if is_in_the_folder else node.root) / "state"
    activate(version_of("new", [path], service={"labels": {LABEL: "disposable"}}))
    write(path / "marker", "present")
    earlier = version_of("old", [] if is_in_the_folder else [path])
    assert restore(node, earlier, [path / "marker", path / "lost"]) == 1
    assert ((path / "marker").read_text(), (path / "lost").read_text()) == ("present", "saved")


def test_a_restore_also_completes_a_share_in_the_apps_own_data(node, monkeypatch):
    inbox = node.root / "state/inbox"
    version = version_of(binds=[inbox.parent])
    activate(version)
    monkeypatch.setattr(file_servers, "shares", lambda: {str(inbox): "Samba"})
    scan = write(inbox / "scan", "present")
    assert restore(node, version, [scan, inbox / "lost"]) == 1
    assert (scan.read_text(), (inbox / "lost").read_text()) == ("present", "saved")
