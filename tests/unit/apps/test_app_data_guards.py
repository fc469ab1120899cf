"""No command loses the owner's files. Directories, rsync and restic are real; Docker and the mount table are not."""

import json
import runpy
import subprocess
import sys
from pathlib import Path

import pytest
from simulated_docker import version_of
from test_app_checkpoints import activate, create_node, kept_of, set_up_backups, update
from test_app_node import with_upload

from omega.apps.data import aside, data_plans, storage
from omega.apps.data.model import BACKUP, COPY, DISPLACED
from omega.apps.migrate import directory
from omega.apps.model import naming
from omega.apps.run import preflight, release
from omega.apps.run.release import ReleaseOptions
from omega.system import dockerd, files, layout, mounts, service_data
from omega.system.errors import Failure


@pytest.fixture
def node(tmp_path, monkeypatch):
    return create_node(tmp_path, monkeypatch)


def add_film(folder):
    files.write(str(folder / "film"), "film")
    return folder / "film"


def mount_disk(node, point):
    """Pretend that a disk is mounted, and return its file."""
    node.mounted.append(str(point))
    return add_film(point)


# -- mount points ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("point", ["tree", "tree/a b/disk"])
def test_a_tree_with_a_real_bind_mount_is_not_removed(tmp_path, point):
    film = add_film(tmp_path / "disk")
    other = add_film(tmp_path / "tree")
    (tmp_path / point).mkdir(parents=True, exist_ok=True)
    (tmp_path / "link").symlink_to(tmp_path)
    program = f"from omega.system import files; files.remove_tree('{tmp_path}/link/tree')"
    script = 'mount --bind "$1" "$2" && "$3" -c "$4"'
    arguments = [film.parent, tmp_path / point, sys.executable, program]
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh", *arguments]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.stderr.startswith("unshare:"):
        pytest.skip("needs a mount namespace")
    assert film.exists()
    assert other.exists()
    assert str(tmp_path / point) in result.stderr


@pytest.mark.parametrize("point", ["APP_DATA/shop/volumes/db/disk", "APP_DATA/shop.kept/1", "docker/shop_old/disk"])
def test_rm_with_volumes_is_refused_while_a_disk_is_mounted_in_the_data(node, point):
    update("old")
    node.add_volume("shop_old", {dockerd.STACK_NAME: "shop"})
    film = mount_disk(node, node.root / point)
    for function in (storage.delete, storage.find):
        with pytest.raises(Failure, match=point):
            function("shop")
    assert film.exists()
    assert node.running == {"db", "old"}


@pytest.mark.parametrize("function", [lambda path: aside.move(path, f"{path}.new"), directory.prepare])
def test_a_move_renames_no_directory_with_a_disk_in_it(node, function):
    film = mount_disk(node, node.root / "films/disk")
    assert directory.read_state(str(node.root / "films")).mount_points == [str(film.parent)]
    with pytest.raises(Failure, match="films/disk"):
        function(str(node.root / "films"))
    assert film.exists()


def test_a_deployment_replaces_no_directory_of_the_project_with_a_disk_in_it(node):
    version = with_upload(node, "old")
    assert not preflight.inspect(version).problems
    film = mount_disk(node, node.folder / "etc/config/disk")
    (problem,) = preflight.inspect(version).problems
    assert str(film.parent) in problem


# -- rollbacks ---------------------------------------------------------------------------------------------


def version_with(films, change):
    """Return a version that no longer has a path as its own data."""
    if change == "removed":
        return version_of("new")
    if change == "read-only":
        mount = {"type": "bind", "source": str(films), "target": "/films", "read_only": True}
        return version_of("new", service={"volumes": [mount]})
    return version_of("new", [films], service={"labels": {service_data.LABEL: change}})


@pytest.mark.parametrize("kind", [COPY, ""])
@pytest.mark.parametrize("change", [service_data.SHARED, service_data.DISPOSABLE, "read-only", "removed"])
def test_a_rollback_leaves_a_path_that_is_no_longer_the_apps_data(node, change, kind):
    films = node.root / "films"
    update("old", [films])
    checkpoint = activate(version_with(films, change)).checkpoint
    film = add_film(films)
    assert not update("old", [films], kind, restore=checkpoint).error
    assert film.exists()
    assert node.journal == ["db", "old", "db", "old"]


@pytest.mark.parametrize("change", [service_data.SHARED, "read-only", "removed", service_data.DISPOSABLE])
def test_a_failed_update_rewinds_only_what_the_new_version_had_for_itself(node, change):
    films = node.root / "films"
    update("old", [films])
    checkpoint = activate(version_with(films, change)).checkpoint
    film = add_film(films)
    release.roll_back(version_of("old", [films]), [], 0, checkpoint)
    assert film.exists()
    assert node.journal == ["db", "old", "db", "old"]


