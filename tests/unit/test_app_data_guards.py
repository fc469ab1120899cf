"""No command loses the owner's files. Directories, rsync and restic are real; Docker and the mount table are not."""

import subprocess
import sys

import pytest
from test_app_checkpoints import create_node, update
from test_app_node import with_upload

from omega.apps import preflight, storage
from omega.apps.transfer import directory
from omega.core import dockerd, files
from omega.core.errors import Failure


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
    program = f"from omega.core import files; files.remove_tree('{tmp_path}/link/tree')"
    script = 'mount --bind "$1" "$2" && "$3" -c "$4"'
    arguments = [film.parent, tmp_path / point, sys.executable, program]
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh", *arguments]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.stderr.startswith("unshare:"):
        pytest.skip("needs a mount namespace")
    assert film.exists()
    assert other.exists()
    assert str(tmp_path / point) in result.stderr


@pytest.mark.parametrize("point", ["APP_DATA/shop/volumes/db/disk", "APP_DATA/shop.moved", "docker/shop_old/disk"])
def test_rm_with_volumes_is_refused_while_a_disk_is_mounted_in_the_data(node, point):
    update("old")
    node.add_volume("shop_old", {dockerd.STACK_NAME: "shop"})
    film = mount_disk(node, node.root / point)
    for function in (storage.delete, storage.find):
        with pytest.raises(Failure, match=point):
            function("shop", [])
    assert film.exists()
    assert node.running == {"db", "old"}


@pytest.mark.parametrize("function", [directory.retire, directory.prepare])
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
