"""A volume's files go to another node: what arrives, what is sent again, and what is refused."""

import io
import json
import mmap
import os
import struct
from pathlib import Path

import pytest

from omega.core import local_api
from omega.core.polling import until
from rpiomega.node.errors import StepError
from rpiomega.node.volume import local, pipe, tree, wire
from rpiomega.node.volume.receive import Receiver
from rpiomega.node.volume.send import CLOCK_SLACK, Sender

BLOCK = tree.BLOCK
# acl(5) as the kernel has it: version 2, then (tag, rights, ID) of owner, user 999, group, mask, others.
RIGHTS = [(1, 6, -1), (2, 7, 999), (4, 4, -1), (16, 7, -1), (32, 4, -1)]
ACCESS = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *one) for one in RIGHTS)


class Copy:
    """A volume `old` and its copy `new`."""

    def __init__(self, folder):
        self.old, self.new = folder / "old", folder / "new"
        self.old.mkdir()
        self.new.mkdir()
        self.restarted()

    def restarted(self):
        """Both ends begin again, as after an interruption."""
        self.sender, self.receiver = Sender(str(self.old)), Receiver(str(self.new))

    def go(self, final=False):
        """Copy; return how many bytes of content were sent."""
        stream = io.BytesIO()
        self.sender.send(stream, final)
        wire.write(stream, {"end": True})
        stream.seek(0)
        self.receiver.receive(stream)
        assert self.tree(self.new) == self.tree(self.old)
        stream.seek(0)
        sent = 0
        while "end" not in (message := wire.read(stream))[0]:
            sent += len(message[1])
        return sent

    @staticmethod
    def tree(root):
        """{path: all that has to be the same}."""
        found = {}
        for path, status in tree.walk(str(root)):
            place = os.path.join(root, path)
            content = Path(place).read_bytes() if os.path.isfile(place) and not os.path.islink(place) else b""
            found[path] = (tree.metadata(place, status), status.st_nlink, content)
        return found

    def settle(self):
        """Wait until the files are older than a pass that begins now."""
        newest = max(path.lstat().st_ctime_ns for path in [self.old, *self.old.rglob("*")])
        mark = self.old.parent / "clock"

        def older():
            mark.touch()
            return mark.stat().st_ctime_ns > newest + 2 * CLOCK_SLACK

        until(older, 10, pause=0.01)


@pytest.fixture
def copy(tmp_path):
    return Copy(tmp_path)


def test_all_that_a_file_is_arrives(copy):
    old = copy.old
    (old / "folder").mkdir(mode=0o2750)
    (old / "folder" / "data").write_bytes(os.urandom(3 * BLOCK + 7))
    os.chown(old / "folder" / "data", 999, 998)
    os.setxattr(old / "folder" / "data", "user.owner", b"\0omega")
    os.setxattr(old / "folder" / "data", "system.posix_acl_access", ACCESS)
    os.link(old / "folder" / "data", old / "linked")
    (old / "odd \udcff\nname").write_text("x")
    (old / "empty").touch(mode=0o4711)
    os.symlink("/nowhere", old / "link")
    os.lchown(old / "link", 999, 999)
    os.mkfifo(old / "pipe")
    os.utime(old / "folder", ns=(1, 1234567890123456789))
    os.chmod(old, 0o751)
    with open(old / "sparse", "wb") as file:
        file.truncate(64 * BLOCK)
        file.seek(9 * BLOCK + 4096)
        file.write(b"data")
    copy.go()
    assert (copy.new / "sparse").stat().st_blocks <= (old / "sparse").stat().st_blocks + 8
    assert os.path.samefile(copy.new / "linked", copy.new / "folder" / "data")


def test_only_what_changed_is_sent_again(copy):
    (copy.old / "database").write_bytes(os.urandom(8 * BLOCK))
    (copy.old / "gone").write_text("x")
    (copy.old / "kind").mkdir()
    copy.settle()
    copy.go()
    with open(copy.old / "database", "r+b") as file:
        file.seek(5 * BLOCK)
        file.write(b"changed")
    (copy.old / "gone").unlink()
    (copy.old / "kind").rmdir()
    (copy.old / "kind").write_text("a file now")
    copy.settle()
    assert copy.go(final=True) == BLOCK + len("a file now")
    assert copy.go(final=True) == 0


def test_a_change_through_memory_is_not_missed(copy, monkeypatch):
    """A second write to a page that is not on the disk yet leaves the file's times as they are."""
    file, sync = copy.old / "mapped", os.sync
    file.write_bytes(bytes(BLOCK))
    with open(file, "r+b") as opened, mmap.mmap(opened.fileno(), 0) as memory:
        with monkeypatch.context() as patched:
            # Written once the sender has synchronised; the receiver is another node and does not write it back.
            once = iter([lambda: (sync(), memory.write(b"one"))])
            patched.setattr(os, "sync", lambda: [write() for write in once])
            copy.go()
        before = file.stat().st_ctime_ns
        memory[0:3] = b"two"
        assert file.stat().st_ctime_ns == before
        copy.go()
    assert (copy.new / "mapped").read_bytes()[:3] == b"two"


