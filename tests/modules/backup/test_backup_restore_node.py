"""Restoring a node on a new board: saved data is restored, and skipped paths are listed."""

import os
import pathlib
import shutil
import subprocess
import types

import backup_site
import pytest
from backup_repository import picture, restore_fails
from dockerds import missing

from omega.backup.restore import file as restore_file
from omega.backup.restore import node as restore_node
from omega.backup.restore.common import RestoreOptions
from omega.repository.errors import RestoreError
from omega.system import mounts

daemon, node, bare = backup_site.daemon, backup_site.node, backup_site.bare


def restored(node, at=None, only=(), **options):
    arguments = (node.repository, node.client, node.settings, RestoreOptions(at, **options), node.dirs)
    return restore_node.NodeRestore(*arguments, "no engine", only).run()


def new_card(node):
    """Delete the old card's data: homes and state."""
    shutil.rmtree(node.home)
    node.home.mkdir()
    shutil.rmtree(node.dirs.state)


def homes(node):
    login = node.home / "pi/.ssh/authorized_keys"
    login.parent.mkdir(parents=True)
    login.write_text("ssh-ed25519 OLD pi\n")
    (node.home / "pi/notes").write_text("old notes")
    os.chown(node.home / "pi/notes", 1000, 1000)
    return login


def left(report):
    return {
        one["name"]: one["failed"] for one in report["left"] if one["name"] != "/etc/rpiomega"
    }  # if this machine has it


@pytest.mark.skipif(bool(missing()), reason=missing())
def test_directories_and_volumes_are_restored_on_a_new_board(node):
    login = homes(node)
    one, two, used = node.volume(), node.volume(), node.volume()
    for volume in (one, two, used):
        (node.path(volume) / "data").write_text(volume.name)
    saved = {volume.name: picture(node.path(volume)) for volume in (one, two, used)}
    notes = picture(node.home / "pi/notes")
    assert node.run()["ok"]

    new_card(node)
    login.parent.mkdir(parents=True)
    login.write_text("ssh-ed25519 NEW pi\n")
    (node.home / "other").mkdir()
    one.remove(force=True)
    for volume in (two, used):
        (node.path(volume) / "data").write_text("of the new board")
    service = node.container(volumes=[used])
    # The new board's timer ran before the restore.
    assert node.run()["ok"]

    preview = restored(node, dry_run=True)
    assert left(preview) == {f"volume {used.name}": True}
    assert not (node.home / "pi/notes").exists()
    report = restored(node)
    assert preview["run"] == report["run"]
    assert left(report) == {f"volume {used.name}": True}, report
    assert "--force" in report["left"][-1]["hint"]
    assert picture(node.home / "pi/notes") == notes
    assert login.read_text() == "ssh-ed25519 OLD pi\nssh-ed25519 NEW pi\n"
    assert (node.home / "other").is_dir()
    assert any(path.endswith(f"{node.home}/pi") for path in report["kept"]), report
    for volume in (one, two):
        assert picture(node.path(volume)) == saved[volume.name]
    assert (node.path(used) / "data").read_text() == "of the new board"

    service.remove(force=True)
    rest = restored(node)
    assert left(rest) == {}
    assert [line.split(": ")[0] for line in rest["actions"] if not line.startswith("skip")][0] == f"volume {used.name}"
    assert picture(node.path(used)) == saved[used.name]
    again = restored(node)
    assert (again["kept"], again["files"], left(again)) == ([], 0, {}), again
    assert all(line.startswith("skip ") for line in again["actions"]), again


def test_a_run_is_selected_by_time_and_falls_back_to_the_new_boards_run(bare):
    homes(bare)
    first = bare.run()
    assert first["ok"]
    assert restored(bare, dry_run=True)["run"] == first["id"], "the same card: its newest run"
    (bare.home / "pi/notes").write_text("newer")
    second = bare.run()
    assert restored(bare, dry_run=True)["run"] == second["id"]
    assert restored(bare, at=first["ended"] + 1, dry_run=True)["run"] == first["id"]
    with restore_fails("not_found"):
        restored(bare, at=1_000_000_000, dry_run=True)


def test_a_home_on_a_separate_disk_is_restored_and_keeps_its_logins(bare):
    login, home = homes(bare), bare.home / "pi"
    names = ["caf\udce9", "caf\udce8", "café", 'a "b"\\x41\n\x01', "\u200b\U000e0001"]  # two are in Latin-1
    for name in names:
        (home / name).write_text(ascii(name))
    assert bare.run()["ok"]
    new_card(bare)
    home.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", home], check=True)
    try:
        login.parent.mkdir()
        login.write_text("ssh-ed25519 NEW pi\n")
        report = restored(bare)
        assert left(report) == {}, report["left"]
        assert (home / "notes").read_text() == "old notes"
        assert [(home / name).read_text() for name in names] == list(map(ascii, names))
        assert login.read_text() == "ssh-ed25519 OLD pi\nssh-ed25519 NEW pi\n"
    finally:
        subprocess.run(["umount", home], check=True)


