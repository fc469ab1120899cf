"""Neither a hostile stream nor a process that changes the tree makes a copy leave its directory."""

import io
import os

import pytest

from omega.apps.data import file_stream
from omega.apps.data.file_stream import DIRECTORY, END, FILE, LINK, CopyError, Header, StreamEntry


def file(name, mode=0o644):
    return Header(FILE, name, mode, size=3).encode() + b"new"


def directory(name, *entries):
    return Header(DIRECTORY, name, 0o755).encode() + b"".join(entries) + Header(END).encode()


def link(name, target):
    return Header(LINK, name, target=target).encode()


def unpack(folder, data):
    with file_stream.open_entry(str(folder), "copy") as target:
        return file_stream.Unpacker(io.BytesIO(data)).unpack(target)


def test_the_sender_chooses_neither_the_name_nor_a_setuid_bit(tmp_path):
    unpack(tmp_path, file(".bashrc", 0o6700) + file("second"))
    assert {path.name: path.stat().st_mode & 0o7777 for path in tmp_path.iterdir()} == {"copy": 0o700}


@pytest.mark.parametrize(
    ("entry", "kind"),
    [
        (file("../escaped"), "invalid_stream"),
        (directory("..", file("escaped")), "invalid_stream"),
        (file("\0"), "invalid_stream"),
        (file("\ud800"), "invalid_stream"),
        (b"[" * 100_000, "invalid_stream"),
        (link("a", ".") + directory("a", link("b", "..")), "wrong_type"),
        (Header(FILE, "a", size=1 << 60).encode(), "too_large"),
        (Header(DIRECTORY, "a").encode() * 200, "too_large"),
    ],
    ids=["path", "parent", "null", "surrogate", "long line", "through a link", "huge", "deep"],
)
def test_a_hostile_stream_is_refused(tmp_path, entry, kind):
    with pytest.raises(CopyError) as caught:
        unpack(tmp_path, directory("top", entry))
    assert (caught.value.kind, os.listdir(tmp_path)) == (kind, ["copy"])


def test_only_links_that_stay_in_the_copy_are_created(tmp_path):
    links = [link("up", ".."), link("absolute", "/etc"), link("out", "../.."), link("chain", "up/..")]
    assert unpack(tmp_path, directory("top", directory("sub", *links))).skipped == 3
    assert os.listdir(tmp_path / "copy/sub") == ["up"]


def test_a_truncated_stream_leaves_the_old_file(tmp_path):
    (tmp_path / "copy").write_text("old")
    with pytest.raises(CopyError):
        unpack(tmp_path, file("a")[:-1])
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


@pytest.mark.parametrize("swapped", ["sub", "sub/key"])
def test_a_link_that_appears_after_the_check_is_not_followed(tmp_path, monkeypatch, swapped):
    for top in ("mount", "outside"):
        (tmp_path / top / "sub").mkdir(parents=True)
        (tmp_path / top / "sub/key").write_text(top)
    victim = tmp_path / "mount" / swapped

    def swap(entry, *_kinds):
        if entry.path == str(victim):
            victim.rename(tmp_path / "away")
            victim.symlink_to(tmp_path / "outside" / swapped)

    monkeypatch.setattr(StreamEntry, "require", swap)
    with file_stream.open_entry(str(tmp_path), "mount") as entry, pytest.raises((CopyError, OSError)):
        list(file_stream.pack(entry))


def test_a_fifo_is_skipped_without_opening_it(tmp_path):
    (tmp_path / "mount").mkdir()
    os.mkfifo(tmp_path / "mount/fifo")
    with file_stream.open_entry(str(tmp_path), "mount") as entry:
        assert unpack(tmp_path, b"".join(file_stream.pack(entry))).skipped == 1
