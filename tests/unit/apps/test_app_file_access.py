"""What APP:PATH means, when a node refuses access to it, and what `config` hides."""

import os
import shutil

import pytest
from simulated_docker import SimulatedNode, version_of

from omega.apps.data import file_access, file_stream
from omega.apps.data.file_access import AppFile, Owner, WriteOptions
from omega.apps.data.file_stream import FILE, Header
from omega.apps.model import mounts, naming
from omega.apps.records.record_store import AppRecord
from omega.system import files
from omega.system.errors import BadInput, Failure, Refused
from rpiomega.apps import locations

FOLDER = naming.folder_of("shop")
BINDS = {
    "/db": f"{FOLDER}/project/data",
    "/db/media": "/mnt/media",
    "/pictures": f"{FOLDER}/home/Pictures",
    "/shared": f"{FOLDER}/parent/shared",
    "/site": f"{FOLDER}/files/project%2Fsite",
    "/host": "/",
}
HEADER = Header(FILE, "any", 0o644, size=3).encode()
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="owners are set by root")


def locate(path, service=""):
    volumes = [{"type": "bind", "source": source, "target": target} for target, source in BINDS.items()]
    version = version_of(service={"volumes": volumes, "tmpfs": ["/pictures/tmp"]})
    record = AppRecord(0, 0, source="/projects/shop/compose.yaml", version=version)
    return locations.locate(record, path, service)


@pytest.mark.parametrize(
    ("path", "target", "relative"),
    [
        ("/db/a//b/", "/db", "a/b"),
        ("/db/media/a", "/db/media", "a"),
        ("/db/media2", "/db", "media2"),
        ("/mnt/media/a", "/db/media", "a"),
        ("./data", "/db", ""),
        ("data/a", "/db", "a"),
        ("~/Pictures/a", "/pictures", "a"),
        ("../shared/a", "/shared", "a"),
        ("./site/a", "/site", "a"),
    ],
)
def test_a_path_is_found_in_either_form(path, target, relative):
    assert locate(path, "web").file == AppFile("shop", BINDS[target], relative)


@pytest.mark.parametrize("path", ["", "/db/ambiguous", "/db/../etc", "./data/..", "/host/etc", "/pictures/tmp/a"])
def test_any_other_path_is_refused_with_the_mounts(path):
    with pytest.raises(BadInput) as caught:
        locate(path)
    assert {"shop_db:/db", "shop_web:/db"} <= {note.split()[0] for note in caught.value.__notes__}


def test_a_location_names_its_services_and_the_mounts_in_it():
    assert locate("db/rows").services == ["db"]
    assert locate("/db", "web").nested == ["/db/media"]


@pytest.fixture
def node(tmp_path, monkeypatch):
    """The primary of a replicated app, with the directory `data`."""
    node = SimulatedNode(tmp_path, monkeypatch)
    node.data = node.folder / "volumes/db"
    for path in (node.data, node.live_volume, naming.gate_of("shop")):
        os.makedirs(path)
    files.write(node.app.version_file, version_of(replicate="auto").to_text())
    return node


def write(source, chunks=(HEADER, b"new"), **options):
    stream = file_stream.as_file(iter(chunks))
    return file_access.write(AppFile("shop", str(source), "file"), WriteOptions(**options), stream)


@as_root
def test_a_new_file_belongs_to_its_directorys_owner_unless_another_is_named(node):
    os.chown(node.data, 33, 33)
    write(node.data, service_user=Owner(1000, 1000))
    assert (node.data / "file").stat().st_uid == 33
    write(node.data, owner=Owner(5, 5))
    assert (node.data / "file").stat().st_uid == 5


def test_nothing_is_written_or_read_after_the_lease_has_ended(node):
    def chunks():
        yield HEADER
        node.has_lease = False
        yield b"new"

    with pytest.raises(Refused) as caught:
        write(node.data, chunks())
    assert (caught.value.kind, os.listdir(node.data)) == ("no_lease", [])
    with pytest.raises(Refused):
        next(file_access.read(AppFile("shop", str(node.data))))


def test_an_app_that_is_being_moved_is_not_written_but_one_that_cannot_start_is(node):
    shutil.rmtree(naming.gate_of("shop"))
    with pytest.raises(Refused) as caught:
        write(node.data)
    assert caught.value.kind == "busy"
    files.write(node.app.error_file, "invalid settings")
    assert write(node.data).files == 1


def test_an_external_volume_is_found_by_name_but_not_an_unmounted_share(node):
    directory = node.add_volume("external")
    node.volumes["external"]["Driver"] = "local"
    write("external")
    assert (directory / "file").read_text() == "new"
    node.volumes["external"]["Options"] = {"type": "nfs"}
    with pytest.raises(Refused):
        write("external")


def test_a_mount_may_be_the_owners_link_but_not_an_apps(node, tmp_path, monkeypatch):
    monkeypatch.setattr(mounts, "is_system_path", lambda path: False)  # /tmp is one
    for name in ("disk", "media"):
        (tmp_path / name).mkdir()
    for link in (tmp_path / "media/films", node.data / "nested"):
        link.symlink_to(tmp_path / "disk")
    assert write(tmp_path / "media/films").files == 1
    files.write(node.app.version_file, version_of(binds=[tmp_path / "media"]).to_text())
    for link in (tmp_path / "media/films", node.data / "nested"):
        with pytest.raises(Failure):
            write(link)
