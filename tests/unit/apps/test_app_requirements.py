"""What the watcher does about a disk or share. The kernel's mounts and Docker are simulated."""

import errno
import os
import threading
from types import SimpleNamespace

import pytest
from simulated_docker import SimulatedNode

from omega.apps.migrate import departure
from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.run import control, inspection, remount, requirements, watcher
from omega.apps.run.remount import MountError
from omega.health.monitoring.probes import DockerProbes
from omega.replication import host
from omega.system import dockerd, files, layout, mount_health, mounts, process
from omega.system.errors import Failure


class Share:
    """A share of /etc/fstab, on which the app `shop` runs. `actions`: what the watcher has done."""

    def __init__(self, root, monkeypatch):
        self.node = SimulatedNode(root, monkeypatch)
        self.point = str(root / "nas")
        self.fstab = {self.point: ("nfs", ["nofail"])}
        self.table = {self.point: "0:50"}
        self.examine = lambda: ""
        self.mount_error = None
        self.actions = []
        self.now = 0.0
        self.watch = watcher.Watch(self.point)
        monkeypatch.setattr(dockerd, "is_running", lambda: True)
        monkeypatch.setattr(mounts, "fstab", lambda: self.fstab)
        monkeypatch.setattr(mounts, "expected", lambda: list(self.fstab))
        monkeypatch.setattr(mounts, "known", lambda pid="self": dict.fromkeys(self.table, "nfs"))
        monkeypatch.setattr(mounts, "device_number", lambda point: self.table.get(point, ""))
        monkeypatch.setattr(mount_health, "_examine", lambda point: self.examine())
        monkeypatch.setattr(remount, "detach", self._detach)
        monkeypatch.setattr(remount, "mount", self._mount)
        monkeypatch.setattr(watcher, "_signal_supervisor", lambda app, signal: self.actions.append(signal))
        monkeypatch.setattr(watcher, "time", SimpleNamespace(monotonic=lambda: self.now, monotonic_ns=int, sleep=None))
        os.mkdir(self.point)
        self.node.folder.mkdir()
        self.version = version_with(self.point)
        files.write(self.node.app.version_file, self.version.to_text())
        self.node.app.start(self.version)
        self.check()

    def _detach(self, point):
        assert not self.node.running
        self.actions.append("detach")
        del self.table[point]

    def _mount(self, point):
        self.actions.append("mount")
        if self.mount_error:
            raise self.mount_error
        os.makedirs(point, exist_ok=True)
        self.table[point] = "0:51"
        self.examine = lambda: ""

    def check(self, times=1):
        for _ in range(times):
            self.now += watcher.INTERVAL
            if users := watcher.users_of(self.point):
                self.watch.check(users)


def version_with(path, **options):
    mount = {"type": "bind", "source": path, "target": "/media", **options}
    service = {"image": "shop:1", "labels": {naming.DEFINITION_LABEL: "1"}, "volumes": [mount]}
    return AppVersion({"name": "shop", "services": {"web": service}, "volumes": {}, "networks": {}})


def stale():
    raise OSError(errno.ESTALE, "Stale file handle")


@pytest.fixture
def share(tmp_path, monkeypatch):
    return Share(tmp_path, monkeypatch)


@pytest.mark.parametrize("examine", [stale, lambda: mount_health.READ_ONLY, lambda: mount_health.UNPLUGGED])
def test_a_failed_mount_is_replaced_and_nothing_starts_meanwhile(share, examine):
    share.examine = examine
    share.check()
    assert share.actions == ["USR1", "detach"]
    assert not os.path.exists(naming.gate_of("shop"))
    assert not os.path.exists(share.point)
    assert inspection.states()["shop"].fault == requirements.SHARE
    assert share.point in DockerProbes().supervisor("shop")
    with pytest.raises(Failure, match=share.point):
        share.node.app.start(share.version)

    share.check(2)
    share.node.app.start(share.version)
    share.check()
    assert share.actions == ["USR1", "detach", "mount"]
    assert not inspection.states()["shop"].problem


@pytest.mark.parametrize(("kind", "attempts"), [("failed", 13), ("damaged", 1), ("unplugged", 60)])
def test_a_mount_is_retried_and_its_error_is_reported(share, kind, attempts):
    share.table.clear()
    share.mount_error = MountError(kind, "No route to host")
    share.check(60)
    assert share.actions.count("mount") == attempts
    assert "No route to host" in requirements.faults()["shop"].message


def test_a_hanging_share_is_reported_by_one_thread_and_loses_no_write(share, monkeypatch):
    monkeypatch.setattr(mount_health, "TIMEOUT", 0.01)
    monkeypatch.setattr(requirements, "QUICK_TIMEOUT", 0.01)
    server_is_back = threading.Event()
    share.examine = server_is_back.wait
    threads = threading.active_count()
    assert share.point in inspection.states()["shop"].problem
    share.check(3)
    assert requirements.hanging_shares() == [share.point]
    assert threading.active_count() <= threads + 1
    assert share.node.running
    assert not share.actions
    server_is_back.set()


