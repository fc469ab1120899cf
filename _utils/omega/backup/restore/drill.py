"""Restore drill: restores the latest snapshot of each group into a scratch directory and validates it.

It also starts each app from its backup: see `app_drill`. The report is stored as `drill` in state.json.
"""

from __future__ import annotations

import contextlib
import functools
import os
import shutil
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.backup import first_backup, settings, state
from omega.backup.lock import run_lock
from omega.backup.progress import Progress
from omega.backup.restore import app_drill, check, compare, fetch
from omega.backup.settings import BackupDirs
from omega.repository import backup_requests, catalog, restic
from omega.repository.backup_targets import DISK
from omega.repository.errors import ResticError, RestoreError
from omega.repository.manifest import NAME as MANIFEST
from omega.repository.restic import Repository
from omega.system.errors import Failure, line
from omega.system.files import discard_tree

if TYPE_CHECKING:
    from docker import DockerClient

LOCK_TIMEOUT = 4 * 3600.0  # seconds to wait for a running backup; the next drill is a week away
FIRST_BACKUP_TIMEOUT = 600.0  # seconds; a larger new app is left to the next drill
CHECK_PARTS = 8  # `restic check` reads one part per week, so it covers the repository in this many weeks
MAX_SPACE_FRACTION = 0.5  # of the free disk space
SCRATCH_PREFIX = "drill-"
_WEEK = 7 * 86400


