"""
Reads and writes the files in an app's mounts, on its node, for `rpiomega cp`, `edit` and `restore file`.

This runs as root while the app's containers may change the same directories; `omega.apps.data.file_stream` makes that
safe. A copy can take hours, so it does not hold the app's lock, which replication and the supervisor need.
All functions raise Failure or OSError.
"""

from __future__ import annotations

import contextlib
import glob
import hashlib
import os
import shutil
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import IO, Optional
from urllib.parse import quote

from omega.apps.data import aside, file_stream, store
from omega.apps.data.file_stream import DIRECTORY, FILE, PERMISSIONS, CopySummary, Header, StagedFile, StreamEntry
from omega.apps.data.model import ASIDE, REPLACED, Checkpoint
from omega.apps.model import mounts, naming
from omega.apps.model.trees import Tree
from omega.apps.run import docker_api, gate, runtime
from omega.apps.run.runtime import App
from omega.system import service_data
from omega.system.errors import Refused

ABSENT = "absent"  # in place of the digest of a file that does not exist


@dataclass(frozen=True)
class AppFile:
    """
    A file or directory of an app.

    :param source: of its mount: a path of the node, or the name of a volume that binds none
    :param relative: its normalized path in the mount; "" for the mount itself
    """

    app: str
    source: str
    relative: str = ""


@dataclass(frozen=True)
class Owner:
    """A numeric user and group."""

    uid: int
    gid: int


@dataclass(frozen=True)
class RestoredFiles:
    """
    What `restore` has changed.

    :param added: the number of files that the mount lacked
    :param kept: the checkpoint with a copy of each replaced file that differed; None if there was none
    """

    added: int
    kept: Checkpoint | None


@dataclass(frozen=True)
class WriteOptions:
    """
    How `write` stores a stream.

    :param name: if the target is a directory, write to this name in it; "": write to the target itself
    :param owner: of all that is written. By default a file keeps its owner, and a new one gets its directory's
    :param service_user: the owner of what is new in a directory of root
    :param expected: the SHA-256 that the replaced file must still have, or ABSENT; "": any
    """

    name: str = ""
    owner: Optional[Owner] = None
    service_user: Optional[Owner] = None
    expected: str = ""


class MountAccess:
    """
    The access to an `AppFile` on this node. Raises Refused unless the node has the app's current data.

    :ivar root: the real path of its mount
    :ivar path: of the file on this node. Use it only through `open`, since a container can put links on the way
    :ivar unresolved_path: the same as the app's version names it, on any node
    """

    def __init__(self, file: AppFile) -> None:
        self.app = App(file.app)
        version = self.app.installed()
        if not version:
            raise Refused("no_version", f"this node has no version of {file.app}", "rpiomega deploy")
        self._version = version
        self._require_lease()

        source = file.source if file.source.startswith("/") else _volume_directory(file.source)
        for path in (self.app.folder, source):
            if disk := runtime.absent_disk(path, version.disks.get(path, "")):
                raise Refused("no_disk", f"the disk at {disk} is not mounted", f"connect it, then: sudo mount {disk}")
        installed = runtime.installed_mounts()
        self.root = mounts.resolve_trusted(source, installed)
        if not os.path.lexists(self.root):
            raise Refused("no_data", f"{source} is missing", f"rpiomega restore app {file.app}")
        self._root_status = os.lstat(self.root)
        self._mounted = {os.path.realpath(mount.path) for mount in installed}
        self.unresolved_path = os.path.normpath(os.path.join(source, file.relative))
        self.path = os.path.normpath(os.path.join(self.root, file.relative))
        if not service_data.within(self.path, self.root):
            raise Refused("not_mounted", f"{file.relative} is not in {file.source}")

    def open(self) -> contextlib.AbstractContextManager[StreamEntry]:
        """Return a context manager for the file's entry, which need not exist."""
        return file_stream.open_entry("/", self.path.lstrip("/"))

    def is_mounted(self, entry: StreamEntry) -> bool:
        """Return whether an entry is itself the source of a mount, of any app."""
        return entry.path in self._mounted

    def require_writable(self) -> None:
        """Raise Refused if a write would be lost, because another copy of the data is taking this one's place."""
        self._require_lease()
        if self._is_suspended() or not os.path.samestat(os.lstat(self.root), self._root_status):
            hint = f"try again afterwards; if no such command is running: rpiomega start {self.app.name}"
            raise Refused("busy", f"{self.app.name} is being moved, restored or deployed", hint)

    def _is_suspended(self) -> bool:
        """`rpiomega stop` leaves the gate open. An app that cannot start may need just this write."""
        if os.path.isdir(naming.gate_of(self.app.name)) or os.path.exists(self.app.error_file):
            return False
        return not gate.missing_requirement(self.app, self._version)

    def _require_lease(self) -> None:
        if self._version.replicate and not self.app.is_leased():
            cause = f"this node does not hold the lease of {self.app.name}, so its copy may be outdated"
            raise Refused("no_lease", cause, "try again when `rpiomega ps` shows the app's node")