def test_a_copy_that_was_cut_short_goes_on(copy):
    (copy.old / "database").write_bytes(os.urandom(8 * BLOCK))
    (copy.old / "a").write_text("same")
    os.link(copy.old / "a", copy.old / "b")
    copy.go()
    with open(copy.new / "database", "r+b") as file:
        file.truncate(6 * BLOCK)
    os.unlink(copy.old / "b")
    (copy.old / "b").write_text("else")
    copy.restarted()
    stream = io.BytesIO()
    copy.receiver.send_digests(stream)
    wire.write(stream, {"end": True})
    stream.seek(0)
    while "end" not in (found := wire.read(stream)[0]):
        copy.sender.known[found["path"]] = None, tree.base64.b64decode(found["digests"])
    assert copy.go() == 2 * BLOCK + len("same" + "else")


def test_links_and_files_change_places(copy):
    (copy.old / "b").write_text("one")
    os.link(copy.old / "b", copy.old / "c")
    copy.go()
    os.link(copy.old / "b", copy.old / "a")
    copy.go()
    (copy.old / "a").unlink()
    (copy.old / "c").unlink()
    (copy.old / "c").write_text("two")
    copy.go()


def test_a_linked_file_that_is_removed_meanwhile_leaves_its_other_names(copy, monkeypatch):
    (copy.old / "a").write_text("x")
    for name in "bc":
        os.link(copy.old / "a", copy.old / name)
    described = tree.metadata

    def removed(place, status):
        found = described(place, status)
        if place.endswith("/a"):
            os.unlink(place)
        return found

    with monkeypatch.context() as patched:
        patched.setattr(tree, "metadata", removed)
        stream = io.BytesIO()
        copy.sender.send(stream, final=False)
    wire.write(stream, {"end": True})
    stream.seek(0)
    assert copy.receiver.receive(stream) == {"files": 1, "bytes": 1}
    copy.go(final=True)


def test_a_writer_that_was_not_stopped_is_noticed(copy, monkeypatch):
    file = copy.old / "log"
    file.write_text("x")
    copy.settle()
    walk = tree.walk

    def written(root):
        yield from walk(root)
        file.write_text("y")
        copy.settle()
        file.write_text("z")

    monkeypatch.setattr(tree, "walk", written)
    with pytest.raises(StepError, match="^log "):
        copy.go(final=True)


@pytest.mark.parametrize("path", ["../out", "/etc/out", "link/out", "folder/..", "", "missing/x"])
def test_another_node_writes_nowhere_else(copy, path):
    stream = io.BytesIO()
    for name, kind in ((".", "folder"), ("folder", "folder"), ("link", "link"), (path, "folder")):
        entry = {"kind": kind, "mode": 0o777, "uid": 0, "gid": 0, "mtime": 0, "attributes": {}, "to": "/etc"}
        wire.write(stream, {"path": name, **entry})
    stream.seek(0)
    with pytest.raises(StepError, match="invalid path"):
        copy.receiver.receive(stream)


def test_a_card_that_gives_back_other_bytes_is_noticed(copy, monkeypatch):
    (copy.old / "data").write_text("right")
    write = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda file, data, at: write(file, data.replace(b"right", b"wrong"), at))
    with pytest.raises(StepError, match="copy of data"):
        copy.go()


def test_the_containers_that_still_use_a_volume_are_named_with_the_command_that_stops_them(monkeypatch, tmp_path):
    monkeypatch.setattr(local, "inspect", lambda name: {"Mountpoint": str(tmp_path)})
    monkeypatch.setattr(local, "containers", lambda name: [{"Names": ["/web"]}, {"Names": ["/db"]}])
    answers = io.BytesIO()
    assert pipe.main({"pipe": "send", "name": "books"}, io.BytesIO(b'{"final": true}\n'), answers) == 1
    assert "`docker stop web db`" in json.loads(answers.getvalue().splitlines()[-1])["hint"]


def test_a_volume_is_missing_too_where_the_swarms_leader_has_an_older_engine(monkeypatch):
    said = "rpc error: code = Unimplemented desc = unknown method ListVolumes for service docker.swarmkit.v1.Control"
    monkeypatch.setattr(local_api, "request", lambda *_: local_api.Response(500, {}, "", {"message": said}))
    assert local.inspect("books") is None
    said = "no space left"
    with pytest.raises(StepError, match="no space left"):
        local.inspect("books")