@dataclass
class Drill:
    """One restore drill, of all targets.

    :param client: None if Docker is not available
    :param parts: `restic check` reads one of this many parts of the repository
    :param now: Unix time, which selects the part
    """

    repository: Repository
    dirs: BackupDirs
    client: DockerClient | None = None
    parts: int = CHECK_PARTS
    now: float = field(default_factory=time.time)
    _checks: list[dict[str, Any]] = field(default_factory=list, init=False)
    _latest: dict[str, dict[str, Any]] = field(default_factory=dict, init=False)  # {group: its latest snapshot}
    _verified: set[str] = field(default_factory=set, init=False)  # the result of `_check_apps`
    _missed_disk: list[str] = field(default_factory=list, init=False)  # the checks that could not open the disk

    def run(self) -> dict[str, Any]:
        """Run all checks, record the report in state.json and return it.

        :return: ``started`` and ``ended`` (Unix time), ``ok``, ``message`` and ``checks``. Each check has ``name``,
            ``ok``, ``message``, ``hint`` (empty: repeat the backup and the drill), ``note`` (what it had to omit, or
            that an app has started) and ``seconds``.
            ``disk_unavailable``: it failed only because the backup disk is absent, full or read-only.
        :raises RestoreError: busy: a backup, restore or drill is already running
        """
        with run_lock(self.dirs, LOCK_TIMEOUT, is_urgent=False):
            self._clean_up()
            self._take_first_backups()
            started = int(time.time())
            nearest, *others = restic.targets(self.repository)
            self._check_target(nearest, with_apps=True)
            for repository in others:
                self._check_target(repository, f" ({repository.target})")
            failed = [entry for entry in self._checks if not entry["ok"]]
            cause = "; ".join(f"{entry['name']}: {entry['message']}" for entry in failed)
            ended = int(time.time())
            report = {"started": started, "ended": ended, "ok": not failed, "message": cause, "checks": self._checks}
            report["disk_unavailable"] = bool(failed) and len(failed) == len(self._missed_disk)
            state.update(self.dirs.state_file, drill=report, **({} if failed else {"proven": ended}))
            return report

    def _take_first_backups(self) -> None:
        """Back up the new apps now, so that a drill right after a deployment tests them too."""
        if backup_requests.read_all(self.dirs.requests):
            deadline = time.monotonic() + FIRST_BACKUP_TIMEOUT
            node_settings = settings.load(self.dirs.settings)
            first_backup.run_requested(self.dirs, node_settings, self.repository, lambda: time.monotonic() > deadline)

    def _check_target(self, repository: Repository, suffix: str = "", with_apps: bool = False) -> None:
        """Run the checks of one target. `suffix` is appended to their names."""
        self.repository = repository
        self._latest = {}
        self._check(f"snapshots{suffix}", self._check_snapshots)
        self._verified = self._check_apps() if with_apps else set()
        for group, snapshot in self._latest.items():
            self._check(group + suffix, functools.partial(self._check_group, group, snapshot))
        self._check(f"repository{suffix}", self._check_repository)

    def _check_apps(self) -> set[str]:
        """Start each app from its backup, and name each stack. Return the IDs of the snapshots that this validated."""
        if self.client is None or not self._latest:
            return set()
        for stack in app_drill.local_stacks(self.client):
            self._check(f"app:{stack}", functools.partial(app_drill.not_started, stack, "it is a stack"))
        snapshots = [{**snapshot, "source": self.repository} for snapshot in self._latest.values()]
        apps = app_drill.AppDrill(snapshots, self.client, self.dirs, app_drill.local_apps())
        for version in apps.schedule():
            name = f"app:{version.name}"
            self._checks = [entry for entry in self._checks if entry["name"] != name]  # the last attempt counts
            self._check(name, functools.partial(apps.check, version))
        return apps.verified

    def _check(self, name: str, action: Callable[[], str | None]) -> None:
        """Run one check, which may return a note, and record its result. A failure does not stop the drill."""
        Progress(self.dirs.progress).at("drill", name)
        started = time.monotonic()
        note = ""
        cause = ""
        hint = ""
        try:
            note = action() or ""
        except Failure as error:
            cause = line(error.message, subject=error.subject if error.subject != name else "")
            hint = error.hint
            if self._is_disk_unavailable(error):
                self._missed_disk.append(name)
        except OSError as error:
            cause = f"{error.strerror or error} {error.filename or ''}".strip()
        seconds = round(time.monotonic() - started, 1)
        self._checks.append(
            {"name": name, "ok": not cause, "message": cause, "hint": hint, "note": note, "seconds": seconds}
        )

    def _is_disk_unavailable(self, error: Failure) -> bool:
        """Return whether the backup disk could not be opened. A pack that it cannot read is damage instead."""
        if self.repository.target != DISK or not isinstance(error, ResticError):
            return False
        return error.kind == "unreachable" or error.lock_refused

    def _check_snapshots(self) -> None:
        """Find the latest snapshot of each group, and check that the last backup created it.

        A snapshot's ID is a hash of its content, so an old snapshot cannot be passed off as the recorded one.
        """
        self._latest = catalog.latest_by_group(restic.snapshots(self.repository, [catalog.TAG]))
        if not self._latest:
            raise RestoreError("not_found", "the repository has no snapshots")
        latest_ids = {snapshot["id"] for snapshot in self._latest.values()}
        groups = [group for group, snapshot_id in self._last_backup().items() if snapshot_id not in latest_ids]
        if groups:
            raise RestoreError(
                "damaged", f"the snapshot of the last backup is missing or superseded: {', '.join(groups)}"
            )

    def _last_backup(self) -> dict[str, str]:
        """Return {group: snapshot ID} for the groups that the last backup saved successfully."""
        return dict(state.read_target(self.dirs.state_file, self.repository.target).get("snapshots") or {})

    def _check_group(self, group: str, snapshot: dict[str, Any]) -> str:
        """Restore one group into a scratch directory and validate it. Return a note; raise on the first problem."""
        if snapshot["id"] in self._verified:
            return ""
        manifest = fetch.read_manifest(self.repository, snapshot)
        if not manifest:
            raise RestoreError("damaged", f"the snapshot has no {MANIFEST}", subject=group)
        base, complete = self._scratch_parent(catalog.size_of(snapshot))
        paths = catalog.data_paths(snapshot)
        root = tempfile.mkdtemp(prefix=SCRATCH_PREFIX, dir=base)
        try:
            options = [] if complete else _sample_options(manifest)
            restic.run(self.repository, ["restore", snapshot["id"], *options, "--sparse", "--target", root])
            if problems := compare.with_manifest(manifest, root, paths, complete):
                more = f" (and {len(problems) - 1} more)" if len(problems) > 1 else ""
                raise RestoreError("damaged", f"{problems[0]}{more}", subject=group)
            if not complete:
                return "restored only a sample: not enough free space for the entire group"
            check.validate_files(group, root, paths)
            return self._run_check_commands(group, manifest, root)
        finally:
            discard_tree(root)

    def _run_check_commands(self, group: str, manifest: dict[str, Any], root: str) -> str:
        """Run the services' check commands on the files restored under `root`. Return a note."""
        note = ""
        for service in check.service_checks(manifest):
            if self.client is None:
                raise RestoreError("not_restored", f"cannot check {service.name}: Docker is not available", "", group)
            try:
                check.run(self.client, service, manifest, root)
            except check.ImageMissingError as error:
                if group in self._last_backup():
                    raise
                note = f"check command not run: {error.message}, and the last backup did not include this group"
        return note

    def _check_repository(self) -> None:
        """Run `restic check` on the repository structure and on a different subset of the packs each week."""
        part = int(self.now // _WEEK) % self.parts + 1
        try:
            restic.run(self.repository, ["check", f"--read-data-subset={part}/{self.parts}"])
        except ResticError as error:
            if self._is_disk_unavailable(error):
                raise
            raise RestoreError("damaged", error.message) from None  # without its hint, which is to run a drill

    def _scratch_parent(self, size: int) -> tuple[str, bool]:
        """Return the directory to restore into, and whether `size` bytes fit there."""
        for base in (self.dirs.run, self.dirs.state):  # prefer tmpfs to reduce SD card wear
            os.makedirs(base, mode=0o700, exist_ok=True)
            fraction = MAX_SPACE_FRACTION if base == self.dirs.state else MAX_SPACE_FRACTION / 2
            if size + fetch.MARGIN < shutil.disk_usage(base).free * fraction:
                return base, True
        return self.dirs.state, False

    def _clean_up(self) -> None:
        """Remove the scratch directories and containers left by an interrupted drill."""
        for base in (self.dirs.run, self.dirs.state):
            with contextlib.suppress(FileNotFoundError):
                for name in os.listdir(base):
                    if name.startswith(SCRATCH_PREFIX):
                        discard_tree(os.path.join(base, name))
        if self.client is not None:
            check.remove_containers(self.client)


def _sample_options(manifest: dict[str, Any]) -> list[str]:
    """Return the `restic restore` options that select the sampled files."""
    return [f"--include={restic.escape_pattern(entry['path'])}" for entry in manifest["sample"]]
