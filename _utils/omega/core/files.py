"""Whole-file writes: a reader sees the old text or the new one, never half of it."""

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
from typing import IO, TYPE_CHECKING, Any, TypeVar, cast

from omega.core import edited
from omega.core.polling import TimedOut, until

if TYPE_CHECKING:
    from omega.core.errors import Failure

TEMPORARY = ".rpiomega"  # ends the name of a file until it replaces another
State = TypeVar("State", bound=Callable[..., dict[str, Any]])


def read(path: str) -> str | None:
    """Return the text of ``path``, or None if there is no such file.

    Line ends of Windows, and bytes that are not UTF-8, as from a worn card, are kept: `write` writes them back as they
    were.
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
    """Remove ``path``, if there is such a file."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def remove_tree(path: str) -> None:
    """Remove a file, a link or a folder with its content, if there is one."""
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    else:
        remove(path)


@contextlib.contextmanager
def replacing(path: str, rename: Callable[[str, str], None] | None = None) -> Iterator[IO[bytes]]:
    """Yield a new file of mode 0600 beside ``path``. After the block it is synced and replaces ``path`` in one step.

    After an error or an interrupt ``path`` is unchanged, and the new file is removed.

    :param rename: called with the new file's path and ``path``, instead of os.replace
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
    """Replace ``path`` by ``text`` with permission bits ``mode``, surviving a power cut at any moment.

    :param owner: path of a folder whose owner the file gets; None: this process's user
    """
    folder = os.path.dirname(path)
    os.makedirs(folder, exist_ok=True)
    data = text.encode("utf-8", "surrogateescape")
    with replacing(path) as file:
        file.write(data)
        if owner:
            give(file.fileno(), owner)
        os.fchmod(file.fileno(), mode)
    sync_folder(folder)
    edited.note(path, data)


def give(path: str | os.PathLike[str] | int, folder: str | os.PathLike[str]) -> None:
    """Give a file (path or descriptor) the owner of ``folder``, if this process is root's.

    Salt's packages run the master as the user `salt`, who has to read what the minion, as root, writes.
    """
    if os.geteuid() == 0:
        owner = os.stat(folder)
        os.chown(path, owner.st_uid, owner.st_gid)


def link(path: str, target: str) -> None:
    """Make ``path`` a symbolic link to ``target``. A link or a file that was there is replaced in one step."""
    temporary = f"{path}{TEMPORARY}"
    remove(temporary)
    os.symlink(target, temporary)
    os.replace(temporary, path)


def sha256(path: str) -> str:
    """Return the SHA-256 of a file's content, in hexadecimal digits."""
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while block := file.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()


def free_name(path: str, end: str = "", exists: Callable[[str], bool] = os.path.lexists) -> str:
    """Return ``path`` with `end`, or the first of ``path-2``, ``path-3``... with `end` if there is something."""
    name, number = f"{path}{end}", 1
    while exists(name):
        number += 1
        name = f"{path}-{number}{end}"
    return name


def lock(
    file: IO[Any], timeout: float, failure: Failure | Callable[[TimedOut], BaseException | None] | None = None
) -> None:
    """
    Lock an open file against other processes until it is closed (flock(2)); wait while another process has the lock.

    :param timeout: seconds to wait
    :param failure: as of `omega.core.polling.until`
    :raises TimedOut: another process has held it all the time
    """

    def locked() -> bool:
        with contextlib.suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        return False

    until(locked, timeout, f"the lock {file.name}", pause=0.1, failure=failure)


def locked(path: str) -> bool:
    """Return whether a process has the lock of a file. This does not try to take it: another process could fail."""
    return holder(path) is not None


def holder(path: str) -> int | None:
    """Return the ID of the process that has the lock of a file, None if none has it."""
    try:
        found = os.stat(path)
    except OSError:
        return None
    # proc_locks(5): the process ID, the device in hexadecimal, then the inode.
    at = f"{os.major(found.st_dev):02x}:{os.minor(found.st_dev):02x}:{found.st_ino}"
    with open("/proc/locks", encoding="ascii") as locks:
        lines = [line.split() for line in locks]
    return next((int(line[4]) for line in lines if line[1] == "FLOCK" and at in line), None)


def sync_folder(path: str) -> None:
    """Write the names in the folder ``path`` to the disk, so that a renamed file keeps its name after a power cut."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def disk_errors_returned(state: State) -> State:
    """Decorate a state function: on a card that is full, read-only or worn it fails in one line, not in a traceback."""

    @functools.wraps(state)
    def wrapper(name: str, *args: Any, **kwargs: Any) -> dict[str, Any]:
        try:
            return state(name, *args, **kwargs)
        except OSError as error:
            if error.errno is None:  # not from a system call
                raise
            where = f" {error.filename}" if error.filename else ""
            problem = f"{name}: {error.strerror}{where}{_why(error)}"
            comment = f"{problem}; see `df` and `dmesg` on this node, then apply again"
            return {"name": name, "result": False, "changes": {}, "comment": comment}

    return cast(State, wrapper)


def _why(error: OSError) -> str:
    """Return, in brackets, what a system error means for the owner of the card; "" if nothing is known."""
    if error.errno == errno.EROFS:
        return " (the kernel makes a failing card read-only: replace it if `dmesg` has errors of it)"
    if error.errno == errno.ENOSPC:
        return " (or no inode is free: `df -i`)"
    return ""
