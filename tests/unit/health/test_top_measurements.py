"""What a node measures for `rpiomega top`: real folders, a made-up mount table, and a fixture tree for the cgroups."""

import os
import threading
import time

import pytest

from omega.agent.board import Board
from omega.board import usage
from omega.health.facts import apps, owners
from omega.health.facts.owners import Owner
from omega.health.top import activity, contents, disks, model
from omega.health.top.model import Disk, DiskItem
from omega.system import dockerd
from omega.system.mounts import MountedFileSystem

MB = 2**20
ID = "a" * 64
NOTES = Owner("app", "notes", "web")


def mounted(*entries):
    """Return a mount table for (point, type) pairs. Each has a device of its own."""
    return {point: MountedFileSystem(point, "/", point, kind, frozenset()) for point, kind in (("/", "ext4"), *entries)}


def data(path):
    return DiskItem(model.DATA, NOTES, str(path))


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content if isinstance(content, bytes) else content.encode())


def measure(root, paths, seconds=60):
    return disks.measure(Disk(str(root), [data(path) for path in paths]), set(map(str, paths)), seconds)


def container(name, labels=(), mounts=()):
    binds = [{"Type": "bind", "Source": path, "RW": is_writable} for path, is_writable in mounts]
    return {"Id": name, "Names": [f"/{name}"], "Labels": dict(labels), "Mounts": binds}


@pytest.fixture
def hang():
    """A function that blocks until the test ends, as an access to a dead disk does."""
    ended = threading.Event()
    yield lambda *_: ended.wait()
    ended.set()


