"""Makes the file system read-only for a restic process, except for the directories that it has to write to.

restic trusts its repository, but root on a node can write anything there. The repository's ID becomes a path below the
cache directory without a check (internal/backend/cache, New), and a tree may list a symlink and a directory under the
same name (internal/restorer). Either makes restic write outside its directories.

This uses system calls and no sandbox program, so that restic remains the direct child and receives its signals.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
from collections.abc import Iterator, Mapping, Sequence

_LIBC = ctypes.CDLL(None, use_errno=True)  # before forking: the child of a threaded process must not take locks
_CLONE_FS, _CLONE_NEWNS = 0x200, 0x20000  # unshare(2)
_MS_BIND, _MS_REC, _MS_SLAVE = 0x1000, 0x4000, 0x80000  # mount(2)
# mount_setattr(2), since Linux 5.12. The number is the same on all architectures; glibc has a wrapper only since 2.36.
_SYS_MOUNT_SETATTR, _AT_FDCWD, _AT_RECURSIVE, _MOUNT_ATTR_RDONLY = 442, -100, 0x8000, 1


def restrict_writes(writable: Sequence[str]) -> None:
    """Give this process a mount namespace in which only `writable` can be changed. Call it between fork and exec.

    Does nothing without CAP_SYS_ADMIN or before Linux 5.12, so that backups remain restorable there.
    """
    if _LIBC.unshare(_CLONE_NEWNS) or _LIBC.mount(None, b"/", None, ctypes.c_ulong(_MS_REC | _MS_SLAVE), None):
        return
    folders = [os.fsencode(folder) for folder in writable]
    for folder in folders:
        _LIBC.mount(folder, folder, None, ctypes.c_ulong(_MS_BIND | _MS_REC), None)
    _change_attributes(b"/", enable=_MOUNT_ATTR_RDONLY)
    for folder in folders:
        _change_attributes(folder, disable=_MOUNT_ATTR_RDONLY)


@contextlib.contextmanager
def private_binds(binds: Mapping[str, str]) -> Iterator[None]:
    """Mount {target: source} in this order during the block, only for this thread and the programs that it starts."""

    def check(result: int) -> None:
        if result:
            raise OSError(number := ctypes.get_errno(), os.strerror(number), ", ".join(binds))

    directory = os.getcwd()
    with open("/proc/thread-self/ns/mnt", "rb") as original:
        check(_LIBC.unshare(_CLONE_NEWNS))
        try:
            check(_LIBC.mount(None, b"/", None, ctypes.c_ulong(_MS_REC | _MS_SLAVE), None))
            with contextlib.ExitStack() as opened:
                sources = {}  # by descriptors, because one mount may hide the source of the next
                for target, source in binds.items():
                    descriptor = os.open(source, os.O_PATH)
                    opened.callback(os.close, descriptor)
                    sources[target] = f"/proc/self/fd/{descriptor}"
                for target, source in sources.items():
                    check(_LIBC.mount(os.fsencode(source), os.fsencode(target), None, ctypes.c_ulong(_MS_BIND), None))
            yield
        finally:
            # setns(2) refuses while a thread that the block has started still shares the working directory.
            check(_LIBC.unshare(_CLONE_FS) or _LIBC.setns(original.fileno(), _CLONE_NEWNS))
            os.chdir(directory)


def _change_attributes(mount_point: bytes, enable: int = 0, disable: int = 0) -> None:
    attributes = (ctypes.c_uint64 * 4)(enable, disable, 0, 0)  # struct mount_attr
    number, directory, flags, size = map(
        ctypes.c_long, (_SYS_MOUNT_SETATTR, _AT_FDCWD, _AT_RECURSIVE, ctypes.sizeof(attributes))
    )
    _LIBC.syscall(number, directory, mount_point, flags, attributes, size)
