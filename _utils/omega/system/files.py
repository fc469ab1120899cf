"""Atomic file writes, file locks, and related helpers."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import functools
import hashlib
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from typing import IO, Any, TypeVar, cast

from omega.system import mounts
from omega.system.errors import Failure
from omega.system.polling import TimedOut, until

TEMPORARY = ".rpiomega"  # suffix of a file that is about to replace another
TEMPORARY_PATTERN = f".????????{TEMPORARY}"  # the names of those of `replacing`
DELETED = ".deleted"  # suffix of a tree that is being removed
BACKUP_SUFFIX = ".before-rpiomega"  # suffix of the copy of an owner's file from before an edit
State = TypeVar("State", bound=Callable[..., dict[str, Any]])


def read(path: str) -> str | None:
    """
    Return the text of ``path``, or None if the file does not exist.

    CRLF line endings and invalid UTF-8 are preserved, so `write` restores them byte for byte.
    """
    try:
        with open(path, encoding="utf-8", errors="surrogateescape", newline="") as file:
            return file.read()
    except FileNotFoundError:
        return None


def mode_of(path: str) -> int | None:
    """Return the permission bits of ``path``, or None if there is no such file."""
    try:
        return os.stat(path).st_mode & 0o7777
    except FileNotFoundError:
        return None


def remove(path: str) -> None:
    """Remove the file ``path`` if it exists."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def remove_tree(path: str | os.PathLike[str]) -> None:
    """
    Remove a file, a symlink or a directory tree if it exists.

    :raises Failure: the tree contains a mount point; nothing was removed
    """
    path = os.fspath(path)
    if os.path.isdir(path) and not os.path.islink(path):
        mounts.require_none_inside(path)
        shutil.rmtree(path)
    else:
        remove(path)


def remove_tree_atomically(path: str) -> None:
    """Like `remove_tree`, but a power cut leaves the rest under the suffix DELETED, where the next call finds it."""
    mounts.require_none_inside(path)
    remove_tree(path + DELETED)
    if os.path.lexists(path):
        os.rename(path, path + DELETED)
        sync_folder(os.path.dirname(path))
        remove_tree(path + DELETED)


def discard_tree(path: str | os.PathLike[str]) -> None:
    """Remove what can be removed of a scratch directory or a cache; nothing if a file system is mounted below it."""
    if set(mounts.inside(os.fspath(path))) <= {os.path.realpath(path)}:
        shutil.rmtree(path, ignore_errors=True)


@contextlib.contextmanager
def replacing(path: str, rename: Callable[[str, str], None] | None = None) -> Iterator[IO[bytes]]:
    """
    Context manager that yields a temporary file of mode 0600, which then atomically replaces ``path``.

    On an exception ``path`` is unchanged, and the temporary file is removed.

    :param rename: replaces os.replace
    """
    handle, temporary = tempfile.mkstemp(prefix=".", suffix=TEMPORARY, dir=os.path.dirname(path))
    try:
        with open(handle, "wb") as file:
            yield file
            file.flush()
            os.fsync(handle)
        (rename or os.replace)(temporary, path)
    finally:
        remove(temporary)


def write(path: str, text: str, mode: int = 0o644, owner: str | os.PathLike[str] | None = None) -> None:
    """
    Atomically and durably replace ``path`` with ``text``, creating missing directories.

    :param owner: a directory whose owner the file gets; None for the current user
    :param mode: permission bits
    """
    folder = os.path.dirname(path) or "."
    os.makedirs(folder, exist_ok=True)
    data = text.encode("utf-8", "surrogateescape")
    with replacing(path) as file:
        file.write(data)
        if owner:
            inherit_owner(file.fileno(), owner)
        os.fchmod(file.fileno(), mode)
    sync_folder(folder)


def rewrite(path: str, text: str | bytes, mode: int | None = None, owner: tuple[int, int] | None = None) -> None:
    """
    Like `write`, for a file of the operating system or the owner, which may be a symlink, a bind mount or on FAT.

    Without `mode` and `owner`, an existing file keeps its own; a new file gets 0644 and the current user.

    :raises Failure: instead of OSError
    """
    data = text.encode("utf-8", "surrogateescape") if isinstance(text, str) else text
    path = os.path.realpath(path)
    try:
        os.makedirs(os.path.dirname(path), mode=0o755, exist_ok=True)
        with replacing(path, functools.partial(_rename_or_overwrite, data=data)) as file:
            file.write(data)
            _set_attributes(file.fileno(), path, mode, owner)
        with contextlib.suppress(OSError):  # FAT and overlay folders may refuse
            sync_folder(os.path.dirname(path))
    except OSError as error:
        cause = f"{path} cannot be written: {error.strerror}{_explain(error)}"
        raise Failure(cause, "see `df -h` and `dmesg` on this node") from None