def test_a_rollback_leaves_and_names_a_part_of_its_data_that_is_now_shared(node):
    films = node.folder / "films"
    update("old", [films])
    checkpoint = activate(version_with(films, service_data.SHARED)).checkpoint
    film = add_film(films)
    left = list(data_plans.for_checkpoint(version_of("old", [films]), checkpoint).untouched)
    assert not update("old", [films], restore=checkpoint).error
    assert film.exists()
    assert left == [str(films)]


def test_a_rollback_returns_only_the_part_of_a_path_that_both_versions_own(node):
    films = node.root / "films"
    update("old", [films])
    index = add_film(films / "index")
    checkpoint = update("new", [index.parent]).checkpoint
    film = add_film(films)
    index.write_text("converted")
    assert not update("old", [films], restore=checkpoint).error
    assert film.exists()
    assert index.read_text() == "film"


def test_a_rollback_with_data_saves_the_folder_of_a_version_that_writes_nothing(node):
    version = version_of()
    version.services["db"]["volumes"][0]["read_only"] = True
    update("old")
    checkpoint = activate(version).checkpoint
    assert not data_plans.for_update(version).kind
    assert data_plans.for_checkpoint(version_of("old"), checkpoint).kind


@pytest.mark.parametrize(("kind", "is_automatic"), [(COPY, False), (COPY, True), (BACKUP, True)])
def test_a_rollback_leaves_the_disks_that_were_mounted_since_the_checkpoint(node, kind, is_automatic):
    if kind == BACKUP:
        set_up_backups(node)
    films = node.root / "films"
    binds = [films, films / "disk2/series"]
    update("old", binds)
    add_film(films)
    checkpoint = update("new", binds, kind).checkpoint
    on_disks = [mount_disk(node, films / name) for name in ("disk2", "more/disk3")]
    (films / "disk2/written").touch()
    (films / "written").touch()
    if is_automatic:
        release.roll_back(version_of("old", binds), [], 0, checkpoint)
    else:
        assert not update("old", binds, kind, restore=checkpoint).error
    assert node.running == {"db", "old"}
    assert [film for film in on_disks if not film.exists()] == []
    assert not (films / "written").exists()


def test_a_rollback_is_refused_if_a_disk_has_taken_the_place_of_a_path(node):
    node.mounted.append("/")
    films = node.root / "films"
    update("old", [films])
    checkpoint = update("new", [films]).checkpoint
    film = mount_disk(node, films)
    with pytest.raises(Failure, match=str(films)):
        update("old", [films], restore=checkpoint)
    assert film.exists()
    assert node.running == {"db", "new"}


def test_a_rollback_returns_the_data_on_the_disks_that_it_has_saved(node):
    films = node.root / "films"
    binds = [films, films / "disk2"]
    on_disks = [mount_disk(node, path) for path in binds]
    update("old", binds)
    checkpoint = update("new", binds).checkpoint
    for film in on_disks:
        film.unlink()
    assert not update("old", binds, restore=checkpoint).error
    assert all(film.exists() for film in on_disks)


def test_rm_with_volumes_leaves_and_names_what_a_rollback_has_taken_from_a_host_path(node):
    films = node.root / "films"
    update("old", [films])
    checkpoint = update("new", [films]).checkpoint
    add_film(films)
    assert not update("old", [films], restore=checkpoint).error
    only_copy = Path(kept_of(DISPLACED)[0].place_of(str(films / "film")))
    assert naming.kept_of("shop") not in storage.find("shop")
    storage.delete("shop")
    assert only_copy.exists()
    assert not node.folder.exists()
    assert any(only_copy.is_relative_to(line.split()[-1]) for line in storage.find_kept("shop"))


# -- volumes from before rpiomega --------------------------------------------------------------------------


def volumes_with(node, text):
    files_of = {name: Path(volume["Mountpoint"]).glob("rows") for name, volume in node.volumes.items()}
    return [name for name, found in files_of.items() if text in [path.read_text() for path in found]]


def test_the_original_of_an_adopted_volume_outlasts_rm_with_volumes(node):
    node.add_volume("shop_db")
    node.add_volume("shop_db.before-rpiomega")  # of an earlier attempt
    report = preflight.inspect(version_of())
    assert not update("old").error
    (node.folder / "volumes/db/rows").write_text("converted")
    storage.delete("shop")
    (original,) = volumes_with(node, "shop_db")
    assert report.adopted == {"shop_db": original}
    assert [original in line for line in storage.find_kept("shop")] == [True]
    assert volumes_with(node, "shop_db.before-rpiomega")


