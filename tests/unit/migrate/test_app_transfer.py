"""The copy of a directory by the real rsync in its sandbox: what arrives, what is sent again, and what is refused."""

import mmap
import os
import random
import shutil
import socket
import stat
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from omega.apps.migrate import directory, rsync, tree
from omega.apps.migrate.rsync import CopyPass
from omega.system.errors import Failure

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, as on a board")
MB = 1 << 20
# acl(5) as the kernel has it: version 2, then (tag, rights, ID) of owner, user 999, group, mask, others.
RIGHTS = [(1, 6, -1), (2, 7, 999), (4, 4, -1), (16, 7, -1), (32, 4, -1)]
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in RIGHTS)
NET_BIND_SERVICE = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)  # capabilities(7), VFS_CAP_REVISION_2


class Copy:
    """A volume `old` and its copy `new`."""

    def __init__(self, folder):
        self.old, self.new, self.since = folder / "old", folder / "new", None
        self.old.mkdir()
        self.new.mkdir()

    def rsync(self, copy):
        """Run both ends of a pass; return the number of bytes from the sender."""
        (sender_out, relay_in), (relay_out, receiver_in), (receiver_out, sender_in) = (
            os.pipe()[::-1] for _ in range(3)
        )

        def run(end, directory, source, sink):
            try:
                return end(str(directory), copy, source, sink)
            finally:
                os.close(source)
                os.close(sink)

        sent = 0
        with ThreadPoolExecutor() as workers:
            sender = workers.submit(run, rsync.send, self.old, sender_in, sender_out)
            receiver = workers.submit(run, rsync.receive, self.new, receiver_in, receiver_out)
            with open(relay_in, "rb", 0) as source, open(relay_out, "wb", 0) as sink:
                while (data := source.read(4096)) and not receiver.done():
                    try:
                        sent += sink.write(data)
                    except BrokenPipeError:
                        break
        assert (receiver.result(), sender.result()) == (0, 0)
        return sent

    def run(self, verify=False):
        """Run a pass as the workstation does, and check the copy; return the number of bytes from the sender."""
        changes = tree.changes(str(self.old), self.since)
        sent = self.rsync(CopyPass("data", "staging", changes.files if self.since else None, verify))
        self.since = changes.time
        assert self.checksum(self.new) == self.checksum(self.old)
        return sent

    @staticmethod
    def checksum(root):
        return tree.checksum(str(root), {tree.file_id(path) for path, _ in tree.walk(str(root))})

    def finish(self, copied):
        """Run the pass of a stopped app, and check the whole copy; return the directories that it has skipped."""
        changes = tree.changes(str(self.old), self.since, copied=copied)
        self.rsync(CopyPass("data", "staging", changes.files, final=True, skipped=changes.skipped))
        assert self.checksum(self.new) == self.checksum(self.old)
        original = directory.checksum_original(str(self.old), changes, [])
        assert directory.checksum_copy(str(self.new), changes) == original
        return tree.find_directories(str(self.new), changes.skipped)

    def directories(self):
        return tree.checksum(str(self.new), ()).directories


@pytest.fixture
def copy(tmp_path):
    return Copy(tmp_path)


def overwrite(path, data, offset=0):
    """Change a file's content, but neither its size nor its mtime."""
    before = path.stat()
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(data)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def test_content_and_metadata_are_preserved(copy, monkeypatch):
    old, data = copy.old, copy.old / "folder" / "data"
    (old / "folder").mkdir()
    data.write_bytes(os.urandom(3 * MB + 7))
    os.chown(data, 999, 998)
    attributes = {"user.owner": b"\0omega", "system.posix_acl_access": ACL, "security.capability": NET_BIND_SERVICE}
    for name, value in attributes.items():
        os.setxattr(data, name, value)
    os.setxattr(old / "folder", "system.posix_acl_default", ACL)
    os.link(data, old / "linked")
    (old / "odd \udcff\nname").write_text("x")
    (old / "setuid").touch(mode=0o4711)
    os.symlink("/nowhere", old / "link")
    os.lchown(old / "link", 999, 999)
    os.mkfifo(old / "pipe")
    monkeypatch.chdir(old)
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("socket")
    os.chown(old / "folder", 999, 998)
    os.chmod(old / "folder", 0o2700)
    os.utime(old / "folder", ns=(1, 1234567890123456789))
    os.chown(old, 70, 70)
    os.chmod(old, 0o700)
    with open(old / "sparse", "wb") as file:
        file.truncate(16 * MB)
        file.seek(9 * MB + 4096)
        file.write(b"data")
    for verify in (False, True, False):
        copy.run(verify)
        assert (copy.new / "sparse").stat().st_blocks <= (old / "sparse").stat().st_blocks + 8
    assert os.path.samefile(copy.new / "linked", copy.new / "folder" / "data")
    assert os.getxattr(copy.new / "linked", "security.capability") == NET_BIND_SERVICE
    assert (copy.new / "linked").stat().st_uid == 999