def test_a_mount_that_was_replaced_between_two_checks_restarts_the_app(share):
    share.table[share.point] = "0:60"
    share.check(2)
    assert share.actions == ["USR1"]


def test_the_owner_can_unmount_under_a_stopped_app(share):
    control.stop("shop", [])
    share.table.clear()
    share.check()
    assert not share.actions
    assert not inspection.states()["shop"].problem


def test_an_app_that_a_move_has_stopped_is_not_started(share):
    watcher.interrupt(share.node.app)
    departure.begin("shop", "b")
    share.examine = stale
    share.check(3)
    assert share.actions == ["detach", "mount"]


@pytest.mark.parametrize("blocker", ["fstab", "docker"])
def test_nothing_is_unmounted_that_could_not_be_mounted_again(share, monkeypatch, blocker):
    if blocker == "fstab":
        share.fstab.clear()
    else:
        monkeypatch.setattr(layout, "DEFAULT_CONTAINERD_ROOT", f"{share.point}/containerd")
    share.examine = stale
    share.check(3)
    assert share.actions == ["USR1"]


@pytest.mark.parametrize("has_pool", [False, True])
def test_the_pool_is_unmounted_only_with_its_own_disk(share, monkeypatch, has_pool):
    if has_pool:
        monkeypatch.setattr(layout, "APP_DATA", f"{share.point}/apps")
    share.table[layout.POOL] = "0:70"
    share.examine = stale
    share.check()
    assert (layout.POOL not in share.table) == has_pool


def test_a_standby_mounts_the_share_that_a_takeover_would_need(share):
    requirements.register("shop", [])
    files.write(f"{layout.POOL}/shop/version-1", share.version.to_text())
    host.register_requirements()
    share.table.clear()
    share.check()
    assert share.actions == ["mount"]


def test_needs_follow_links_and_include_the_mounts_below_a_path(share, tmp_path):
    (tmp_path / "link").symlink_to(f"{share.point}/films")
    assert requirements.mounts_of(version_with(f"{tmp_path}/link", read_only=True)) == [
        requirements.Requirement(requirements.SHARE, share.point)
    ]
    assert requirements.mounts_of(version_with(str(tmp_path))) == [
        requirements.Requirement(requirements.SHARE, share.point, writable=True)
    ]


def test_an_app_without_needs_keeps_no_watcher_running(share):
    (share.node.folder / "project").mkdir()
    share.node.app.start(version_with(f"{share.node.folder}/project"))
    assert os.listdir(layout.APP_REQUIREMENTS) == []


def test_only_a_disk_that_was_used_is_read(tmp_path, monkeypatch):
    monkeypatch.setattr(mount_health, "block_device", lambda point: tmp_path)
    monkeypatch.setattr(mount_health, "read_uncached", lambda device: 0)
    device = mount_health.DeviceProbe("/mnt/usb")
    states = []
    for requests in "1122":
        (tmp_path / "stat").write_text(requests)
        states.append(device.probe(60))
    assert states == ["", "", mount_health.FAILING, mount_health.FAILING]


def test_the_error_of_a_volume_has_no_password():
    error = "failed to mount local volume: mount //nas/films:/var/lib/x, data: password=hunter2: no route to host"
    message = requirements.volume_failure(error).message
    assert "//nas/films: no route to host" in message
    assert "hunter2" not in message


@pytest.mark.parametrize(("exit_code", "last_program"), [(1, "mount"), (4, "fsck"), (12, "fsck")])
def test_a_disk_with_errors_left_is_not_mounted_and_mounts_success_is_checked(monkeypatch, exit_code, last_program):
    programs = []

    def run(command, timeout):
        programs.append(command[0])
        return process.Result(exit_code if command[0] == "fsck" else 0, "/dev/null 2")

    monkeypatch.setattr(process, "run", run)
    with pytest.raises(MountError):
        remount.mount("/mnt/absent")
    assert programs[-1] == last_program


@pytest.mark.parametrize(
    ("source", "kind"),
    [("/srv/absent.img", "unplugged"), ("UUID=0a-1b", "unplugged"), ("//nas/films", "failed"), ("nas:/a", "failed")],
)
def test_mount_does_not_search_for_an_unplugged_disk(monkeypatch, tmp_path, source, kind):
    monkeypatch.setattr(remount, "UDEV_LINKS", str(tmp_path))
    monkeypatch.setattr(process, "run", lambda command, timeout: process.Result(0, f"{source} 0"))
    with pytest.raises(MountError) as raised:
        remount.mount("/mnt/absent")
    assert raised.value.kind == kind