def _volume_directory(name: str) -> str:
    volume = docker_api.engine("GET", f"/volumes/{quote(name)}")
    if not volume:
        raise Refused("no_volume", f"volume {name} does not exist", "rpiomega status")
    if directory := service_data.bound_folder(volume["Options"] or {}):
        return directory
    is_plain = volume["Driver"] == "local" and not volume["Options"]
    if not is_plain and not os.path.ismount(volume["Mountpoint"]):
        raise Refused("no_disk", f"Docker mounts volume {name} only while a container uses it", "start the app")
    return os.path.realpath(volume["Mountpoint"])


def read(file: AppFile) -> Iterator[bytes]:
    """Yield the stream of a file or directory. Raise Refused (``not_found``) if only its directory exists."""
    with MountAccess(file).open() as entry:
        if not entry.kind():
            raise Refused("not_found", f"{entry.path} does not exist", "check the path")
        entry.require(FILE, DIRECTORY)
        yield from file_stream.pack(entry)


def write(file: AppFile, options: WriteOptions, stream: IO[bytes]) -> CopySummary:
    """Store a stream in a mount. Raise Refused (``conflict``) if the file is not the `expected` one."""
    access = MountAccess(file)
    with access.open() as target:
        if options.name and target.kind() == DIRECTORY:
            access = MountAccess(replace(file, relative=os.path.join(file.relative, options.name)))
    return _Upload(stream, access, options).run()


def restore(access: MountAccess, restored: str) -> RestoredFiles:
    """
    Copy a restored file or tree into a mount, with its owners and modes. Files that it lacks stay.

    :param restored: a path that no container can reach
    """
    with file_stream.open_entry(*os.path.split(restored)) as source:
        writer = _Restore(file_stream.as_file(file_stream.pack(source)), access)
        writer.run()
    if not writer.kept:
        return RestoredFiles(writer.added, kept=None)
    return RestoredFiles(writer.added, store.write(replace(writer.kept, counts={access.root: writer.count})))


