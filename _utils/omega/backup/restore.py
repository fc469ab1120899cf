"""Restore a path of a snapshot to its place on this node or into another folder."""

from __future__ import annotations

import contextlib
import glob
import os
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any

from omega.backup import fetch, logins, pick, placing, restic, restored
from omega.backup.facts import mount_name
from omega.backup.pick import RestoreError
from omega.backup.progress import Progress
from omega.backup.restic import Repository
from omega.backup.settings import Places
from omega.core import files, job
from omega.core.service_data import is_system_path, within
from omega.docker.engine import asking

if TYPE_CHECKING:
    from docker import DockerClient

OLDER = 10  # snapshots that are searched for a path which the newest does not have
LOCK_TIMEOUT = 60.0


@dataclass(frozen=True)
class Wanted:
    """How to restore. `at`: as `pick.moment`; `dry_run`: write nothing; `force`: as the functions say."""

    at: str | float | None = None
    dry_run: bool = False
    force: bool = False


@dataclass
class Report:
    """What a restore did, or would do with `dry_run`: `actions` has a line for each step, in order."""

    what: str
    snapshot: str
    time: float
    target: str
    dry_run: bool
    files: int = 0
    bytes: int = 0
    kept: str = ""
    in_use: list[str] = field(default_factory=list)
    hint: str = ""  # the next step if `in_use` is why it is refused
    stopped: list[str] = field(default_factory=list)  # services whose tasks the swarm has not replaced
    actions: list[str] = field(default_factory=list)
    seconds: float = 0.0

    def data(self) -> dict[str, Any]:
        """Return it as a mapping of JSON."""
        return asdict(self)


def restore_file(
    repository: Repository,
    path: str,
    wanted: Wanted,
    to: str | None = None,
    places: Places | None = None,
    client: DockerClient | None = None,
) -> Report:
    """
    Restore a file or a folder. If its place has another content, that is kept as NAME.before-restore-DATE, or deleted
    with `force`. The present lines of `authorized_keys` are added to the restored ones (`logins.keep`).

    :param path: absolute, on the node that was saved
    :param to: a folder that gets it, created if it is missing; None: the place it was saved from
    :param client: of this node's engine, None if it has none
    :raises RestoreError: "in_use": a running container would go on with the replaced files; there is no such
        snapshot, it does not have the path, no space, another run works; "link": the saved one is a link whose target
        is missing, and would replace folders with SSH keys
    :raises ResticError: as `restic.run`
    """
    began, at, places = time.monotonic(), pick.moment(wanted.at), places or Places()
    path = pick.normal(path)
    row, path, size = _found(repository, path, at)
    folder = pick.normal(to) if to else os.path.dirname(path)
    place = os.path.join(folder, os.path.basename(path))
    report = Report(path, row["id"], pick.taken(row), place, wanted.dry_run, size["files"], size["bytes"])
    if os.path.exists(folder) and not os.path.isdir(folder):
        raise RestoreError("bad_request", f"{folder} is no folder", "name a folder with --to", path)
    placing.refuse_mount(place)
    if client:
        _refuse_in_use(client, place, placing.present(place, pick.excluded_below(row, path)))
    fetch.room(folder, size["bytes"], path)
    if os.path.lexists(place) and not wanted.force:
        report.kept = placing.kept_name(place, pick.stamp(time.time()))
    report.actions = _file_actions(report, folder, wanted.force)
    if wanted.dry_run:
        return report
    with alone(places), disk(path):
        if not os.path.isdir(folder):
            os.makedirs(folder)
        staging = placing.cleared(place)
        try:
            made = fetch.into(repository, row, path, staging, progress(places, path, size["bytes"]))
            if not to and (why := logins.locked_out(place, made)):
                raise RestoreError("link", why, f"mount its disk, or restore what it leads to: {place} stays", path)
            kept = [] if to else logins.keep(place, made)
            staying = placing.present(place, pick.excluded_below(row, path))
            if staying and os.path.isdir(made) and not os.path.islink(made):
                # Such as a service's bind mount below a home: it is in use, and has a snapshot of its own.
                aside = report.kept or placing.kept_name(place, "replaced")
                placing.move(placing.moves(made, place, aside, staying))
                if not report.kept:
                    files.remove_tree(aside)
                report.kept = aside if os.path.lexists(aside) else ""
                report.actions += [*kept, *(f"leave {one}: this snapshot does not have it" for one in staying)]
            elif report.kept and placing.equal(made, place):
                report.kept, report.actions = "", [f"leave {place}: it is as it was saved"]
            else:
                placing.put(made, place, report.kept or None)
                report.actions += kept
        finally:
            files.remove_tree(staging)
        if not to:
            restored.caught_up(places.report, path)
    report.seconds = round(time.monotonic() - began, 1)
    return report