@pytest.mark.parametrize("blocker", ["driver", "mount", "link"])
def test_a_volume_whose_original_cannot_be_kept_is_not_adopted(node, blocker):
    data = node.add_volume("shop_db")
    if blocker == "driver":
        node.volumes["shop_db"]["Driver"] = "rclone"
    elif blocker == "mount":
        mount_disk(node, data / "disk")
    else:
        data.symlink_to(data.rename(node.root / "elsewhere"))
    assert preflight.inspect(version_of()).problems
    assert update("old").error
    assert volumes_with(node, "shop_db") == ["shop_db"]


@pytest.mark.parametrize("labels", [{"com.docker.compose.project": "shop"}, {}], ids=["compose", "by hand"])
def test_rm_with_volumes_leaves_a_volume_that_is_older_than_the_stack(node, labels):
    node.add_volume("shop_db", labels)
    storage.delete("shop")
    assert volumes_with(node, "shop_db") == ["shop_db"]


# -- the backups' folder -----------------------------------------------------------------------------------


def use_backup_disk(disk):
    (disk / "rpiomega-home").mkdir(parents=True)
    Path(layout.BACKUP_SETTINGS).write_text(json.dumps({"disk": str(disk), "cluster": "home"}))


@pytest.mark.parametrize(
    ("path", "read_only", "starts"),
    [
        ("mnt/usb", False, False),
        ("mnt", False, False),
        ("link", False, False),
        ("mnt/usb/rpiomega-home/a.1", False, False),
        ("mnt/usb", True, True),
        ("mnt/usb/films", False, True),
    ],
)
def test_an_app_gets_no_writable_mount_of_the_backups(node, path, read_only, starts):
    use_backup_disk(node.root / "mnt/usb")
    (node.root / "link").symlink_to("mnt/usb")
    mount = {"type": "bind", "source": str(node.root / path), "target": "/media", "read_only": read_only}
    version = version_of(service={"volumes": [mount]})
    release.activate(version, ReleaseOptions(0))
    assert bool(node.starts) == starts
    assert bool(preflight.inspect(version).problems) != starts


@pytest.mark.parametrize(
    ("device", "root", "path", "starts"),
    [
        ("8:1", "/", "srv/my media", False),
        ("8:1", "/", "srv", False),
        ("8:1", "/rpiomega-home/a.1", "srv/my media/data", False),
        ("8:1", "/", "srv/my media/films", True),
        ("8:1", "/films", "srv/my media", True),
        ("8:17", "/", "srv/my media", True),
    ],
)
def test_an_app_gets_no_second_mount_of_the_backups(node, monkeypatch, device, root, path, starts):
    use_backup_disk(node.root / "mnt/usb")
    table = node.root / "mountinfo"
    table.write_text(
        "20 1 179:2 / / rw - ext4 /dev/mmcblk0p2 rw\n"
        f"21 20 0:40 / {node.root}/mnt/usb rw - autofs systemd-1 rw\n"
        f"22 21 8:1 / {node.root}/mnt/usb rw - ext4 /dev/sda1 rw\n"
        f"23 20 {device} {root} {node.root}/srv/my\\040media rw - ext4 /dev/disk rw\n"
    )
    monkeypatch.setattr(mounts, "MOUNTINFO", str(table))
    (node.root / path).mkdir(parents=True)
    assert bool(update("old", [node.root / path]).error) != starts
    assert bool(node.starts) == starts


def test_the_same_path_is_writable_on_a_node_without_the_backups(node):
    use_backup_disk(node.root / "usb")
    (node.root / "usb/rpiomega-home").rmdir()
    assert not update("old", [node.root / "usb"]).error


def test_a_disk_that_an_app_can_write_does_not_become_the_backup_disk(node):
    states = runpy.run_path(str(Path(__file__).parents[3] / "_states/backup.py"), {"__opts__": {"test": False}})
    state = states["folder_protected"]
    update("old", [node.root / "mnt"])
    assert state(str(node.root / "other"), "home")["result"]
    refusal = state(str(node.root / "mnt/usb"), "home")
    assert refusal["result"] is False
    assert "shop" in refusal["comment"]
    assert Path(layout.BACKUP_FOLDER).read_text() == f"{node.root}/other/rpiomega-home\n"


def test_the_masters_version_does_not_start_on_a_checkpoint_of_another_that_the_node_had(node):
    update("old")
    update("new")  # the master has not learned of this one
    checkpoint = update("newest").checkpoint
    with pytest.raises(Failure):
        release.roll_back(version_of("old"), [], 0, checkpoint)
    assert node.app.installed() == version_of("newest")