def is_open(paths: Iterable[str]) -> bool:
    """Return whether any process has one of these files, or a file below one of these directories, open."""
    opened = set()
    for descriptor in glob.iglob("/proc/[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            opened.add(os.stat(descriptor)[1:3])  # compare inode and device: paths differ inside a container
    return any(status[1:3] in opened for path in paths for _, status in Tree(path).files())


class _MountWriter(file_stream.Unpacker):
    def __init__(self, stream: IO[bytes], access: MountAccess) -> None:
        super().__init__(stream)
        self._access = access

    def run(self) -> CopySummary:
        self._access.require_writable()
        with self._access.open() as target:
            summary = self.unpack(target)
        self._access.require_writable()
        return summary

    def allows_link(self, header: Header, depth: int) -> bool:
        return True  # the app could create any link itself

    def commit(self, staged: StagedFile, target: StreamEntry) -> None:
        self._access.require_writable()
        if self._access.is_mounted(target):
            _overwrite(staged, target)  # after a rename, the container would still have the old file
        else:
            staged.rename(target)
            with contextlib.suppress(OSError):  # not all shares can flush a directory
                os.fsync(target.directory)


class _Upload(_MountWriter):
    def __init__(self, stream: IO[bytes], access: MountAccess, options: WriteOptions) -> None:
        super().__init__(stream, access)
        self._options = options

    def set_attributes(self, descriptor: int, target: StreamEntry, header: Header, old: os.stat_result | None) -> None:
        owner = _owner_of(old or os.fstat(target.directory))
        if not old and owner.uid == 0:
            owner = self._options.service_user or owner
        _set_attributes(descriptor, self._options.owner or owner, old.st_mode if old else header.mode)

    def commit(self, staged: StagedFile, target: StreamEntry) -> None:
        os.fsync(staged.file.fileno())  # the slow part must not come between the comparison and the rename
        with self._access.app.locked("files"):
            if self._options.expected and self._options.expected != _digest_of(target):
                raise Refused("conflict", f"{target.path} has changed meanwhile", "edit it again")
            super().commit(staged, target)


class _Restore(_MountWriter):
    def __init__(self, stream: IO[bytes], access: MountAccess) -> None:
        super().__init__(stream, access)
        self.kept: Checkpoint | None = None
        self.count = 0
        self.added = 0

    def set_attributes(self, descriptor: int, target: StreamEntry, header: Header, old: os.stat_result | None) -> None:
        _set_attributes(descriptor, Owner(header.uid, header.gid), header.mode)

    def commit(self, staged: StagedFile, target: StreamEntry) -> None:
        current = _digest_of(target)
        if current == ABSENT:
            self.added += 1
        elif current != _digest(staged.file):
            self._keep(target)
        super().commit(staged, target)

    def _keep(self, target: StreamEntry) -> None:
        with contextlib.ExitStack() as stack:
            if not self.kept:
                stack.enter_context(self._access.app.locked())  # until it has a file: an empty checkpoint is pruned
                self.kept = store.create(self._access.app, ASIDE, REPLACED, [Tree(self._access.root)])
            place = self.kept.place_of(target.path)
            aside.create_parents(target.path, place)
            entry = stack.enter_context(file_stream.open_entry("/", place.lstrip("/")))
            with target.open_file() as current, entry.staged(0o600) as copy:
                _copy_file(current, copy.file)
                copy.rename(entry)
            with contextlib.suppress(OSError):  # not all shares can flush a directory
                os.fsync(entry.directory)
        self.count += 1


def _overwrite(staged: StagedFile, target: StreamEntry) -> None:
    with target.open_file("r+b") as file:
        if size := os.fstat(staged.file.fileno()).st_size:
            with file_stream.if_supported():
                os.posix_fallocate(file.fileno(), 0, size)  # a full disk must not leave half of each version
        _copy_file(staged.file, file)
        os.fsync(file.fileno())


def _copy_file(source: IO[bytes], target: IO[bytes]) -> None:
    status = os.fstat(source.fileno())
    source.seek(0)
    shutil.copyfileobj(source, target)
    target.truncate()
    _set_attributes(target.fileno(), _owner_of(status), status.st_mode)


def _owner_of(status: os.stat_result) -> Owner:
    return Owner(status.st_uid, status.st_gid)


def _set_attributes(descriptor: int, owner: Owner, mode: int) -> None:
    with file_stream.if_supported():
        os.fchown(descriptor, owner.uid, owner.gid)
    with file_stream.if_supported():
        os.fchmod(descriptor, mode & PERMISSIONS)


def _digest_of(entry: StreamEntry) -> str:
    if not entry.kind():
        return ABSENT
    with entry.open_file() as file:
        return _digest(file)


def _digest(file: IO[bytes]) -> str:
    digest = hashlib.sha256()
    file.seek(0)
    while block := file.read(file_stream.BLOCK):
        digest.update(block)
    return digest.hexdigest()