def _set_attributes(handle: int, path: str, mode: int | None, owner: tuple[int, int] | None) -> None:
    with contextlib.suppress(FileNotFoundError):
        old = os.stat(path)
        if mode is None:
            mode = old.st_mode & 0o7777
        owner = owner or (old.st_uid, old.st_gid)
    try:
        os.fchmod(handle, 0o644 if mode is None else mode)
        os.fchown(handle, *owner or (os.geteuid(), os.getegid()))
    except PermissionError:
        if os.geteuid() != 0:  # else it is FAT, which has no owners and no modes
            raise


def _rename_or_overwrite(temporary: str, path: str, data: bytes) -> None:
    try:
        os.replace(temporary, path)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        # A bind mount (a container's /etc/hosts) cannot be renamed over, only rewritten.
        with open(path, "r+b") as stream:
            stream.write(data)
            stream.truncate()
            os.fsync(stream.fileno())


def inherit_owner(path: str | os.PathLike[str] | int, folder: str | os.PathLike[str]) -> None:
    """
    Set the owner of a file (path or descriptor) to that of ``folder``. Does nothing unless running as root.

    Salt's packages run the master as the user `salt`, who must be able to read what the minion writes as root.
    """
    if os.geteuid() == 0:
        owner = os.stat(folder)
        os.chown(path, owner.st_uid, owner.st_gid)


def link(path: str, target: str) -> None:
    """Atomically create or replace ``path`` as a symlink to ``target``."""
    temporary = f"{path}{TEMPORARY}"
    remove(temporary)
    os.symlink(target, temporary)
    os.replace(temporary, path)


def sha256(path: str) -> str:
    """Return the hexadecimal SHA-256 of a file's content."""
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while block := file.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()


def free_name(path: str, end: str = "", exists: Callable[[str], bool] = os.path.lexists) -> str:
    """Return the first of ``path``, ``path-2``, ``path-3``... that does not exist, each with the suffix `end`."""
    name = f"{path}{end}"
    number = 1
    while exists(name):
        number += 1
        name = f"{path}-{number}{end}"
    return name


def private(path: str, flags: int) -> int:
    """An `opener` for `open` that creates a file with mode 0600. Whoever can read a lock file can hold its lock."""
    return os.open(path, flags, 0o600)


def lock(
    file: IO[Any], timeout: float, failure: Failure | Callable[[TimedOut], BaseException | None] | None = None
) -> None:
    """
    Take an exclusive lock (flock(2)) on an open file. Closing the file releases it.

    :param timeout: seconds to wait
    :param failure: as for `omega.system.polling.until`
    :raises TimedOut: another process did not release the lock
    """
    until(lambda: try_lock(file), timeout, f"the lock {file.name}", pause=0.1, failure=failure)


def try_lock(file: IO[Any]) -> bool:
    """Take the lock of an open file unless another process has it; return whether that succeeded."""
    with contextlib.suppress(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


def locked(path: str) -> bool:
    """Return whether a file is locked. The lock is not taken, because that could make another process fail."""
    return holder(path) is not None


def holder(path: str) -> int | None:
    """Return the ID of the process that holds a file's lock, or None."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    # proc_locks(5): the process ID, the device in hexadecimal, then the inode.
    file_id = f"{os.major(status.st_dev):02x}:{os.minor(status.st_dev):02x}:{status.st_ino}"
    with open("/proc/locks", encoding="ascii") as locks:
        lines = [line.split() for line in locks]
    return next((int(line[4]) for line in lines if line[1] == "FLOCK" and file_id in line), None)


def sync_folder(path: str) -> None:
    """Flush a directory's entries to disk, so that a rename survives a power failure."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def disk_errors_returned(state: State) -> State:
    """Decorate a state function so that disk errors (full, read-only, I/O) fail the state instead of raising."""

    @functools.wraps(state)
    def wrapper(name: str, *args: Any, **kwargs: Any) -> dict[str, Any]:
        try:
            return state(name, *args, **kwargs)
        except OSError as error:
            if error.errno is None:  # not from a system call
                raise
            where = f" {error.filename}" if error.filename else ""
            problem = f"{name}: {error.strerror}{where}{_explain(error)}"
            comment = f"{problem}; see `df` and `dmesg` on this node, then apply again"
            return {"name": name, "result": False, "changes": {}, "comment": comment}

    return cast(State, wrapper)


def _explain(error: OSError) -> str:
    """Return an explanation of a disk error in parentheses, or ""."""
    if error.errno == errno.EROFS:
        return " (the kernel remounts a failing SD card read-only: replace the card if `dmesg` shows I/O errors)"
    if error.errno == errno.ENOSPC:
        return " (or no inode is free: `df -i`)"
    return ""


def free_bytes(path: str) -> int:
    """Return the free space of the file system of an absolute path, or of its nearest parent that exists."""
    while not os.path.exists(path):
        path = os.path.dirname(path)
    space = os.statvfs(path)
    return space.f_bavail * space.f_frsize
