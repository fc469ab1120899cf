"""
Machines in one process: each is a mount namespace with its own root, and the thread enters the one whose code it runs.

Cards and disks are real mounts of tmpfs, so a rename between them fails, and they can be absent or full. Nothing of
this computer is writable from inside.
"""

import contextlib
import ctypes
import os
import subprocess
import sys
import tempfile
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
DEVICE = "stand-in-disk"  # in the mount table
SHELF = "/shelf"  # holds the disks that are not connected
ROOMY = "size=8g"  # tmpfs allocates only what is written

_LIBC = ctypes.CDLL(None, use_errno=True)
_CLONE_FS, _CLONE_NEWNS = 0x200, 0x20000  # unshare(2)
_RDONLY, _REMOUNT, _BIND, _MOVE, _REC, _PRIVATE = 1, 0x20, 0x1000, 0x2000, 0x4000, 0x40000  # mount(2)
_DETACH = 2  # umount(2)


def problem():
    """Return why this computer cannot create machines, or ""."""
    if sys.platform != "linux":
        return "the search needs Linux"
    result = subprocess.run(["unshare", "--mount", "true"], capture_output=True, text=True, check=False)
    return (
        f"the search needs mount namespaces, so run it as root ({result.stderr.strip()})" if result.returncode else ""
    )


class Machine:
    """
    A node, or the workstation.

    :param shared: {path on the machine: a directory of this computer that it may write}
    """

    current = None  # the machine that the thread is in

    def __init__(self, name, shared=None):
        self.name = name
        self.is_on = True
        self.disks = {}  # {mount point: whether the disk is connected}
        self.full = set()  # mount points
        with tempfile.TemporaryDirectory() as root, _returning():
            _check(_LIBC.unshare(_CLONE_NEWNS))
            _mount("none", "/", flags=_REC | _PRIVATE)
            _enter_new_root(root, shared or {})
            self._namespace = os.open("/proc/thread-self/ns/mnt", os.O_RDONLY)

    def close(self):
        """Free the machine's files."""
        os.close(self._namespace)

    @contextlib.contextmanager
    def entered(self):
        """Run a block on this machine."""
        outer = Machine.current
        with _returning():
            _enter(self._namespace)
            Machine.current = self
            try:
                yield
            finally:
                Machine.current = outer

    def boot(self):
        """Switch the machine on, with an empty /run."""
        self.is_on = True
        with self.entered():
            _check(_LIBC.umount2(b"/run", _DETACH))
            _mount("tmpfs", "/run", "tmpfs")

    def add_disk(self, point):
        """Mount a new disk, and list it in /etc/fstab."""
        with self.entered(), open("/etc/fstab", "a") as fstab:
            _mount(DEVICE, point, "tmpfs", options=ROOMY)
            print(DEVICE, point, "ext4 nofail 0 2", file=fstab)
        self.disks[point] = True

    def bind(self, directory, point):
        """Create a directory, and show it at a second path too."""
        with self.entered():
            os.makedirs(directory)
            _mount(directory, point, flags=_BIND)

    def connect(self, point, is_connected):
        """Move a disk between its mount point and the shelf."""
        if self.disks[point] == is_connected:
            return
        source = self.place_of(point)
        self.disks[point] = is_connected
        with self.entered():
            _mount(source, self.place_of(point), flags=_MOVE)

    def place_of(self, point):
        """Return where the files of a disk are now."""
        return point if self.disks.get(point, True) else SHELF + point

    def fill(self, point, free=0):
        """Shrink a disk, or the card at /, until only so many bytes are free."""
        with self.entered():
            space = os.statvfs(self.place_of(point))
            used = max(space.f_blocks - space.f_bfree, 1) * space.f_frsize
            _mount(DEVICE, self.place_of(point), flags=_REMOUNT, options=f"size={used + free}")
        self.full.add(point)

    def make_room(self):
        """Undo `fill`."""
        with self.entered():
            while self.full:
                _mount(DEVICE, self.place_of(self.full.pop()), flags=_REMOUNT, options=ROOMY)


def _enter_new_root(root, shared):
    _mount(DEVICE, root, "tmpfs", options=f"{ROOMY},mode=755")
    for path in ("/etc", "/mnt", "/srv", "/old"):
        os.mkdir(root + path)
    for path in ("/run", "/tmp"):
        _mount("tmpfs", root + path, "tmpfs")
    for path in sorted({"/bin", "/lib", "/lib64", "/sbin", "/usr", sys.base_prefix, sys.prefix, str(CHECKOUT)}):
        if os.path.islink(path) and os.path.dirname(path) == "/":
            os.symlink(os.readlink(path), root + path)
        elif os.path.isdir(path) and not os.path.exists(root + path):
            _mount(path, root + path, flags=_BIND)
            _mount(path, root + path, flags=_BIND | _REMOUNT | _RDONLY)
    for path, source in {"/dev": "/dev", "/proc": "/proc", **shared}.items():
        _mount(source, root + path, flags=_BIND)
    _check(_LIBC.pivot_root(os.fsencode(root), os.fsencode(f"{root}/old")))
    os.chdir("/")
    _check(_LIBC.umount2(b"/old", _DETACH))


@contextlib.contextmanager
def _returning():
    directory = os.getcwd()
    namespace = os.open("/proc/thread-self/ns/mnt", os.O_RDONLY)
    try:
        yield
    finally:
        _enter(namespace)
        os.close(namespace)
        os.chdir(directory)


def _enter(namespace):
    _check(_LIBC.unshare(_CLONE_FS))  # setns(2) refuses while another thread shares the working directory
    _check(_LIBC.setns(namespace, _CLONE_NEWNS))


def _mount(source, target, kind="", flags=0, options=""):
    os.makedirs(target, exist_ok=True)
    _check(_LIBC.mount(*map(os.fsencode, (source, target, kind)), ctypes.c_ulong(flags), options.encode()))


def _check(result):
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
