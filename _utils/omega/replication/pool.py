"""
An app's subvolumes in this node's btrfs pool. Its directory there has:

- ``live-EPOCH``: on the primary, the writable subvolume
- ``SERIAL-RANDOM-DIGEST``: a complete read-only snapshot, with the same name and content on each node that has it
- ``version-DIGEST``: the `AppVersion` that wrote such a snapshot
- ``kept-TIME``: writes that the app no longer has. Only the owner deletes it
- ``checkpoint-ID``: the data before an update; see `omega.apps.data`
- ``NAME.new``: a subvolume that is being made or sent. A read-only one can be renamed only within its directory
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import math
import os
import re
import secrets
import struct
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from datetime import datetime

from omega.apps.data.kept import NAME_FORMAT
from omega.apps.model import naming
from omega.apps.run import replicas
from omega.apps.run.replicas import ReplicationError
from omega.replication import space
from omega.replication.space import Change
from omega.system import files, layout, mounts, process

SNAPSHOT = re.compile(r"\d{8}-[0-9a-f]{6}-[0-9a-f]{12}")
TIMEOUT = 600.0  # seconds for a command of btrfs, which may wait for a slow card
COPY_TIMEOUT = 7 * 86400.0
BLOCK = 1 << 17  # bytes
SECTOR = 4096  # bytes
BUSY = 4e6  # bytes that wait for the card
BTRFS_IOC_FS_INFO = 0x8400941F  # linux/btrfs.h
# The stream of `btrfs send` (btrfs-progs, Documentation/dev/dev-send-stream.rst):
STREAM_HEADER_SIZE = 17
COMMAND_HEADER = struct.Struct("<IHI")  # the length of the attributes, the command, a checksum
UPDATE_EXTENT = 22  # stands for a write under --no-data. Its last attribute is the size, in 8 bytes


def problem() -> str:
    """Return why the pool cannot be used, or ""."""
    if not os.path.ismount(layout.POOL):
        return "the pool is not mounted"
    return "the pool is read-only" if os.statvfs(layout.POOL).f_flag & os.ST_RDONLY else ""


def is_busy() -> bool:
    """Return whether so much data waits for the card that `AppPool.sync` would be slow. It chases a steady writer."""
    counters = (_read_sysfs(f"allocation/data/{name}") for name in ("bytes_may_use", "bytes_reserved"))
    return sum(int(counter or 0) for counter in counters) > BUSY


def run(*command: str, timeout: float = TIMEOUT) -> str:
    """Run a program, and return its output. Raise ReplicationError if it fails."""
    result = process.run(command, timeout)
    if result.returncode:
        raise ReplicationError("pool", f"{command[0]}: {result.error}", "see `df -h` and `dmesg`")
    return result.stdout


def copy_tree(source: str, target: str, free: float, stop: Callable[[], object]) -> None:
    """
    Copy a directory while its app runs, call `stop`, copy the last changes, and compare the checksums of all files.

    :param free: the bytes that the copy may use
    :raises ReplicationError: the data does not fit, or the copy differs
    :raises Failure: `target` contains a mount point, which rsync would empty
    """
    mounts.require_none_inside(target)
    size = int(process.run(["du", "--summarize", "--block-size=1", f"{source}/"], COPY_TIMEOUT).stdout.split()[0])
    if size > free:
        shortage = f"its {size / 1e6:.0f} MB exceed the {max(free, 0) / 1e6:.0f} MB left"
        if target.startswith(layout.POOL):
            raise ReplicationError("pool", f"{shortage} in the pool", space.size_hint(size))
        raise ReplicationError("pool", f"{shortage} in {layout.APP_DATA}", "free some space")
    rsync = ["rsync", "-aHAXS", "--numeric-ids", "--delete", f"{source}/", f"{target}/"]
    process.run(rsync, COPY_TIMEOUT)  # fails if the app deletes a file meanwhile
    stop()
    # By size and time alone, rsync misses a second write to a mapped page.
    for options in ((), ("--checksum",)):
        run(*rsync, *options, timeout=COPY_TIMEOUT)
        run("sync", "--file-system", target)
        if not (differences := run(*rsync, "--checksum", "--dry-run", "--itemize-changes", timeout=COPY_TIMEOUT)):
            return
    cause = f"the copy differs from {source}: {process.last_line(differences)}"
    raise ReplicationError("pool", cause, "stop other programs that write there, and see `dmesg`")


class AppPool:
    """The directory of one app. The methods that run btrfs raise ReplicationError."""

    def __init__(self, app: str) -> None:
        self.app = app
        self.folder = f"{layout.POOL}/{app}"

    def path(self, name: str) -> str:
        """Return the path of an entry."""
        return f"{self.folder}/{name}"

    def names(self, pattern: str | re.Pattern[str] = SNAPSHOT) -> list[str]:
        """Return the entries that match a regular expression, sorted; by default the snapshots, oldest first."""
        with contextlib.suppress(FileNotFoundError):
            return sorted(name for name in os.listdir(self.folder) if re.fullmatch(pattern, name))
        return []

    def has(self, snapshot: str) -> bool:
        """Return whether this node has a complete or a kept snapshot of this name."""
        return snapshot in self.names(f"{SNAPSHOT.pattern}|kept-.*")

    @property
    def newest(self) -> str:
        """The name of the newest snapshot, or ""."""
        return max(self.names(), default="")

    @property
    def live(self) -> str:
        """The path of the writable subvolume, or ""."""
        return replicas.live_volume(self.app)

    @property
    def live_epoch(self) -> int | None:
        """The epoch in which this node has created the writable subvolume."""
        return int(live.rpartition("-")[2]) if (live := self.live) else None

    def version(self, snapshot: str) -> str:
        """Return the text of the version that wrote a snapshot; "" before the app's first version was ready."""
        return files.read(self.path(_version_entry(snapshot))) or ""

    def created(self, snapshot: str) -> float:
        """Return the Unix time at which this node took or received a snapshot."""
        return _created(self.path(snapshot))

    def is_current(self, snapshot: str) -> bool:
        """Return whether a snapshot is of the writable subvolume, which has not changed since. Idle, writes nothing."""
        if not os.path.isdir(self.path(snapshot)):
            return False
        self.sync()
        live = _show(self.live)
        taken = _show(self.path(snapshot))
        # Whether a snapshot itself raises the generation of its source depends on the kernel.
        return live["UUID"] == taken["Parent UUID"] and int(live["Generation"]) <= int(taken["Gen at creation"])

    def nested(self) -> list[str]:
        """Return the subvolumes that the app has created in its folder. A snapshot has them as empty directories."""
        return re.findall(r" path [^/]+/[^/]+/(.*)", run("btrfs", "subvolume", "list", "-o", self.live))

    def sync(self) -> None:
        """Write all changes of the pool to the card."""
        run("sync", "--file-system", layout.POOL)

    def create(self, name: str) -> str:
        """Replace an entry with an empty subvolume, and return its path."""
        os.makedirs(self.folder, 0o700, exist_ok=True)
        self.delete(name)
        run("btrfs", "subvolume", "create", self.path(name))
        return self.path(name)

    def clone(self, source: str, name: str, read_only: bool = True) -> None:
        """Replace an entry with a snapshot of the subvolume at the path `source`."""
        self.delete(name)
        options = ["-r"] if read_only else []
        run("btrfs", "subvolume", "snapshot", *options, source, self.path(name))

    def begin_snapshot(self, source: str, version: str) -> str:
        """Take a snapshot, and return the name that `commit` gives it. `version`: the text of its `AppVersion`."""
        serial = int(self.newest[:8] or 0) + 1
        name = f"{serial:08}-{secrets.token_hex(3)}-{naming.digest(version)}"
        self._prepare(name, version)
        self.clone(source, f"{name}.new")
        return name

    def commit(self, name: str, keep: Collection[str] = ()) -> None:
        """Durably mark a snapshot as complete, and delete the others, except `keep`."""
        os.rename(self.path(f"{name}.new"), self.path(name))
        self.keep_only([name, *keep])
        files.sync_folder(self.folder)

    def keep_only(self, snapshots: Collection[str]) -> None:
        """Delete all other complete snapshots, and their versions."""
        needed = {*snapshots, *map(_version_entry, snapshots)}
        entries = self.names() + self.names("version-.*")
        obsolete = [entry for entry in entries if entry not in needed]
        self.delete(*obsolete)

    def keep_live(self) -> str:
        """Turn the writable subvolume into a kept snapshot, and return its path."""
        kept = self._free_kept_path()
        os.rename(self.live, kept)
        run("btrfs", "property", "set", "-t", "subvol", kept, "ro", "true")
        return kept

    def keep_newest(self) -> str:
        """Create a kept snapshot with the data of the newest snapshot, and return its path."""
        kept = self._free_kept_path()
        self.clone(self.path(self.newest), os.path.basename(kept))
        return kept

    def _free_kept_path(self) -> str:
        return files.free_name(self.path(time.strftime(NAME_FORMAT)))

    def delete(self, *names: str) -> None:
        """Delete those of these entries that exist."""
        paths = [self.path(name) for name in names]
        if subvolumes := list(filter(os.path.isdir, paths)):
            run("btrfs", "subvolume", "delete", *subvolumes)
            space.deleted.set()
        for path in paths:
            files.remove(path)

    def delete_unfinished(self) -> None:
        """Delete the snapshots that were begun or received, but not committed."""
        self.delete(*self.names(rf"({SNAPSHOT.pattern}|flush)\.new"))

    def send(self, name: str, parent: str) -> Generator[bytes, None, None]:
        """Yield the stream of a begun snapshot: its difference to `parent`, if any. If complete, it ends with b""."""
        options = ["-p", self.path(parent)] if parent else []
        with _btrfs("send", "--quiet", *options, self.path(f"{name}.new")) as program:
            assert program.stdout
            while block := program.stdout.read(BLOCK):
                yield block
        yield b""

    def measure(self, name: str, parent: str) -> Change:
        """Return what a begun snapshot changes against `parent`, if any. It reads only the metadata that differs."""
        snapshot = self.path(f"{name}.new")
        if not parent:
            return Change(added=_content_size(snapshot))
        return Change(
            added=_content_size("-p", self.path(parent), snapshot),
            freed=_content_size("-p", snapshot, self.path(parent)),
        )

    def receive(self, name: str, version: str, stream: Iterable[bytes]) -> None:
        """Store the stream of `send` on the card, ready for `commit`. After any error nothing of it is left."""
        self._prepare(name, version)
        write_errors = _write_errors()
        try:
            with _btrfs("receive", "-e", self.folder) as program:
                assert program.stdin
                for block in stream:
                    program.stdin.write(block)
            self._flush(f"{name}.new")
            if _write_errors() != write_errors:
                raise ReplicationError("pool", "the card has failed to write the copy", "see `dmesg`")
        except BaseException:
            self.delete(f"{name}.new")
            raise

    def _flush(self, name: str) -> None:
        """Write one subvolume to the card, without waiting for other apps. Only taking a snapshot does that."""
        self.clone(self.path(name), "flush.new")
        self.delete("flush.new")

    def _prepare(self, name: str, version: str) -> None:
        os.makedirs(self.folder, 0o700, exist_ok=True)
        self.delete_unfinished()
        self.save_version(name, version)

    def save_version(self, name: str, version: str) -> None:
        """Store the text of the version that wrote a snapshot. That of a kept one lasts until the next `commit`."""
        if self.version(name) != version:
            files.write(self.path(_version_entry(name)), version, 0o600)


