"""The passes of an export: what a later one sends, and what a hostile stream can reach."""

import io
import os
import shutil

import pytest

from omega.core import file_mirror, file_stream
from omega.core.errors import Refused
from omega.core.file_stream import DIRECTORY, END, FILE, LINK, SAME, CopyError, Header
from rpiomega.node.export_folder import STAGING, ExportFolder


@pytest.fixture
def mirror(tmp_path, monkeypatch):
    """mirror(is_live) copies tmp_path/from to tmp_path/to, and returns the stream."""
    monkeypatch.setattr(file_mirror, "CLOCK_SLACK", -(10**9))
    monkeypatch.setattr(os, "sync", lambda: None)
    (tmp_path / "from").mkdir()
    sender = file_mirror.Sender()

    def run(is_live):
        sender.begin_live_pass()
        with file_stream.open_entry(str(tmp_path), "from") as source:
            stream = b"".join(sender.pack(source, is_live, lambda path: path.endswith("/excluded")))
        with file_stream.open_entry(str(tmp_path), "to") as target:
            file_mirror.receive(io.BytesIO(stream), target)
        return stream

    return run


def contents(root):
    return {str(path.relative_to(root)): path.is_file() and path.read_text() for path in root.rglob("*")}


def entry(kind, name, content=b"", **fields):
    return Header(kind, name, uid=os.getuid(), gid=os.getgid(), size=len(content), **fields).encode() + content


def directory(name, *children):
    return entry(DIRECTORY, name, mode=0o755) + b"".join(children) + Header(END).encode()


def test_the_last_pass_sends_only_the_changes_and_misses_none(tmp_path, mirror):
    source = tmp_path / "from"
    for name in ("a/file", "b/file", "gone/file", "now-a-file/file"):
        (source / name).parent.mkdir()
        (source / name).write_text(name)
    for name in ("unchanged", "rewritten", "excluded"):
        (source / name).write_text(f"{name} 1")
    mirror(is_live=True)

    before = (source / "rewritten").stat()
    while (source / "rewritten").stat().st_ctime_ns == before.st_ctime_ns:
        (source / "rewritten").write_text("rewritten 2")
    os.utime(source / "rewritten", ns=(before.st_atime_ns, before.st_mtime_ns))
    for old, new in (("a", "swap"), ("b", "a"), ("swap", "b")):
        (source / old).rename(source / new)
    shutil.rmtree(source / "gone")
    shutil.rmtree(source / "now-a-file")
    (source / "now-a-file").write_text("file")

    assert b"unchanged 1" not in mirror(is_live=False)
    (source / "excluded").unlink()
    assert contents(tmp_path / "to") == contents(source)


def test_a_file_that_has_just_changed_is_sent_again(tmp_path, mirror, monkeypatch):
    monkeypatch.setattr(file_mirror, "CLOCK_SLACK", 10**12)
    (tmp_path / "from/file").write_text("recent")
    mirror(is_live=True)
    assert b"recent" in mirror(is_live=False)


def test_a_link_of_an_earlier_pass_leads_nowhere(tmp_path):
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "file").write_text("mine")
    folder = ExportFolder(str(tmp_path / "out"))
    links = [entry(LINK, "a", target=str(outside)), entry(LINK, "b", target=str(outside / "file"))]
    attack = [directory("a", entry(FILE, "file", b"evil")), entry(FILE, "b", b"evil", mode=0o6755)]
    with folder.opened():
        folder.receive("data", io.BytesIO(directory("data", *links, *attack)))
        assert (tmp_path / "out" / STAGING / "data/b").stat().st_mode & 0o7777 == 0o755
        folder.receive("data", io.BytesIO(directory("data", *links)))
        with pytest.raises(CopyError):  # Docker would mount the link's target
            folder.finish(["data/a"], {"compose.yaml": ""})
    assert contents(outside) == {"file": "mine"}
    assert os.listdir(tmp_path / "out") == []


def test_a_file_that_was_never_sent_cannot_be_unchanged(tmp_path):
    with file_stream.open_entry(str(tmp_path), "to") as target, pytest.raises(CopyError):
        file_mirror.receive(io.BytesIO(directory("data", entry(SAME, "file"))), target)


def test_a_node_cannot_append_a_request_to_its_stream():
    tree = directory("data", entry(FILE, "file", b"content"))
    assert b"".join(file_mirror.validated(io.BytesIO(tree + b'{"texts": []}\n'))) == tree
    with pytest.raises(CopyError):
        list(file_mirror.validated(io.BytesIO(tree[:-5])))


def test_only_the_remains_of_a_killed_export_are_replaced(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "sync", lambda: None)
    (tmp_path / STAGING / "old").mkdir(parents=True)
    folder = ExportFolder(str(tmp_path))
    with folder.opened():
        with pytest.raises(Refused), ExportFolder(str(tmp_path)).opened():
            pass
        folder.receive("volumes/db", io.BytesIO(entry(FILE, "db", b"rows", mode=0o600)))
        folder.finish(["volumes/db"], {"compose.yaml": "name: shop"})
    with pytest.raises(Refused), folder.opened():
        pass
    assert contents(tmp_path) == {"volumes": False, "volumes/db": "rows", "compose.yaml": "name: shop"}