@pytest.mark.long
def test_a_disk_mounted_inside_a_home_stays_mounted(bare):
    """Regression: the entire home was swapped, which took the mounted disk with it."""
    login, disk = homes(bare), bare.home / "pi/apps/disk"
    disk.mkdir(parents=True)
    (disk / "film").write_text("old")
    (disk.parent / "list").write_text("old")
    (bare.home / "pi/link").symlink_to(disk.parent)
    assert bare.run()["ok"]
    new_card(bare)
    disk.mkdir(parents=True)
    (bare.home / "pi/link").symlink_to(disk.parent)
    login.parent.mkdir()
    login.write_text("ssh-ed25519 NEW pi\n")
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", disk], check=True)
    try:
        with restore_fails("mounted"):
            restore_file.restore_file(bare.repository, str(bare.home / "pi"), RestoreOptions(), None, bare.dirs)
        report = restored(bare)
        assert left(report) == {}, report["left"]
        assert os.path.ismount(disk)
        assert [path.read_text() for path in (disk / "film", disk.parent / "list")] == ["old", "old"]
        assert (bare.home / "pi/notes").read_text() == "old notes"
        assert login.read_text() == "ssh-ed25519 OLD pi\nssh-ed25519 NEW pi\n"
    finally:
        for place in mounts.below(str(bare.root)):
            subprocess.run(["umount", place], check=True)


def test_board_specific_paths_are_skipped_or_restored_around(bare, monkeypatch):
    """With /var in `backup.paths` a new card lost /var/lib/docker, and with /srv a new master lost its formula."""
    lib, srv = bare.root / "board/lib", bare.root / "board/srv"
    own, formula, share = lib / "rpiomega", srv / "rpiomega", srv / "share"
    for folder in (own, formula, share):
        folder.mkdir(parents=True)
        (folder / "text").write_text("old")
    monkeypatch.setattr(restore_node, "BOARD_PATHS", (str(own),))
    monkeypatch.setattr(restore_node, "BOOTSTRAP_PATHS", (str(formula),))
    bare.write_settings(paths=(str(bare.home), str(lib), str(srv)))
    assert bare.run()["ok"]
    for folder in (own, formula, share):
        (folder / "text").write_text("new")
    assert left(restored(bare)) == {str(lib): False, str(formula): False}
    assert [(folder / "text").read_text() for folder in (own, formula, share)] == ["new", "new", "old"]


def test_a_directory_is_restored_around_the_docker_data_root(bare, monkeypatch):
    """`docker.data_root: /srv/data/docker` and /srv in `backup.paths`: the engine's data was moved away under it."""
    srv = bare.root / "board/srv"
    engines, share = srv / "data/docker", srv / "data/share"
    for folder in (engines, share):
        folder.mkdir(parents=True)
        (folder / "text").write_text("old")
    bare.write_settings(paths=(str(srv),), exclude=(str(engines),))
    assert bare.run()["ok"]
    (engines / "text").write_text("new")
    (share / "text").write_text("new")
    client = types.SimpleNamespace(
        info=lambda: {"DockerRootDir": str(engines)}, api=types.SimpleNamespace(containers=list)
    )
    work = restore_node.NodeRestore(bare.repository, client, bare.settings, RestoreOptions(None), bare.dirs)
    assert left(work.run()) == {}
    assert ((engines / "text").read_text(), (share / "text").read_text()) == ("new", "old")


def test_board_and_cluster_files_are_listed_and_not_restored(bare, monkeypatch):
    homes(bare)
    own = bare.root / "board/etc"
    own.mkdir(parents=True)
    (own / "hostname").write_text("old")
    monkeypatch.setattr(restore_node, "BOARD_PATHS", (str(own),))
    report = bare.run(paths=(str(bare.home), str(own)))
    assert report["ok"]
    (own / "hostname").write_text("new")
    done = restored(bare)
    assert left(done) == {str(own): False}
    assert (own / "hostname").read_text() == "new"


def rows(*items):
    return [
        {"id": f"{n}", "time": f"2026-01-{day:02}T02:00:0{n}Z", "tags": [f"run={run}", f"group={group}"], "paths": []}
        for n, (run, day, group) in enumerate(items)
    ]


def test_a_complete_run_is_preferred_to_a_partial_run():
    found = rows(("a", 1, "files"), ("a", 1, "volume:x"), ("b", 2, "volume:x"))
    name, groups = restore_node.select_run(found, None, None)
    assert (name, set(groups)) == ("a", {"files", "volume:x"})
    with restore_fails("not_found"):
        restore_node.select_run([], None, None)


