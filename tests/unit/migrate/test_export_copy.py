"""The files of an export, with the real rsync and the real writer. Local processes stand in for SSH."""

import contextlib
import json
import os
import stat
import struct
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from omega.apps.migrate import export, export_pipe
from omega.apps.migrate.export_folder import ExportFolder
from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.run import runtime
from omega.system.errors import Failure, Refused
from rpiomega.apps.project import local_root
from rpiomega.migrate.export_copy import ExportCopy, Route
from rpiomega.migrate.export_transfer import Writer
from rpiomega.migrate.plain_project import PlainProject
from rpiomega.remote import agent
from rpiomega.remote.relay import Peer

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, as on a board")
FOLDER = naming.folder_of("shop")
# acl(5) as the kernel has it: version 2, then (tag, rights, ID) of owner, user 999, group, mask, others.
RIGHTS = [(1, 6, -1), (2, 6, 999), (4, 4, -1), (16, 6, -1), (32, 0, -1)]
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in RIGHTS)
SENDER = "import json, sys; from omega.apps.migrate import pipe; sys.exit(pipe.main(json.loads(sys.argv[1])['pipe']))"


def start(*command):
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)


def write(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(name)


def contents(root):
    return {str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if path.is_file()}


@pytest.fixture
def run(tmp_path, monkeypatch):
    """run(trees) exports the app whose folder is tmp_path/app, and returns the notes."""
    monkeypatch.setattr(agent, "pipe", lambda _, job: start(sys.executable, "-c", SENDER, json.dumps(job)))
    remote = SimpleNamespace(pool=SimpleNamespace(stop=SimpleNamespace(is_set=bool)), ended=id)
    session = SimpleNamespace(waiting=lambda *_: contextlib.nullcontext())
    (tmp_path / "app").mkdir()

    def call(_node, function, *arguments):
        if function is export.locate:
            return {path: path.replace(FOLDER, str(tmp_path / "app")) for path in arguments[1]}
        return function(*arguments)

    def run(trees, meanwhile=None, out=tmp_path / "out", mounted=()):
        project = PlainProject({"name": "shop"}, trees=trees, mounted=[*trees, *mounted])
        writer = Writer(start(*local_root.command(export_pipe.__name__), str(out)))
        try:
            route = Route(session, "pi", lambda role, copy_pass: Peer(remote, "pi", role, copy_pass), writer)
            copy = ExportCopy(SimpleNamespace(call=call, query=call, say=print), "shop", project, route)
            copy.prepare()
            if meanwhile:
                copy.copy_live()
                copy.stop_app(meanwhile, resume=None)
            return copy.finish()
        finally:
            writer.close()

    return run


def test_the_whole_folder_arrives_as_it_is(tmp_path, run):
    app, out = tmp_path / "app", tmp_path / "out"
    write(app, "project/db/table", "project/db/program", "volumes/html/gone", "volumes/inactive/dump")
    write(app, runtime.STATE_FILE, "compose.override.yml")
    table = app / "project/db/table"
    os.link(table, app / "volumes/html/link")
    os.chown(table, 999, 998)
    os.setxattr(table, "user.tag", b"red")
    os.setxattr(table, "system.posix_acl_access", ACL)
    (app / "project/db/program").chmod(0o6755)
    with (app / "project/db/sparse").open("wb") as file:
        file.truncate(20 << 20)

    def change():
        before = table.stat()
        table.write_text("x" * before.st_size)
        os.utime(table, ns=(before.st_atime_ns, before.st_mtime_ns))
        (app / "volumes/html/gone").unlink()

    notes = run({"db": Tree(f"{FOLDER}/project/db"), "volumes/html": Tree(f"{FOLDER}/volumes/html")}, change)
    copy = out / "db/table"
    assert copy.read_text() == table.read_text()
    assert copy.samefile(out / "volumes/html/link")
    assert (copy.stat().st_uid, copy.stat().st_gid, copy.stat().st_mode) == (999, 998, table.stat().st_mode)
    assert (os.getxattr(copy, "user.tag"), os.getxattr(copy, "system.posix_acl_access")) == (b"red", ACL)
    assert (out / "db/sparse").stat().st_blocks < 100
    assert stat.S_IMODE((out / "db/program").stat().st_mode) == 0o755
    assert os.listdir(out / "volumes/html") == ["link"]
    assert sorted(os.listdir(out)) == ["compose.yaml", "db", "unused", "volumes"]
    assert contents(out / "unused").keys() == {"volumes/inactive/dump", "compose.override.yml"}
    named = ["./unused/compose.override.yml", "./unused/volumes/inactive", "./db/program"]
    assert [note.split()[0] for note in notes] == named


def test_a_host_path_comes_without_its_library_its_devices_and_the_export_itself(tmp_path, run):
    host = tmp_path / "srv"
    write(host, "data/file", "data/films [4k]/film", "data/films 4/kept", "single")
    os.mknod(host / "data/null", stat.S_IFCHR, os.makedev(1, 3))
    trees = {"host/data": Tree(str(host / "data"), ["films [4k]"]), "host/single": Tree(str(host / "single"))}
    notes = run(trees, out=host / "data/out")
    assert contents(host / "data/out/host").keys() == {"data/file", "data/films 4/kept", "single"}
    assert len(notes) == 1 and str(host / "data/null") in notes[0]


@pytest.mark.parametrize(
    ("link", "source", "mounted"),
    [("project", "project/db", []), ("project/db", "project/db", []), ("project/db/inner", "project/db", ["db/inner"])],
)
def test_a_link_of_the_node_never_becomes_a_mount(tmp_path, run, link, source, mounted):
    write(tmp_path / "outside", "db/file")
    path = Path(tmp_path, "app", link)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.symlink_to(tmp_path / "outside")
    with pytest.raises(Failure) as failure:
        run({"db": Tree(f"{FOLDER}/{source}")}, mounted=mounted)
    assert failure.value.kind == "wrong_type"
    assert contents(tmp_path / "outside") == {"db/file": "db/file"}
    assert os.listdir(tmp_path / "out") == []


def test_a_failed_pass_names_the_cause_and_leaves_nothing(tmp_path, run):
    with pytest.raises(Failure, match="missing"):
        run({"host/missing": Tree(str(tmp_path / "missing"))})
    assert os.listdir(tmp_path / "out") == []


@pytest.mark.parametrize("name", ["security.selinux", "trusted.SGI_ACL_FILE"])
def test_an_attribute_that_belongs_to_one_machine_stays_there(tmp_path, run, name):
    write(tmp_path / "app", "project/db/table")
    os.setxattr(tmp_path / "app/project/db/table", name, b"system_u:object_r:container_file_t:s0")
    run({"db": Tree(f"{FOLDER}/project/db")})
    assert contents(tmp_path / "out/db") == {"table": "project/db/table"}
    assert name not in os.listxattr(tmp_path / "out/db/table")


def test_the_labels_of_a_destination_with_selinux_are_no_difference(tmp_path, run):
    write(tmp_path / "app", "project/db/table")

    def label_the_copy():
        for path in (tmp_path / "out").rglob("*"):
            os.setxattr(path, "security.selinux", b"unconfined_u:object_r:user_home_t:s0")

    run({"db": Tree(f"{FOLDER}/project/db")}, label_the_copy)
    assert "security.selinux" in os.listxattr(tmp_path / "out/db")  # SELinux would refuse its removal


@pytest.mark.parametrize("name", ["security.NTACL", "trusted.overlay.opaque"])
def test_an_attribute_that_no_copy_can_get_is_named_while_the_app_runs(tmp_path, run, name):
    write(tmp_path / "app", "project/db/table")
    os.setxattr(tmp_path / "app/project/db/table", name, b"y")
    with pytest.raises(Failure, match=f"project/db/table.*{name}"):
        run({"db": Tree(f"{FOLDER}/project/db")}, lambda: pytest.fail("the app would be stopped"))


def test_only_the_remains_of_a_killed_export_are_replaced(tmp_path):
    write(tmp_path, f"{export.STAGING}/old")
    with ExportFolder(str(tmp_path)).opened():
        assert contents(tmp_path) == {}
        with pytest.raises(Refused), ExportFolder(str(tmp_path)).opened():
            pass
    write(tmp_path, "mine")
    with pytest.raises(Refused), ExportFolder(str(tmp_path)).opened():
        pass
    assert contents(tmp_path) == {"mine": "mine"}
