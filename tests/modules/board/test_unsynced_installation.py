"""The first installation syncs once, with a real apt and dpkg. A stand-in for the power cut empties every new file."""

import subprocess

import flat_repository
import pytest

from omega.system import apt

NAMES = ["engine", "library", "owners"]


class PowerCut(BaseException):
    pass


@pytest.fixture
def repository(tmp_path, monkeypatch):
    """Offers `engine`, which needs `library`. The board has `owners` 1, with an edited configuration file."""
    found = flat_repository.made(tmp_path, monkeypatch)
    offer(found, "1")
    apt.install(["owners"])
    (tmp_path / "root/etc/owners").write_text("edited")
    return found


def offer(repository, version, needs="library"):
    versions = dict.fromkeys(NAMES, version)
    repository.offer("1:1", others=versions, depends={"engine": needs}, files=NAMES)
    apt.must_update()


def contents(tmp_path):
    return {f"{path.parent.name}/{path.name}": path.read_text() for path in (tmp_path / "root").glob("*/*")}


def install_until_the_cut(tmp_path, monkeypatch, package="engine"):
    def cut():
        raise PowerCut

    with monkeypatch.context() as patch, pytest.raises(PowerCut):
        patch.setattr(apt.os, "sync", cut)
        apt.install_unsynced([package])
    for name in ("engine", "library"):
        for path in (tmp_path / "root").glob(f"*/{name}*"):
            path.write_text("")


def test_a_finished_installation_needs_no_repair(repository, tmp_path):
    apt.install_unsynced(["engine"])
    assert (contents(tmp_path)["bin/library"], apt.interrupted(), apt.repair()) == ("1", False, False)


@pytest.mark.parametrize("offered", ["1", "2"])
def test_the_repair_returns_every_file_and_keeps_the_owners_edit(repository, tmp_path, monkeypatch, offered):
    install_until_the_cut(tmp_path, monkeypatch)
    offer(repository, offered)
    assert (apt.missing(NAMES), apt.interrupted()) == ([], True)

    assert apt.repair()

    found = contents(tmp_path)
    assert {found[f"{folder}/{name}"] for folder in ("bin", "etc") for name in ("engine", "library")} == {offered}
    assert (found["etc/owners"], apt.missing(NAMES), apt.interrupted()) == ("edited", [], False)


def test_a_cut_before_a_dependency_was_unpacked(repository, tmp_path, monkeypatch):
    install_until_the_cut(tmp_path, monkeypatch)
    subprocess.run(["dpkg", "--purge", "engine", "library"], check=True)
    subprocess.run(["dpkg", "--unpack", *repository.folder.glob("engine_*")], check=True)
    (tmp_path / "root/etc/engine.dpkg-new").write_text("")

    assert apt.repair()

    assert (contents(tmp_path)["etc/engine"], contents(tmp_path)["bin/library"], apt.missing(NAMES)) == ("1", "1", [])


def test_a_repair_without_the_packages_fails_and_stays_due(repository, tmp_path, monkeypatch):
    install_until_the_cut(tmp_path, monkeypatch)
    for path in repository.folder.glob("engine_*"):
        path.unlink()
    with pytest.raises(apt.AptError, match="a power cut may have damaged"):
        apt.repair()
    assert apt.interrupted()


def test_a_package_that_the_board_has_is_upgraded_with_syncs(repository, tmp_path, monkeypatch):
    offer(repository, "2", needs="library, owners (>= 2)")
    finish = apt._finish
    before_unsynced = []

    def watched(*command, **options):
        if any("unsafe-io" in word for word in command):
            before_unsynced.append(contents(tmp_path))
        return finish(*command, **options)

    monkeypatch.setattr(apt, "_finish", watched)
    apt.install_unsynced(["engine"])

    assert [(found["bin/owners"], "bin/engine" in found) for found in before_unsynced] == [("2", False)]
    assert (apt.missing(NAMES), contents(tmp_path)["etc/owners"]) == ([], "edited")


def test_outdated_lists_are_updated(repository, tmp_path):
    repository.offer("1:1", others=dict.fromkeys([*NAMES, "new"], "1"), files=["new"])
    apt.install_unsynced(["new"])
    assert (contents(tmp_path)["bin/new"], apt.interrupted()) == ("1", False)


def test_the_configuration_that_a_removed_package_has_left_is_not_put_at_risk(repository, tmp_path, monkeypatch):
    subprocess.run(["dpkg", "--remove", "owners"], check=True)
    monkeypatch.delattr(apt, "_close_journal")
    apt.install_unsynced(["engine", "owners"])
    assert (contents(tmp_path)["etc/owners"], apt.missing(NAMES), apt.interrupted()) == ("edited", [], False)


def test_a_repair_that_cannot_reset_the_configuration_files_stays_due(repository, tmp_path, monkeypatch):
    install_until_the_cut(tmp_path, monkeypatch)
    finish = apt._finish
    locked = apt.Result(2, "dpkg: error: dpkg frontend lock was locked by another process with pid 7")

    def busy(*command, **options):
        return locked if "--force-confnew" in command else finish(*command, **options)

    with monkeypatch.context() as patch, pytest.raises(apt.AptError, match="pid 7"):
        patch.setattr(apt, "_finish", busy)
        patch.setattr(apt, "LOCK_TIMEOUT", 0)
        apt.repair()
    assert apt.repair()
    assert contents(tmp_path)["etc/engine"] == "1"