def test_only_changes_are_sent_again(copy):
    (copy.old / "database").write_bytes(os.urandom(8 * MB))
    (copy.old / "gone").write_text("x")
    (copy.old / "kind").mkdir()
    (copy.old / "kind" / "file").touch()
    copy.run()
    overwrite(copy.old / "database", b"changed", 5 * MB)
    (copy.old / "gone").unlink()
    (copy.old / "kind" / "file").unlink()
    (copy.old / "kind").rmdir()
    (copy.old / "kind").write_text("a file now")
    assert copy.run() < MB / 10
    assert tree.changes(str(copy.old), copy.since).files == []


def test_files_with_repeated_blocks_are_updated(copy):
    """As PostgreSQL's free space maps: the sender must not refer to a block that the receiver has overwritten."""
    choose = random.Random(1).choice
    for _ in range(2):
        for number in range(100):
            runs = [bytes([choose([0, 0, 0, 1, 255])]) * choose([30, 700, 1500, 4000]) for _ in range(16)]
            (copy.old / str(number)).write_bytes(b"".join(runs))
        copy.run()


def test_a_write_through_mmap_is_not_missed(copy):
    """A second write to a dirty page does not update the file's timestamps."""
    file = copy.old / "mapped"
    file.write_bytes(bytes(MB))
    with open(file, "r+b") as opened, mmap.mmap(opened.fileno(), 0) as memory:
        copy.since = tree.changes(str(copy.old), None).time
        memory[0:3] = b"one"
        copy.rsync(CopyPass("data", "staging"))
        memory[0:3] = b"two"
        copy.run()
    assert (copy.new / "mapped").read_bytes()[:3] == b"two"


def test_an_interrupted_copy_is_resumed(copy):
    (copy.old / "database").write_bytes(os.urandom(8 * MB))
    (copy.old / "a").write_text("same")
    os.link(copy.old / "a", copy.old / "b")
    copy.run()
    os.truncate(copy.new / "database", 6 * MB)
    os.unlink(copy.old / "b")
    (copy.old / "b").write_text("else")
    copy.since = None
    assert 2 * MB < copy.run() < 3 * MB


def test_hard_links_are_added_and_split(copy):
    (copy.old / "b").write_text("one")
    os.link(copy.old / "b", copy.old / "c")
    copy.run()
    os.link(copy.old / "b", copy.old / "a")
    copy.run()
    (copy.old / "a").unlink()
    (copy.old / "c").unlink()
    (copy.old / "c").write_text("two")
    copy.run()


def test_the_last_pass_skips_the_directories_without_a_change(copy):
    for name in ("photos/2019/a", "photos/2027/a", "odd[*]\\ \udcff\n/a", "linked/a", "database/main"):
        (copy.old / name).parent.mkdir(parents=True)
        (copy.old / name).write_text("old")
    os.link(copy.old / "linked/a", copy.old / "database/link")
    copy.run()
    (copy.old / "photos/2027/b").write_text("new")
    overwrite(copy.old / "database/main", b"new")
    assert copy.finish(copy.directories()) == {"photos/2019", "odd[*]\\ \udcff\n"}


@pytest.mark.parametrize("damage", [os.unlink, lambda file: os.setxattr(file, "user.a", b"b")])
def test_the_last_pass_repairs_what_a_live_pass_has_missed(copy, damage):
    (copy.old / "photos/2019").mkdir(parents=True)
    (copy.old / "photos/2019/a").write_text("x")
    copy.run()
    damage(copy.new / "photos/2019/a")
    assert copy.finish(copy.directories()) == set()


def change_at_random(root, generator):
    paths = sorted(root.rglob("*"))
    folders = [root, *(path for path in paths if path.is_dir())]
    new = generator.choice(folders) / f"n{generator.random()}"
    path = generator.choice(paths or [root])
    kind = generator.choice(["file", "file", "file", "folder", "folder", "rename", "write", "link", "mode", "delete"])
    if kind == "file" or not paths:
        new.write_bytes(generator.randbytes(8))
    elif kind == "folder":
        new.mkdir()
    elif kind == "rename" and not new.is_relative_to(path):
        path.rename(new)
    elif kind == "write" and path.is_file():
        overwrite(path, generator.randbytes(8))
    elif kind == "link" and path.is_file():
        os.link(path, new)
    elif kind == "mode":
        os.setxattr(path, "user.a", generator.randbytes(4))
    elif kind == "delete":
        (shutil.rmtree if path.is_dir() else os.unlink)(path)


