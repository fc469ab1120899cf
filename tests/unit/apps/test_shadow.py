"""A shadow copy is the tree at the instant of the hold, whatever changes before and after it. restic is real."""

import contextlib
import itertools
import mmap
import os
import random
import shutil
import stat
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
import restic_program
import restic_repository

from omega.apps.data import passes, shadow, shadow_upload
from omega.apps.data.shadow import ShadowCopy, ShadowError
from omega.repository import restic
from omega.system import files

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, for owners and mount namespaces")
ATTEMPTS = len(passes.LIMIT_FACTORS)


def describe(root):
    """Return all that a copy keeps of a tree. An mtime may be a nanosecond late."""
    found = {}
    first_names = {}
    for path in sorted([root, *root.rglob("*")]):
        status = path.lstat()
        entry = [status.st_mode, status.st_uid, status.st_mtime_ns // 1000]
        if stat.S_ISLNK(status.st_mode):
            entry.append(os.readlink(path))
        elif stat.S_ISREG(status.st_mode):
            entry += [path.read_bytes(), first_names.setdefault(status.st_ino, path.relative_to(root))]
            entry.append({name: os.getxattr(path, name) for name in os.listxattr(path)})
        found[path.relative_to(root)] = entry
    return found


class Writer:
    """Changes a tree at random."""

    def __init__(self, root, seed):
        self.root = root
        self.random = random.Random(seed)
        root.mkdir()
        self.change(80)

    def change(self, count):
        actions = [self.create] * 3 + [
            self.overwrite,
            self.edit,
            self.rename,
            self.remove,
            self.link,
            self.set_attributes,
        ]
        for _ in range(count):
            self.random.choice(actions)()

    def paths(self, is_wanted=lambda mode: True):
        return sorted(path for path in self.root.rglob("*") if is_wanted(path.lstat().st_mode))

    def some(self, is_wanted=lambda mode: True):
        paths = self.paths(is_wanted)
        return self.random.sample(paths, min(1, len(paths)))

    def free_name(self):
        path = self.random.choice([self.root, *self.paths(stat.S_ISDIR)]) / self.random.choice("abcdef\udcff")
        return self.free_name() if os.path.lexists(path) else path

    def create(self):
        path = self.free_name()
        kind = self.random.choice(["directory", "directory", "link", "pipe", "sparse", *["file"] * 4])
        if kind == "directory" or len(self.paths()) > 5 * len(self.paths(stat.S_ISDIR)):
            path.mkdir()
        elif kind == "link":
            path.symlink_to("/nonexistent")
        elif kind == "pipe":
            os.mkfifo(path)
        else:
            with path.open("wb") as file:
                file.seek(300_000 if kind == "sparse" else 0)
                file.write(self.random.randbytes(self.random.choice([0, 10, 10, 200_000])))

    def overwrite(self):
        """Neither the size nor the mtime changes."""
        for path in self.some(stat.S_ISREG):
            before = path.stat()
            path.write_bytes(self.random.randbytes(before.st_size))
            os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    def edit(self):
        """As a database does: few contents, which return."""
        for path in self.some(stat.S_ISREG):
            with path.open("r+b") as file:
                file.truncate(self.random.choice([path.stat().st_size, 0, 140_000, 400_000]))
                file.seek(self.random.choice([0, 135_000, 270_000]))
                file.write(self.random.choice([b"", b"\0", b"1"]))

    def rename(self):
        for path in self.some():
            target = self.free_name()
            if path not in target.parents:
                path.rename(target)

    def remove(self):
        for path in self.some():
            if stat.S_ISDIR(path.lstat().st_mode):
                shutil.rmtree(path)
            else:
                path.unlink()

    def link(self):
        for path in self.some(stat.S_ISREG):
            os.link(path, self.free_name())

    def set_attributes(self):
        for path in self.some(stat.S_ISREG):
            os.chown(path, self.random.randrange(3), 0)
            path.chmod(self.random.choice([0o600, 0o4755]))
            os.setxattr(path, f"user.{self.random.choice('ab')}", b"1")


def copy_while_changing(writer, place, bases=()):
    """Return the copy, and the description of the tree during its hold."""
    held = {}
    steps = itertools.count()

    def change_sometimes(_):
        if next(steps) % 7 == 0:
            writer.change(1)

    @contextlib.contextmanager
    def hold():
        writer.change(5)
        held.update(tree=describe(writer.root))
        yield

    copy = ShadowCopy({str(writer.root): str(place)}, lambda path: False, bases, change_sometimes)
    copy.catch_up()
    copy.catch_up()
    copy.complete(hold)
    writer.change(10)
    return copy, held["tree"]


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


def copy_of(data):
    copy = ShadowCopy({str(data): str(data.with_name("copy"))}, lambda path: path.endswith("/excluded"))
    copy.catch_up()
    return copy


@pytest.mark.parametrize("seed", range(12))
def test_a_copy_is_the_tree_at_the_instant_of_the_hold(tmp_path, seed):
    _, expected = copy_while_changing(Writer(tmp_path / "data", seed), tmp_path / "copy")
    assert describe(tmp_path / "copy") == expected


@pytest.mark.parametrize("seed", range(8))
def test_so_is_its_snapshot_although_the_copy_lacks_the_content_of_most_files(tmp_path, seed):
    restic_repository.make(tmp_path / "repository")
    (tmp_path / "password").write_text(restic_repository.PASSWORD)
    url, password, cache = (str(tmp_path / name) for name in ("repository", "password", "cache"))
    repository = restic.Repository(url, password, cache=cache, program=restic_program.path())
    writer = Writer(tmp_path / "data", seed)
    paths = [str(writer.root)]
    for number in range(10):  # the writer may remove the rest at once
        (writer.root / str(number)).write_text(str(number))
    flushed = shadow_upload.prepare_reread(paths, (), [])
    base, _ = shadow_upload.precopy(repository, paths, (), None, (), lambda status: None, flushed)
    copy, expected = copy_while_changing(writer, tmp_path / "copy", [base])
    with shadow_upload.in_place(copy.places):
        arguments = shadow_upload.selection(paths, (), base.snapshot)
        summary = shadow_upload.upload(repository, arguments, copy.placeholders, lambda status: None)
    restic.run(repository, ["restore", summary["snapshot_id"], "--target", str(tmp_path / "restored")])
    assert describe(Path(f"{tmp_path}/restored{writer.root}")) == expected
    assert copy.placeholders


def test_writes_through_mmap_are_copied_although_the_timestamps_stay(data):
    (data / "shm").write_bytes(bytes(4096))
    with (data / "shm").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[0] = 1
        copy = copy_of(data)
        mapped[0] = 2
        copy.complete(contextlib.nullcontext)
    assert (data.with_name("copy") / "shm").read_bytes()[0] == 2


def test_a_hold_reads_only_what_has_changed_and_nothing_that_is_excluded(data, monkeypatch):
    for name in ("old", "new", "excluded"):
        (data / name).write_text(name)
    copy = copy_of(data)
    (data / "new").write_text("newer")
    read = []
    copy_content = ShadowCopy._copy_content
    monkeypatch.setattr(ShadowCopy, "_copy_content", lambda *args: (read.append(args[-1]), copy_content(*args)))
    copy.complete(contextlib.nullcontext)
    assert [os.path.basename(path) for path in read] == ["new"]
    assert sorted(os.listdir(data.with_name("copy"))) == ["new", "old"]


def test_a_hold_reads_a_changed_database_once_and_not_its_copy(data, monkeypatch):
    content = bytearray(random.Random(0).randbytes(20 * shadow.BLOCK))
    (data / "database").write_bytes(content)
    copy = copy_of(data)
    content[5 * shadow.BLOCK] ^= 1
    (data / "database").write_bytes(content)
    sizes = []
    pread = os.pread
    monkeypatch.setattr(os, "pread", lambda *args: (sizes.append(args[1]), pread(*args))[1])
    copy.complete(contextlib.nullcontext)
    assert sum(sizes) <= len(content)
    assert (data.with_name("copy") / "database").read_bytes() == content


@pytest.mark.parametrize("between", ["link", "directory", "shorter", "gone"])
def test_content_that_returns_to_a_path_is_copied_again(data, between):
    content = b"1" * 3 * shadow.BLOCK
    file = data / "file"
    file.write_bytes(content)
    copy = copy_of(data)
    file.unlink()
    changes = {"link": lambda: file.symlink_to("/"), "directory": file.mkdir, "shorter": file.touch, "gone": list}
    changes[between]()
    copy.catch_up()
    files.remove_tree(file)
    file.write_bytes(content)
    copy.complete(contextlib.nullcontext)
    assert (data.with_name("copy") / "file").read_bytes() == content


@pytest.mark.parametrize("slow_holds", [1, ATTEMPTS])
def test_a_hold_that_takes_too_long_ends_and_is_tried_again(data, monkeypatch, slow_holds):
    copy = copy_of(data)
    holds = []

    @contextlib.contextmanager
    def hold():
        holds.append(len(holds))
        (data / "file").write_text(str(len(holds)))
        with monkeypatch.context() as patch:
            if len(holds) <= slow_holds:
                patch.setattr(shadow.time, "monotonic", itertools.count(step=1000).__next__)
            yield

    with pytest.raises(ShadowError) if slow_holds == ATTEMPTS else contextlib.nullcontext():
        copy.complete(hold)
    assert len(holds) == min(slow_holds + 1, ATTEMPTS)
    assert (data.with_name("copy") / "file").read_text() == str(len(holds))


def test_a_slow_flush_does_not_raise_the_limit_of_a_hold(data, monkeypatch):
    clock = SimpleNamespace(now=0.0)
    flush = shadow.flush

    def slow_flush(paths):
        clock.now += 60
        return flush(paths)

    @contextlib.contextmanager
    def slow_hold():
        with monkeypatch.context() as patch:
            patch.setattr(shadow.time, "monotonic", itertools.count(step=30).__next__)
            yield

    monkeypatch.setattr(shadow, "flush", slow_flush)
    monkeypatch.setattr(shadow.time, "monotonic", lambda: clock.now)
    with pytest.raises(ShadowError, match="too fast"):
        copy_of(data).complete(slow_hold)


def test_with_reflinks_a_hold_neither_reads_a_changed_database_nor_needs_room_for_it(tmp_path, monkeypatch):
    image = tmp_path / "image"
    disk = tmp_path / "disk"
    script = f"truncate -s 300M {image}; mkfs.xfs -q {image}; mount --mkdir -o loop {image} {disk}"
    subprocess.run(["sh", "-ec", script], check=True)
    try:
        database = disk / "data/database"
        database.parent.mkdir()
        database.write_bytes(b"1" * 150_000_000)
        monkeypatch.setattr(os, "pread", None)
        copy = copy_of(database.parent)
        with database.open("r+b", buffering=0) as file:
            file.write(b"2")
            copy.complete(contextlib.nullcontext)
            file.write(b"3")
        with (disk / "copy/database").open("rb") as file:
            assert file.read(3) == b"211"
    finally:
        subprocess.run(["umount", disk], check=True)
        image.unlink()


def test_a_copy_does_not_fill_its_disk(data):
    (data / "large").write_bytes(b"1" * 30_000_000)
    place = data.with_name("copy")
    place.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={shadow.RESERVE + 10_000_000}", "tmpfs", place], check=True)
    try:
        with pytest.raises(ShadowError, match="no room"):
            copy_of(data)
        assert shutil.disk_usage(place).free > shadow.RESERVE - shadow.SPACE_INTERVAL
    finally:
        subprocess.run(["umount", place], check=True)


def test_a_directory_that_becomes_a_link_does_not_lead_out_of_the_tree(data):
    outside = data.with_name("outside")
    for root in (data / "a", outside):
        (root / "b").mkdir(parents=True)
    (outside / "b/secret").write_text("secret")
    checks = itertools.count()

    def swap_before_the_third_directory(_):
        if next(checks) == 2:
            shutil.rmtree(data / "a")
            (data / "a").symlink_to(outside)

    place = data.with_name("copy")
    ShadowCopy({str(data): str(place)}, lambda path: False, (), swap_before_the_third_directory).catch_up()
    assert not os.listdir(place / "a/b")