def test_no_file_counts_twice(tmp_path):
    write(tmp_path / "app/own", os.urandom(MB))
    write(tmp_path / "app/db/table", os.urandom(2 * MB))
    os.link(tmp_path / "app/own", tmp_path / "app/db/same")
    os.symlink(tmp_path / "app", tmp_path / "app/db/loop")
    items = measure(tmp_path, [tmp_path / "app", tmp_path / "app/db", tmp_path / "absent"]).items
    assert [(item.size // MB, item.is_complete) for item in items] == [(1, True), (2, True), (0, True)]


def test_an_endless_folder_gets_a_lower_bound_and_lets_the_others_finish(tmp_path, monkeypatch):
    sizes = {"photos": iter(lambda: 1, 0), "db": iter([5] * 1000)}
    monkeypatch.setattr(disks, "_sizes", lambda path, *_: sizes[path])
    photos, db = measure(tmp_path, ["photos", "db"], seconds=1).items
    assert (photos.size > 0, photos.is_complete, db.size, db.is_complete) == (True, False, 5000, True)


def test_a_disk_that_hangs_has_no_numbers(tmp_path, monkeypatch, hang):
    monkeypatch.setattr(disks, "GRACE", 0)
    monkeypatch.setattr(os, "statvfs", hang)
    disk = measure(tmp_path, [tmp_path], seconds=0.1)
    assert disk.problem and disk.used is None and not disk.items[0].is_complete


def test_shares_and_absent_disks_are_listed_but_never_accessed(monkeypatch):
    accessed = []
    monkeypatch.setattr(os.path, "realpath", lambda path: accessed.append(path) or path)
    table = mounted(("/mnt/nas", "nfs4"), ("/media/usb", "ext4"), ("/media/cloud", "fuse.rclone"))
    found = disks.locate(map(data, ["/mnt/nas/films", "/mnt/gone/music", "/media", ""]), table, ["/mnt/gone"])
    paths = {disk.path: [item.path for item in disk.items if item.kind == model.DATA] for disk in found}
    assert paths == {
        "/": ["/media"],
        "/media/usb": ["/media/usb"],
        "/media/cloud": ["/media/cloud"],
        "/mnt/nas": ["/mnt/nas/films"],
        "/mnt/gone": ["/mnt/gone/music"],
    }
    assert {disk.path for disk in found if disk.problem} == {"/media/cloud", "/mnt/nas", "/mnt/gone"}
    assert not [path for path in accessed if path.startswith("/mnt/nas")]


def test_a_link_to_a_hung_share_is_not_measured_as_empty(tmp_path, monkeypatch, hang):
    (tmp_path / "films").symlink_to("/mnt/nas")
    monkeypatch.setattr(disks, "LINK_TIMEOUT", 0.1)
    with monkeypatch.context() as patch:
        patch.setattr(os.path, "realpath", hang)
        [disk] = disks.locate([data(tmp_path / "films")], mounted(), [])
    assert not disks.measure(disk, (), 60).items[-1].is_complete


def test_a_path_belongs_to_its_only_writer():
    project = {"com.docker.compose.project": "wiki"}
    containers = [
        container("a", project | {"com.docker.compose.service": "a"}, [("/srv/wiki", True), ("/srv/own", True)]),
        container("b", project | {"com.docker.compose.service": "b"}, [("/srv/wiki", True), ("/srv/both", True)]),
        container("c", (), [("/srv/both", True), ("/srv/films", False), ("/srv/own/x", False), ("/proc", True)]),
    ]
    volumes = [{"Name": "old", "Options": None, "Mountpoint": "/volumes/old"}]
    items = contents.of_deployments([], containers, volumes, "/docker")
    assert {item.path: (item.kind, item.owner.name, item.owner.service) for item in items if item.kind != "logs"} == {
        "/srv/own": ("data", "wiki", "a"),
        "/srv/wiki": ("data", "wiki", ""),
        "/srv/both": ("shared", "", ""),
        "/srv/films": ("shared", "", ""),
        "/volumes/old": ("unused_volumes", "", ""),
    }


def test_only_the_unshared_layers_of_an_unused_image_can_be_freed():
    images = [{"Id": "new", "Size": 100, "SharedSize": 60}, {"Id": "old", "Size": 90, "SharedSize": 60}]
    cache = [{"Size": 7, "Shared": False}, {"Size": 60, "Shared": True}]
    items = contents.of_images({"LayersSize": 130, "Images": images, "BuildCache": cache}, {"old"})
    assert {item.kind: item.size for item in items} == {"images": 100, "unused_images": 30, "build_cache": 7}
    assert not any(item.is_complete for item in contents.of_images(None, None))


@pytest.mark.parametrize(
    ("labels", "owner"),
    [
        ({"rpiomega.app": "notes", "com.docker.compose.service": "web"}, NOTES),
        ({"rpiomega.supervisor": "notes", "com.docker.swarm.service.name": "x"}, Owner("cluster", "supervisors")),
        ({"com.docker.stack.namespace": "s", "com.docker.swarm.service.name": "s_web"}, Owner("stack", "s", "web")),
        ({"com.docker.compose.project": "-a b\x1b"}, Owner("container", "_a_b_")),
    ],
)
def test_the_labels_name_the_owner(labels, owner):
    assert owners.of_container(container("c", labels)) == owner


def test_activity_is_the_difference_between_two_readings(tmp_path, monkeypatch):
    groups = tmp_path / "sys/fs/cgroup"
    scope = groups / f"system.slice/docker-{ID}.scope"
    clock = [0.0]

    def set_counters(seconds):
        clock[0] = seconds
        write(groups / "cpu.stat", f"usage_usec {2_000_000 * seconds}\n")
        write(scope / "cpu.stat", f"usage_usec {1_000_000 * seconds}\n")
        write(tmp_path / "proc/7/io", f"rchar: {9 * seconds}\nread_bytes: {seconds}\nwrite_bytes: {2 * seconds}\n")
        write(tmp_path / "proc/stat", f"cpu  {9 * seconds} 0 0 0 {seconds} 0 0 0 0 0\n")

    write(scope / "cgroup.procs", "")
    write(scope / "inner/cgroup.procs", "7\n8\n")  # 8 has ended
    write(tmp_path / "proc/7/smaps_rollup", "Rss: 9 kB\nPss: 4 kB\n")
    set_counters(10)
    monkeypatch.setattr(activity.job, "sleep", lambda _: set_counters(12))
    monkeypatch.setattr(time, "monotonic", lambda: clock[0])
    monkeypatch.setattr(os, "cpu_count", lambda: 4)
    found = activity.measure(Board(str(tmp_path)), {ID: NOTES})
    assert found == activity.Activity(50, 10, [model.Consumer(NOTES, cpu=25, memory=4096, io=3)])


def test_the_page_counts_the_memory_of_an_app_as_top_does_without_its_supervisor(tmp_path, monkeypatch):
    labels = {
        "web": {"rpiomega.app": "notes"},
        "supervisor": {"rpiomega.supervisor": "notes", dockerd.STACK_NAME: "notes", dockerd.SERVICE_NAME: "notes_x"},
        "task": {dockerd.STACK_NAME: "shop", dockerd.SERVICE_NAME: "shop_db"},
    }
    containers = [{"Id": name, "Names": [f"/{name}"], "Labels": labels[name]} for name in labels]
    monkeypatch.setattr(usage, "container_memory", lambda _, name: {"web": 16, "supervisor": 7, "task": 30}[name])
    assert apps.memory_by_deployment(Board(str(tmp_path)), containers) == {"notes": 16, "shop": 30}
