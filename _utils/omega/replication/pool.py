"""
An app's subvolumes in this node's btrfs pool. Its directory there has:

- ``live-EPOCH``: on the primary, the writable subvolume
- ``SERIAL-RANDOM-DIGEST``: a complete read-only snapshot, with the same name and content on each node that has it
- ``version-DIGEST``: the `AppVersion` that wrote such a snapshot
- ``kept-TIME``: writes that the app no longer has. Only the owner deletes it
- ``checkpoint-ID``: the data before an update; see `omega.apps.checkpoints`
- ``NAME.new``: a subvolume that is being made or sent. A read-only one can be renamed only within its directory
"""

from __future__ import annotations

import contextlib
import functools
import math
import os
import re
import secrets
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from datetime import datetime

from omega.apps import lease, naming, replicas
from omega.apps.replicas import ReplicationError
from omega.core import files, layout, process

SNAPSHOT = re.compile(r"\d{8}-[0-9a-f]{6}-[0-9a-f]{12}")
TIMEOUT = 600.0  # seconds for a command of btrfs, which may wait for a slow card
COPY_TIMEOUT = 7 * 86400.0
BLOCK = 1 << 17  # bytes
RESERVE = 0.1  # the share of the pool that copies leave to this node's own apps
FULL_RETRY = 3600.0  # seconds after which a stream that was too large is tried again
FREED = 50e6  # bytes: it is tried earlier once so much more is free
FULL_HINT = "increase `replication.size`, or delete the kept snapshots that `rpiomega status` lists"


def problem() -> str:
    """Return why the pool cannot be used, or ""."""
    if not os.path.ismount(layout.POOL):
        return "the pool is not mounted"
    return "the pool is read-only" if os.statvfs(layout.POOL).f_flag & os.ST_RDONLY else ""


def used() -> float:
    """Return the share of the pool that is not available."""
    usage = shutil.disk_usage(layout.POOL)
    return 1 - usage.free / usage.total


def spare_bytes() -> float:
    """Return the free space without the RESERVE."""
    usage = shutil.disk_usage(layout.POOL)
    return usage.free - RESERVE * usage.total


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
    """
    size = int(process.run(["du", "--summarize", "--block-size=1", f"{source}/"], COPY_TIMEOUT).stdout.split()[0])
    if size > free:
        shortage = f"its {size / 1e6:.0f} MB exceed the {free / 1e6:.0f} MB left"
        if target.startswith(layout.POOL):
            raise ReplicationError("pool", f"{shortage} in the pool", FULL_HINT)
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
        # Of the last stream that was too large: when it was aborted, and the `spare_bytes` before it.
        self._overflow_at = -math.inf
        self._overflow_spare = 0.0

    def path(self, name: str) -> str:
        """Return the path of an entry."""
        return f"{self.folder}/{name}"

    def names(self, pattern: str | re.Pattern[str] = SNAPSHOT) -> list[str]:
        """Return the entries that match a regular expression, sorted; by default the snapshots, oldest first."""
        with contextlib.suppress(FileNotFoundError):
            return sorted(name for name in os.listdir(self.folder) if re.fullmatch(pattern, name))
        return []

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
        """Mark a snapshot as complete, and delete the others, except `keep`."""
        os.rename(self.path(f"{name}.new"), self.path(name))
        needed = set()
        for snapshot in (name, *keep):
            needed.add(snapshot)
            needed.add(_version_entry(snapshot))
        entries = self.names() + self.names("version-.*")
        obsolete = [entry for entry in entries if entry not in needed]
        self.delete(*obsolete)

    def keep_live(self) -> str:
        """Turn the writable subvolume into a kept snapshot, and return its path."""
        kept = files.free_name(self.path(time.strftime("kept-%Y%m%d-%H%M%S")))
        os.rename(self.live, kept)
        run("btrfs", "property", "set", "-t", "subvol", kept, "ro", "true")
        return kept

    def delete(self, *names: str) -> None:
        """Delete those of these entries that exist."""
        paths = [self.path(name) for name in names]
        if subvolumes := list(filter(os.path.isdir, paths)):
            run("btrfs", "subvolume", "delete", *subvolumes)
        for path in paths:
            files.remove(path)

    def send(self, name: str, parent: str) -> Generator[bytes, None, None]:
        """Yield the stream of a begun snapshot: its difference to `parent`, if any. If complete, it ends with b""."""
        options = ["-p", self.path(parent)] if parent else []
        with _btrfs("send", "--quiet", *options, self.path(f"{name}.new")) as program:
            assert program.stdout
            while block := program.stdout.read(BLOCK):
                yield block
        yield b""

    def require_space(self) -> None:
        """Raise ReplicationError if the next stream would not fit. Each attempt wears the card."""
        needed = 0.0
        if lease.now() - self._overflow_at < FULL_RETRY:
            needed = self._overflow_spare + FREED
        if spare_bytes() <= needed:
            raise ReplicationError("pool", "the pool is full", FULL_HINT)

    def receive(self, name: str, version: str, stream: Iterable[bytes]) -> None:
        """Store the stream of `send` on the card, ready for `commit`. After any error nothing of it is left."""
        self._prepare(name, version)
        spare = spare_bytes()
        try:
            with _btrfs("receive", "-e", self.folder) as program:
                assert program.stdin
                for block in stream:
                    if spare_bytes() <= 0:
                        self._overflow_at = lease.now()
                        self._overflow_spare = spare
                        raise ReplicationError("pool", "the pool is full", FULL_HINT)
                    program.stdin.write(block)
            self.sync()
        except BaseException:
            self.delete(f"{name}.new")
            raise

    def _prepare(self, name: str, version: str) -> None:
        os.makedirs(self.folder, 0o700, exist_ok=True)
        self.delete(*self.names(rf"{SNAPSHOT.pattern}\.new"))
        if self.version(name) != version:
            files.write(self.path(_version_entry(name)), version, 0o600)


def _version_entry(snapshot: str) -> str:
    digest = snapshot.rpartition("-")[2]
    return f"version-{digest}"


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