def test_the_last_pass_finds_any_change(copy):
    generator = random.Random(98)
    skipped = set()
    for _ in range(150):
        change_at_random(copy.old, generator)
    for _ in range(15):
        copy.run()
        copied = copy.directories()
        for _ in range(generator.randrange(8)):
            change_at_random(copy.old, generator)
        skipped |= copy.finish(copied)
    assert len(skipped) > 10


def test_the_verifying_pass_repairs_a_file_that_the_card_has_corrupted(copy):
    (copy.old / "data").write_text("right")
    copy.run()
    overwrite(copy.new / "data", b"wrong")
    copy.run(verify=True)


@pytest.mark.parametrize(
    "change",
    [
        lambda file: overwrite(file, b"y"),
        lambda file: os.chown(file, 1, 1),
        lambda file: os.chmod(file, 0o4755),
        lambda file: os.utime(file, ns=(0, 1)),
        lambda file: os.setxattr(file, "user.a", b"b"),
        lambda file: file.unlink(),
    ],
)
def test_the_checksum_detects_a_difference(copy, change):
    (copy.old / "log").write_text("x")
    before = copy.checksum(copy.old)
    change(copy.old / "log")
    assert copy.checksum(copy.old) != before


def test_a_device_file_is_refused_by_an_honest_source_and_not_created_for_a_hostile_source(copy):
    os.mknod(copy.old / "card", stat.S_IFBLK | 0o666, os.makedev(179, 0))
    with pytest.raises(Failure, match="card"):
        copy.run()
    copy.rsync(CopyPass("data", "staging"))
    assert os.listdir(copy.new) == []


def test_what_a_copy_cannot_get_is_known_beforehand(copy):
    def obstacle():
        return directory.read_state(str(copy.old)).obstacle

    (copy.old / "file").touch()
    os.setxattr(copy.old / "file", "trusted.SGI_ACL_FILE", b"how XFS shows an ACL")
    assert not obstacle()
    os.setxattr(copy.old / "file", "trusted.mark", b"1")
    assert "trusted.mark" in obstacle()
    os.mknod(copy.old / "device", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    assert "mknod -m 600 FILE c 1 3" in obstacle()


def test_a_source_cannot_fill_the_card(copy):
    with open(copy.old / "flood", "wb") as file:
        file.write(b"x" * 8 * MB)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={rsync.RESERVE + MB}", "tmpfs", copy.new], check=True)
    try:
        with pytest.raises(Failure, match="does not fit"):
            copy.run()
        assert os.listdir(copy.new) == []
    finally:
        subprocess.run(["umount", "--lazy", copy.new], check=True)


def confined(directory, script, writable=True):
    """Run a script in place of rsync, as an attacker would who exploits a bug in it; return whether it succeeds."""
    command = [*rsync.sandbox(str(directory), writable), "bash", "-c", f"cd {rsync.DATA} && {script}"]
    return subprocess.run(command, check=False).returncode == 0


def test_a_folder_that_is_replaced_by_a_symlink_leads_nowhere(copy, tmp_path):
    """The source sends the folders a and a/sub, then a as a symlink, then a/sub/marker."""
    outside = tmp_path / "outside"
    (outside / "sub").mkdir(parents=True)
    (outside / "sub" / "file").touch()
    before = copy.checksum(outside)
    assert confined(copy.new, f"mkdir -p a/sub && rm -r a && ln -s {outside} a")
    assert not confined(copy.new, "touch a/sub/marker")
    # Nor do the next pass and our own code, which is not confined, follow the link.
    (copy.old / "a" / "sub").mkdir(parents=True)
    (copy.old / "a" / "sub" / "marker").touch()
    copy.run()
    assert copy.checksum(outside) == before


@pytest.mark.parametrize(
    "attack",
    [
        "touch ../marker",
        "touch /usr/marker",
        "ln /usr/bin/bash shell",
        "test -e /etc/shadow -o -e /run/docker.sock -o -e /proc/sys/kernel/core_pattern",
        "mknod card b 179 0",
        "mount -o remount,rw,bind /usr",
    ],
)
def test_a_compromised_receiver_is_confined(copy, attack):
    assert confined(copy.new, "touch file && chown 999 file")
    assert not confined(copy.new, attack)


def test_a_compromised_sender_cannot_change_the_original(copy):
    assert confined(copy.old, "ls", writable=False)
    assert not confined(copy.old, "touch marker", writable=False)