def _version_entry(snapshot: str) -> str:
    digest = snapshot.rpartition("-")[2]
    return f"version-{digest}"


def _content_size(*arguments: str) -> int:
    """Return the bytes of file content that `btrfs send` would send with these arguments, in whole sectors."""
    sectors = 0
    with _btrfs("send", "--quiet", "--no-data", *arguments) as program:
        assert program.stdout
        program.stdout.read(STREAM_HEADER_SIZE)
        while len(header := program.stdout.read(COMMAND_HEADER.size)) == COMMAND_HEADER.size:
            length, command, _ = COMMAND_HEADER.unpack(header)
            attributes = program.stdout.read(length)
            if command == UPDATE_EXTENT:
                sectors += math.ceil(int.from_bytes(attributes[-8:], "little") / SECTOR)
    return sectors * SECTOR


def _write_errors() -> list[str]:
    """Return the device's counters of failed writes. A snapshot succeeds even if its data could not be written."""
    return re.findall(r"(?:write|flush)_errs \d+", _read_sysfs("devinfo/1/error_stats"))


def _read_sysfs(name: str) -> str:
    """Return one of the pool's files in sysfs (btrfs(5), SYSFS INTERFACE); "" if the kernel lacks it."""
    descriptor = os.open(layout.POOL, os.O_RDONLY)
    try:
        info = fcntl.ioctl(descriptor, BTRFS_IOC_FS_INFO, bytes(1024))
    finally:
        os.close(descriptor)
    file_system = uuid.UUID(bytes=info[16:32])
    return files.read(f"/sys/fs/btrfs/{file_system}/{name}") or ""


@functools.lru_cache(maxsize=32)
def _created(subvolume: str) -> float:
    return datetime.strptime(_show(subvolume)["Creation time"], "%Y-%m-%d %H:%M:%S %z").timestamp()


def _show(subvolume: str) -> dict[str, str]:
    lines = (line.partition(":") for line in run("btrfs", "subvolume", "show", subvolume).splitlines())
    return {key.strip(): value.strip() for key, _, value in lines}


@contextlib.contextmanager
def _btrfs(*arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run btrfs with pipes. Kill it if the block raises an error; raise ReplicationError if btrfs fails."""
    pipe = subprocess.PIPE
    with tempfile.TemporaryFile(dir="/run") as errors:
        program = subprocess.Popen(["btrfs", *arguments], stdin=pipe, stdout=pipe, stderr=errors)
        try:
            with contextlib.suppress(BrokenPipeError):
                yield program
        except BaseException:
            program.kill()
            raise
        finally:
            program.communicate()
        if program.returncode:
            errors.seek(0)
            raise ReplicationError("pool", f"btrfs {arguments[0]}: {process.last_line(errors.read())}", "see `dmesg`")
