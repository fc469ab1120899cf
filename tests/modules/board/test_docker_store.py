"""
`docker.data_root` sets the roots of Docker and containerd, and never leaves data behind. containerd reads its file.
"""

import contextlib
import json
import os
import re
import shutil
import subprocess

import pytest

from omega.board.docker import data
from omega.board.docker import service as docker_service
from omega.board.docker import settings as docker_settings
from omega.cluster.swarm.api import local_of
from omega.cluster.swarm.check import host_problems
from omega.system import containerd, layout

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(
        os.geteuid() != 0 or not shutil.which("containerd") or not shutil.which("dockerd"),
        reason="needs root, containerd",
    ),
]
# The info of an engine with the containerd store, and with its own (moby daemon/containerd/service.go).
IN_CONTAINERD = {"Driver": "overlayfs", "DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]]}
OWN = {"Driver": "overlay2", "DriverStatus": [["Backing Filesystem", "extfs"]]}
DEBIANS = """version = 2

[plugins]
  [plugins."io.containerd.grpc.v1.cri"]
    [plugins."io.containerd.grpc.v1.cri".cni]
      bin_dir = "/usr/lib/cni"
"""
VENDORS = """# Copyright
disabled_plugins = ["cri"]

#root = "/var/lib/containerd"
#state = "/run/containerd"

#[grpc]
#  address = "/run/containerd/containerd.sock"
"""


BLOB = f"{data.CONTAINERD_CONTENT[0]}/0f"
VOLUME = "volumes/db/_data/file"


class Systemd(docker_service.DockerUnit):
    """A fake systemd that records its calls. The next restart of the engine fails with `error`."""

    def __init__(self):
        self.calls, self.error = [], None

    def program(self):
        return "/usr/sbin/dockerd", []

    def daemon_reload(self):
        self.calls.append("daemon-reload")

    def stop(self):
        self.calls.append("stop")

    def restart_containerd(self):
        self.calls.append("containerd")

    def restart(self):
        self.calls.append("start")
        error, self.error = self.error, None
        return error


class Node:
    """The files of a node whose engine has been installed and started, and that has a disk at `ssd`."""

    def __init__(self, folder):
        self.folder, self.etc, self.service = folder, folder / "etc", Systemd()
        self.ssd = folder / "ssd/docker"
        self.put("docker/volumes/metadata.db")
        self.put("containerd/io.containerd.metadata.v1.bolt/meta.db")
        self.put("etc/config.toml", f'root = "{folder}/containerd"\n{DEBIANS}')

    def put(self, name, text="content"):
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def config(self):
        return {path.name: path.read_text() for path in self.etc.iterdir()}

    def apply(self, root):
        """Return the changes, or the error message after a rollback."""
        site = {"data-root": str(root)} if root else {}
        settings = docker_settings.DockerSettings(str(self.etc / "daemon.json"), site, self.service, {})
        return (settings.check(None) and settings.apply("")) or settings.changes


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(layout, "DEFAULT_DOCKER_ROOT", f"{tmp_path}/docker")
    monkeypatch.setattr(layout, "DEFAULT_CONTAINERD_ROOT", f"{tmp_path}/containerd")
    monkeypatch.setattr(layout, "DOCKER_RECORD", f"{tmp_path}/etc/record")
    monkeypatch.setattr(containerd, "CONFIG", f"{tmp_path}/etc/config.toml")
    monkeypatch.setattr(docker_settings, "MOUNT_DROP_INS", (f"{tmp_path}/etc/docker", f"{tmp_path}/etc/containerd"))
    monkeypatch.setattr(data, "mount_of", lambda path: f"{tmp_path}/ssd")
    return Node(tmp_path)


def test_a_new_node_gets_both_roots_on_the_disk_and_back(node):
    assert node.apply(node.ssd)["engine"] == docker_settings.RESTART_WITH_CONTAINERD
    assert node.service.calls == ["daemon-reload", "stop", "containerd", "start"]
    assert json.loads(node.config()["daemon.json"]) == {"data-root": str(node.ssd)}
    assert containerd.root() == f"{node.ssd}/containerd-images"
    for unit in ("docker", "containerd"):
        assert f"AssertPathIsMountPoint={node.folder}/ssd\n" in node.config()[unit]
    assert node.apply(node.ssd) == {}

    node.apply("")
    assert containerd.root() == layout.DEFAULT_CONTAINERD_ROOT
    assert sorted(node.config()) == ["config.toml", "daemon.json", "record"]
    assert node.apply("") == {}


@pytest.mark.parametrize("content", [f"docker/{VOLUME}", "docker/swarm/state.json", f"containerd/{BLOB}"])
def test_a_node_with_data_is_refused_and_unchanged(node, content):
    node.put(content)
    before = node.config()
    with pytest.raises(data.DataError, match=f"rsync .* {node.folder}/{content.split('/')[0]}/ "):
        node.apply(node.ssd)
    assert (node.config(), node.service.calls) == (before, [])


@pytest.mark.skipif(not shutil.which("rsync"), reason="needs rsync")
def test_the_commands_in_the_hint_move_the_data_in_both_directions(node):
    node.put(f"docker/{VOLUME}")
    node.put(f"containerd/{BLOB}")
    for root in (node.ssd, ""):
        with pytest.raises(data.DataError) as refused:
            node.apply(root)
        commands = re.search(r"`systemctl stop [^&]* && (.*)`", refused.value.hint)[1]
        subprocess.run(commands, shell=True, check=True)
        assert "data-root" in node.apply(root)
        assert os.path.exists(f"{root or layout.DEFAULT_DOCKER_ROOT}/{VOLUME}")
        assert os.path.exists(f"{containerd.root()}/{BLOB}")


def test_no_copy_is_suggested_over_other_data_or_into_the_source(node):
    node.put(f"docker/{VOLUME}")
    node.put(f"ssd/docker/{VOLUME}")
    for root in (node.ssd, node.folder / "docker/data"):
        with pytest.raises(data.DataError) as refused:
            node.apply(root)
        assert "rsync" not in refused.value.hint


def test_a_symlink_to_the_new_data_root_needs_no_copy(node):
    """Guides for a Pi with an SSD suggest `ln -s /mnt/ssd/docker /var/lib/docker`."""
    node.put(f"ssd/docker/{VOLUME}")
    shutil.rmtree(node.folder / "docker")
    (node.folder / "docker").symlink_to(node.ssd)
    assert "data-root" in node.apply(node.ssd)


def test_all_files_are_rolled_back_if_the_engine_fails_to_start(node):
    before, node.service.error = node.config(), "no space left on device"
    assert "no space left on device" in node.apply(node.ssd)
    assert node.config() == before
    assert node.service.calls == ["daemon-reload", "stop", "containerd", "start"] * 2


def test_an_interrupted_run_still_restarts_containerd(node, monkeypatch):
    def interrupt():
        raise KeyboardInterrupt

    with monkeypatch.context() as once, pytest.raises(KeyboardInterrupt):
        once.setattr(node.service, "stop", interrupt)
        node.apply(node.ssd)
    assert node.apply(node.ssd) == {"engine": docker_settings.RESTART_WITH_CONTAINERD}
    assert "containerd" in node.service.calls


@pytest.mark.parametrize("text", [DEBIANS, VENDORS, None, "", 'root = "/a"\nstate = "/b"\n', "'root'='/a'\n"], ids=repr)
def test_only_the_root_changes_in_containerds_file(text, tmp_path):
    made = data.containerd_config(text, "/mnt/ssd/docker/containerd-images")
    path = tmp_path / "config.toml"
    path.write_text(made)
    assert containerd.root(str(path)) == "/mnt/ssd/docker/containerd-images"
    before = [line for line in (text or "version = 2").splitlines() if line.startswith("#") or "/a" not in line]
    assert made.splitlines()[1:] == before


def test_an_import_that_names_another_root_is_refused(tmp_path):
    (tmp_path / "own.toml").write_text('root = "/srv/containerd"\n')
    with pytest.raises(data.DataError, match="uses /srv/containerd"):
        data.containerd_config(f'version = 2\nimports = ["{tmp_path}/own.toml"]\n', "/mnt/ssd/docker/containerd-images")


def test_free_space_is_checked_on_the_image_store(tmp_path, monkeypatch):
    full = tmp_path / "full"
    full.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", full], check=True)
    with contextlib.ExitStack() as stack:
        stack.callback(subprocess.run, ["umount", full], check=True)
        config = tmp_path / "config.toml"
        config.write_text(f'version = 2\nroot = "{full}"\n')
        monkeypatch.setattr(containerd, "CONFIG", str(config))
        info = {"DockerRootDir": str(tmp_path), "Swarm": {}}
        problems = host_problems(local_of({**info, **IN_CONTAINERD}, {}), 5, root=str(tmp_path))[0]
        assert len(problems) == 1
        assert f"only 4 MiB are free in {full}" in problems[0]
        assert host_problems(local_of({**info, **OWN}, {}), 5, root=str(tmp_path))[0] == []
