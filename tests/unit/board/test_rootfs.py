"""The root file system grows on a real image: partition table, ext4, mounted while it happens."""

import ctypes
import os
import shutil
import subprocess
from pathlib import Path

import commands
import pytest

from omega.agent.board import Board
from omega.board.rootfs import Rootfs, find_partition
from omega.system.errors import Failure

TOOLS = ("losetup", "sfdisk", "mkfs.ext4", "growpart", "partx")
# A container's /dev is a tmpfs, in which new partitions do not appear.
HAS_DEVTMPFS = " /dev devtmpfs " in Path("/proc/mounts").read_text()
pytestmark = pytest.mark.skipif(
    os.geteuid() != 0 or not HAS_DEVTMPFS or not all(map(shutil.which, TOOLS)),
    reason=f"needs root, the kernel's own /dev, {', '.join(TOOLS)}",
)
# A card as an image writes it: FAT for the firmware, ext4 for the rest, nothing behind it.
DOS = "label: dos\nlabel-id: 0xdeadbeef\nstart=8192, size=65536, type=c\nstart=73728, size=163840, type=83\n"
GPT = "label: gpt\nstart=8192, size=65536\nstart=73728, size=163840\n"
MORE = "start=237568, size=40960, type=83\n"


CLONE_NEWNS = 0x20000  # linux/sched.h


@pytest.fixture
def own_mounts():
    """Mounts of this test's own: in a mount namespace that another test makes meanwhile the card would stay in use."""
    libc, folder = ctypes.CDLL(None, use_errno=True), os.getcwd()
    with open("/proc/self/ns/mnt") as before:
        assert libc.unshare(CLONE_NEWNS) == 0, os.strerror(ctypes.get_errno())
        try:
            run("mount", "--make-rprivate", "/")
            yield
        finally:
            assert libc.setns(before.fileno(), CLONE_NEWNS) == 0, os.strerror(ctypes.get_errno())
            os.chdir(folder)


@pytest.fixture
def card(tmp_path, own_mounts, monkeypatch):
    """`card(table)` -> mount point of partition 2 (or `root`) of a 300 MB card; a file is on it."""
    undo = []
    monkeypatch.setattr(Board, "container", lambda board: False)

    def make(table, root=2, written=0):
        """`written`: the image's size in MB when its table was written; a larger card has GPT's second table inside."""
        image, mount = tmp_path / "card.img", tmp_path / "root"
        mount.mkdir()
        with image.open("wb") as stream:
            stream.truncate((written or 300) << 20)
        run("sfdisk", "-q", image, text=table)
        os.truncate(image, 300 << 20)
        loop = run("losetup", "-f", "--show", image).strip()
        undo.append(("losetup", "-d", loop))
        # Not every kernel reads partition tables of loop devices unasked.
        run("partx", "-u", loop)
        undo.append(("partx", "-d", loop))
        if root > 4:
            # As the kernel sees it when it reads the table itself: the extended one does not cover what is inside.
            run("partx", "-d", "--nr", "2", loop)
            run("partx", "-a", "--nr", str(root), loop)
        run("mkfs.ext4", "-q", f"{loop}p{root}")
        run("mount", f"{loop}p{root}", mount)
        undo.append(("umount", mount))
        (mount / "kept").write_text("kept")
        return mount

    yield make
    for command in reversed(undo):
        run(*command)


def run(*command, text=None):
    """Run a command that has to succeed, give its output."""
    words = [str(word) for word in command]
    done = subprocess.run(words, input=text, capture_output=True, text=True, check=False, timeout=commands.TIMEOUT)
    assert done.returncode == 0, (words, done.stderr)
    return done.stdout


def apply(step, mount):
    """Apply the step. The kernel grows a mounted ext4 only for CAP_SYS_RESOURCE, which containers may lack: there
    the last command is run on the unmounted file system instead."""
    with open("/proc/self/status", encoding="ascii") as status:
        capable = int(next(line.split()[1] for line in status if line.startswith("CapEff")), 16) >> 24 & 1
    if capable:
        step.apply()
        return
    with pytest.raises(Failure, match="resize2fs"):
        step.apply()
    device = find_partition(str(mount)).device
    run("umount", mount)
    run("e2fsck", "-fy", device)
    run("resize2fs", device)
    run("mount", device, mount)


def size(mount):
    """Return the usable size of a file system in MiB."""
    status = os.statvfs(mount)
    return status.f_blocks * status.f_frsize >> 20


@pytest.mark.parametrize(("table", "written"), [(DOS, 0), (GPT, 120)], ids=["dos", "gpt"])
def test_partition_and_file_system_grow_and_nothing_is_lost(card, table, written):
    mount = card(table, written=written)
    before = find_partition(str(mount))
    step = Rootfs(str(mount)).on(Board())
    assert step.check()
    assert find_partition(str(mount)) == before and size(mount) < 80
    apply(step, mount)
    step.verify()
    assert size(mount) > 200
    assert (mount / "kept").read_text() == "kept"
    if table is DOS:
        # The kernel finds its root by this number (root=PARTUUID=...).
        assert "0xdeadbeef" in run("sfdisk", "-l", before.disk)
    else:
        assert "not all of the space" not in run("sfdisk", "--verify", before.disk)


def test_a_file_system_smaller_than_its_partition_grows(card):
    mount = card(DOS)
    run("growpart", find_partition(str(mount)).disk, "2")
    step = Rootfs(str(mount)).on(Board())
    assert step.check()
    apply(step, mount)
    step.verify()
    assert size(mount) > 200


def test_a_following_partition_is_never_touched(card):
    assert not Rootfs(str(card(DOS + MORE))).on(Board()).check()


def test_a_partition_inside_an_extended_one_is_untouched_and_named(card):
    extended = "x2 : start=73728, size=200704, type=5\nx5 : start=75776, size=163840, type=83\n"
    mount = card("label: dos\nx1 : start=8192, size=65536, type=c\n" + extended, root=5)
    step = Rootfs(str(mount)).on(Board())
    assert not step.check()
    assert find_partition(str(mount)).device in step.notes[0]


def test_a_file_system_without_a_block_device_has_no_partition():
    assert find_partition("/proc") is None