def _refuse_in_use(client: DockerClient, place: str, staying: list[str]) -> None:
    """Raise RestoreError if a running container has `place` mounted or open: it would keep the replaced files.

    :param staying: paths below `place` that the restore leaves alone
    """
    real, untouched = os.path.realpath(place), [os.path.realpath(one) for one in staying]
    with asking("the containers cannot be listed"):
        containers = client.api.containers()
    for container in containers:
        for mount in (one for one in container.get("Mounts") or () if one.get("Source")):
            source = os.path.realpath(mount["Source"])
            mounted = within(source, real) and not any(within(source, one) for one in untouched)
            if mounted or mount.get("RW") and within(real, source) and not is_system_path(source) and _is_open(real):
                hint = "stop it, or give --to FOLDER"
                hint += f", or `rpiomega restore volume {mount_name(mount)} --force`" * bool(mount.get("RW"))
                raise RestoreError("in_use", f"container {container['Names'][0].lstrip('/')} uses it", hint, place)


def _is_open(place: str) -> bool:
    """Return whether a process has this file open, or a file below this folder, as a database has."""
    opened = set()
    for descriptor in glob.iglob("/proc/[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            opened.add(os.stat(descriptor)[1:3])  # inode and device: its path is that of its container
    for path in [place, *(os.path.join(folder, name) for folder, _, names in os.walk(place) for name in names)]:
        with contextlib.suppress(OSError):
            if os.lstat(path)[1:3] in opened:
                return True
    return False


def _found(repository: Repository, path: str, at: float | None) -> tuple[dict[str, Any], str, dict[str, int]]:
    """Return the snapshot, the path under the name that it has there, and its {"files", "bytes"}."""
    rows = restic.snapshots(repository, [pick.TAG])
    real = os.path.join(os.path.realpath(os.path.dirname(path)), os.path.basename(path))
    names = list(dict.fromkeys((path, real)))  # a snapshot has no path that goes through a symbolic link

    def covers(row: dict[str, Any]) -> bool:
        return any(pick.covers(row, name) for name in names)

    def having(some: list[dict[str, Any]]) -> dict[str, Any] | None:
        return next((row for row in some if any(fetch.has(repository, row, name) for name in names)), None)

    older = pick.chosen(rows, covers, path, at)
    for name in names:
        with contextlib.suppress(RestoreError):
            return older[0], name, fetch.measured(repository, older[0], name)
    cause = f"the snapshot of {pick.shown(pick.taken(older[0]))} does not have it"
    newer = pick.chosen(rows, covers, path, None)[: -len(older)][::-1]
    hint = f"`rpiomega backup list` shows the snapshots; none of the {len(older[: 1 + OLDER])} before it has it either"
    for which, some in (("last", older[1:]), ("first", newer)):
        if found := having(some[:OLDER]):
            hint = f"give --at '{pick.shown(pick.taken(found)).replace('Z', '+00:00')}', the {which} that has it"
            break
    raise RestoreError("not_found", cause, hint, path)


def _file_actions(report: Report, folder: str, force: bool) -> list[str]:
    actions = [] if os.path.isdir(folder) else [f"create the folder {folder}"]
    if report.kept:
        actions.append(f"keep {report.target} as {report.kept}" + ", if it differs" * report.dry_run)
    elif os.path.lexists(report.target) and force:
        actions.append(f"replace {report.target}, which is not kept")
    size = f"{report.files} {'entry' if report.files == 1 else 'entries'}, {report.bytes} bytes"
    actions.append(f"restore {report.target} ({size}) from the snapshot of {pick.shown(report.time)}")
    return actions


@contextlib.contextmanager
def alone(places: Places, timeout: float = LOCK_TIMEOUT) -> Iterator[None]:
    """Hold the lock of this node's backups while the block runs: only one backup, restore or drill runs at a time.

    :raises RestoreError: busy
    """
    places.make()
    late = RestoreError("busy", "a backup, a restore or a drill runs on this node", "see `rpiomega backup status`")
    if files.locked(places.lock):
        job.progress("waiting for the running backup, drill or restore")
    with open(places.lock, "a", encoding="utf-8") as handle:
        files.lock(handle, timeout, lambda seen: late)
        try:
            yield
        finally:
            files.remove(places.progress)


@contextlib.contextmanager
def disk(what: str) -> Iterator[None]:
    """Raise an OSError of the block as RestoreError."""
    try:
        yield
    except OSError as error:
        if error.errno is None:
            raise
        raise fetch.refused_by_disk(error, what) from error


def progress(places: Places, group: str, total: int = 0, what: str = "restore") -> Callable[[dict[str, Any]], None]:
    """Return a function that takes restic's status lines of a restore for progress.json.

    :param total: bytes that are restored
    """
    shown = Progress(places.progress, str(int(time.time())))
    shown.at(what, group, total)

    def event(status: dict[str, Any]) -> None:
        with contextlib.suppress(OSError):  # it is only for display: the restore goes on without it
            done = {"bytes_done": status.get("bytes_restored"), "files_done": status.get("files_restored")}
            shown.event({**done, "total_bytes": status.get("total_bytes")})

    return event