@pytest.mark.long
def test_a_retry_restores_only_the_failed_paths(bare):
    """Data restored by the first run has been in use since, and is newer than the backup."""
    homes(bare)
    (bare.home / "web").mkdir()
    (bare.home / "web/page").write_text("saved")
    assert bare.run()["ok"]
    new_card(bare)
    assert left(restored(bare)) == {}
    login = bare.home / "pi/.ssh/authorized_keys"
    (bare.home / "web/page").write_text("written since")
    (bare.home / "pi/notes").unlink()
    login.write_text("ssh-ed25519 NEW pi\n")
    report = restored(bare, only=[f"{bare.home}/pi", "volume x"])
    assert left(report) == {}, report["left"]
    assert (bare.home / "pi/notes").read_text() == "old notes"
    assert login.read_text() == "ssh-ed25519 OLD pi\nssh-ed25519 NEW pi\n"
    assert (bare.home / "web/page").read_text() == "written since"


@pytest.mark.long
@pytest.mark.parametrize("there", [True, False])
def test_homes_symlinked_to_a_disk_keep_the_current_authorized_keys(bare, there):
    """Regression: the link was restored before its target, and the new card's keys were lost."""
    disk = bare.root / "ssd/home"
    disk.parent.mkdir()
    bare.home.rename(disk)
    bare.home.symlink_to(disk)
    login = homes(bare)
    assert bare.run()["ok"]
    bare.home.unlink()
    shutil.rmtree(disk)
    shutil.rmtree(bare.dirs.state)
    login.parent.mkdir(parents=True)
    login.write_text("ssh-ed25519 NEW pi\n")
    if there:
        assert left(restored(bare)) == {str(bare.home): True, str(disk): False}
        bare.home.rename(disk)  # the owner prepares the disk as on the old board
        bare.home.symlink_to(disk)
        assert left(restored(bare, only=[str(bare.home)])) == {}
        assert login.read_text() == "ssh-ed25519 OLD pi\nssh-ed25519 NEW pi\n"
        assert (bare.home / "pi/notes").read_text() == "old notes"
        return
    with restore_fails("link"):
        restore_file.restore_file(bare.repository, str(bare.home), RestoreOptions(), None, bare.dirs)
    assert login.read_text() == "ssh-ed25519 NEW pi\n"


def test_a_failure_inside_a_retried_directory_is_reported(bare, monkeypatch):
    """Regression: it counted as restored, because the request named the directory and not its content."""
    homes(bare)
    assert bare.run()["ok"]
    new_card(bare)
    real = restore_file.restore_file

    def full(repository, path, *more):
        if path.endswith("/pi"):
            raise RestoreError("no_space", "too large", "", path)
        return real(repository, path, *more)

    monkeypatch.setattr(restore_file, "restore_file", full)
    assert left(restored(bare, only=[str(bare.home)])) == {f"{bare.home}/pi": True}


@pytest.mark.long
def test_a_dangling_link_does_not_affect_the_rest_of_a_home_on_a_separate_disk(bare):
    homes(bare)
    home, gone = bare.home / "pi", bare.root / "gone"
    gone.mkdir()
    (home / "Videos").symlink_to(gone)
    assert bare.run()["ok"]
    new_card(bare)
    gone.rmdir()
    home.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", home], check=True)
    try:
        (home / "Videos/.ssh").mkdir(parents=True)
        (home / "Videos/.ssh/authorized_keys").write_text("somebody")
        assert left(restored(bare)) == {str(home / "Videos"): True}
        assert (home / "notes").read_text() == "old notes"
        (home / "Videos/.ssh/authorized_keys").unlink()
        assert left(restored(bare, only=[str(home / "Videos")])) == {}
        assert (home / "Videos").is_symlink()
    finally:
        subprocess.run(["umount", home], check=True)


@pytest.mark.parametrize("what", ["pi", "pi/.ssh", "pi/.ssh/authorized_keys", ""])
def test_a_home_restored_alone_keeps_the_current_authorized_keys(bare, what):
    login = homes(bare)
    assert bare.run()["ok"]
    login.write_text("ssh-ed25519 NEW pi\n")
    path = str(bare.home / what).rstrip("/")
    done = restore_file.restore_file(bare.repository, path, RestoreOptions(), None, bare.dirs)
    assert login.read_text() == "ssh-ed25519 OLD pi\nssh-ed25519 NEW pi\n"
    assert any(line.endswith(f"SSH key(s) in {login}") for line in done.actions)
    assert "matches" in restore_file.restore_file(bare.repository, path, RestoreOptions(), None, bare.dirs).actions[0]


def test_the_exclusive_lock_of_the_dead_board_does_not_block_the_restore(bare, tmp_path):
    homes(bare)
    assert bare.run()["ok"]
    repository, locks = bare.repository, pathlib.Path(bare.repository.url, "locks")
    fifo = tmp_path / "password"
    os.mkfifo(fifo)  # restic reads the new password while it holds the lock
    command = [repository.program, "-r", repository.url, "-p", repository.password_file, "--no-cache", "key", "passwd"]
    with subprocess.Popen([*command, "--new-password-file", fifo]) as process, fifo.open("w"):
        process.kill()
        process.wait()
    assert list(locks.iterdir())
    new_card(bare)
    restored(bare)
    assert (bare.home / "pi/notes").read_text() == "old notes"
