"""Runs a backup of this node, group by group, to all its targets. A failure does not stop the others."""

from __future__ import annotations

import contextlib
import math
import os
import secrets
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Collection, Mapping
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

from omega.backup import facts as node_facts
from omega.backup import inventory, plan, plan_volumes, quiesce, releases, repair, save, scratch, state
from omega.backup.groups import BackupGroup, BackupPlan
from omega.backup.lock import Postponed, is_needed, run_lock
from omega.backup.progress import Progress
from omega.backup.settings import BackupDirs, BackupSettings
from omega.board.docker import engine
from omega.repository import backup_requests, catalog, restic
from omega.repository.backup_targets import DISK
from omega.repository.errors import ResticError, RestoreError
from omega.repository.snapshots import is_transferred
from omega.system import clock, polling
from omega.system.errors import Failure, line, steps
from omega.system.files import discard_tree

if TYPE_CHECKING:
    from docker import DockerClient

CLOCK_TIMEOUT = 180  # seconds to wait for time synchronization; without a network, a board boots with a wrong clock
# After one of these errors, the remaining groups would fail too.
_FATAL_KINDS = frozenset(
    {"unreachable", "denied", "wrong_password", "no_repository", "capped", "clock", "missing", "busy", "no_space"}
) | {save.SLOW}
# The faults of a target, which the other nodes meet too.
_TARGET_FAULTS = frozenset({"unreachable", "busy", "no_space", "no_repository"})
GRACE_TIME = 10.0  # seconds for which a restore or a release waits, so that a short backup need not begin again
FAR_TARGET_TIME = 1800.0  # seconds of uploads to the bucket, after which it gets a run of its own, after the disk's
MAX_UPLOAD_TIME = 86400.0  # seconds of that run, after which the disk is due again
MEASURE_INTERVAL = 7 * 86400  # seconds; the master's retention shrinks a repository once a week
_QUERY_TIMEOUT = 1800  # seconds to read the repository's size
_DUMP_IDLE_TIMEOUT = 3600  # seconds that a dump command may stay silent


def run(
    dirs: BackupDirs,
    settings: BackupSettings,
    repository: restic.Repository,
    only: Collection[str] = (),
    consul_snapshot: Callable[[str], Any] | None = None,
    synchronised: Callable[[], bool | None] = clock.synchronised,
    clock_timeout: float = CLOCK_TIMEOUT,
) -> dict[str, Any]:
    """Back up this node to each target. Return the report, which is also stored as `last` in state.json.

    It gives way to a restore or a release, and then begins again. The master also repairs the repositories of all
    nodes on the disk.

    :param only: names of the groups to save; empty for all
    :param consul_snapshot: writes a Consul snapshot into the given directory
    :param synchronised: returns whether the clock is synchronized, or None if that is unknown
    :param clock_timeout: seconds to wait for the clock
    :raises RestoreError: busy: a backup, restore or drill is already running; state.json is not changed
    """
    options = _RunOptions(only, consul_snapshot, synchronised, clock_timeout)
    with run_lock(dirs, 0, is_urgent=False):
        state.record_interruption(dirs.state_file)
        _ping(settings, "/start")
        with contextlib.suppress(Postponed):
            return _Run(dirs, settings, repository, options).run()
    while True:  # what restic has uploaded stays
        polling.until(lambda: not is_needed(dirs), math.inf, "a restore")
        with run_lock(dirs, math.inf, is_urgent=False), contextlib.suppress(Postponed):
            return _Run(dirs, settings, repository, options).run()


@dataclass(frozen=True)
class _RunOptions:
    """The arguments of `run`."""

    only: Collection[str]
    consul_snapshot: Callable[[str], Any] | None
    synchronised: Callable[[], bool | None]
    clock_timeout: float


class _Run:
    """One attempt at a backup. The caller holds the run lock."""

    def __init__(
        self, dirs: BackupDirs, settings: BackupSettings, repository: restic.Repository, options: _RunOptions
    ) -> None:
        self._dirs = dirs
        self._settings = settings
        self._repository = repository
        self._options = options
        self._reports: dict[str, dict[str, Any]] = {}  # by target
        self._slow: set[str] = set()  # the targets that have used up their `Target.time_left`
        self._locks = releases.ReleaseLocks([])
        self._rival_since: float | None = None
        self._deadline = math.inf

    def run(self) -> dict[str, Any]:
        """Return the report. Raise Postponed, without recording a result."""
        dirs = self._dirs
        targets = restic.targets(self._repository)
        repairable = repair.repairable(dirs, self._repository)
        requests = backup_requests.read_all(dirs.requests)  # before the plan, which may lack the data of a later one
        run_id = new_id()
        state.record_start(dirs.state_file, run_id, {item.target: item.url for item in targets})
        if self._settings.node in repairable:
            repair.attempt(repairable.pop(self._settings.node))
        self._save_to(targets, run_id)
        if slow := [item for item in targets if item.target in self._slow]:
            self._slow.clear()
            self._deadline = time.monotonic() + MAX_UPLOAD_TIME
            self._save_to(slow, new_id())
        report = self._record_result()
        if report["ok"] and not self._options.only:
            for request in requests:
                backup_requests.remove(dirs.requests, request)
        _ping(self._settings, "" if report["ok"] else "/fail")
        for item in reversed(targets):  # the node's `stored` is that of the nearest
            groups = self._reports[item.target]["groups"]
            if any(group["ok"] for group in groups):
                added = sum(group.get("bytes_added", 0) for group in groups)
                _record_repository_facts(dirs, self._settings, item, added)
        if repairable and not self._reports[DISK].get("unavailable"):
            for other in repairable.values():  # last, so that no other node can delay the master's backup
                repair.attempt(other)
        return report

    def _record_result(self) -> dict[str, Any]:
        report = _combine(self._reports)
        state.record_result(self._dirs.state_file, report, all_groups=not self._options.only)
        return report

    def _save_to(self, repositories: list[restic.Repository], run_id: str) -> None:
        """Save all groups to some targets, and record the result of each that was not too slow."""
        reports = {item.target: new_report(run_id) for item in repositories}
        self._reports |= reports
        progress = Progress(self._dirs.progress, self._give_way_if_needed)
        context = save.RunContext(run_id, self._settings, self._dirs, progress, None, self._options.consul_snapshot)
        try:
            if targets := self._prepare_all(context, repositories):
                self._save_plan(context, targets)
        except (Failure, OSError) as error:
            for report in reports.values():
                if not report["message"]:
                    _note_failure(report, error)
        except Postponed:
            raise
        except BaseException as error:  # a signal or a bug: a partial run must not count as a success
            for report in reports.values():
                report["message"] = f"interrupted by {type(error).__name__}"
                report["hint"] = "see `journalctl -u rpiomega-backup`; the next backup starts over"
            self._record_targets(reports)
            self._record_result()
            raise
        self._record_targets({name: report for name, report in reports.items() if name not in self._slow})

    def _record_targets(self, reports: dict[str, dict[str, Any]]) -> None:
        for name, report in reports.items():
            _complete(report)
            state.record_target_result(self._dirs.state_file, name, report, all_groups=not self._options.only)

    def _prepare_all(self, context: save.RunContext, repositories: list[restic.Repository]) -> list[save.Target]:
        targets = []
        for repository in repositories:
            try:
                targets.append(prepare(context, repository, self._options.synchronised, self._options.clock_timeout))
            except (Failure, OSError) as error:
                _note_failure(self._reports[repository.target], error)
        for target in targets[1:]:
            target.time_left = FAR_TARGET_TIME
        return targets

    def _save_plan(self, context: save.RunContext, targets: list[save.Target]) -> None:
        only = self._options.only
        reports = [self._reports[target.repository.target] for target in targets]
        context.progress.at("plan")
        backup_plan, context.client = current_plan(self._dirs, self._settings)
        with contextlib.closing(context.client) if context.client else contextlib.nullcontext():
            state.update(self._dirs.state_file, binds=backup_plan.binds)
            names = [item.name for item in backup_plan.groups] + [item.name for item in backup_plan.failed]
            if unknown := set(only) - set(names):
                cause = f"no such group: {', '.join(sorted(unknown))}"
                raise ResticError("bad_request", cause, "see `salt-call backup.plan`")
            failed = [item for item in backup_plan.failed if not only or item.name in only]
            for report in reports:
                report["skipped"] = [asdict(item) for item in backup_plan.skipped]
                report["groups"] += [_failed_entry(item.name, item.mode, item.message, item.hint) for item in failed]
            self._save_groups(context, [item for item in backup_plan.groups if not only or item.name in only], targets)
        for report in reports:
            if not report["groups"]:
                report["message"] = "nothing to back up"
                report["hint"] = "see `salt-call backup.plan`"

    def _save_groups(self, context: save.RunContext, groups: list[BackupGroup], targets: list[save.Target]) -> None:
        fatal: dict[str, ResticError] = {}  # by target
        self._locks = releases.ReleaseLocks(groups, self._give_way_if_needed)
        with contextlib.closing(self._locks):
            for item in groups:
                for name, error in fatal.items():
                    entry = _failed_entry(item.name, item.mode, f"not attempted: {error.message}", error.hint)
                    self._reports[name]["groups"].append(entry)
                remaining = [target for target in targets if target.repository.target not in fatal]
                for name, outcome in self._save_group(context, item, remaining).items():
                    report = self._reports[name]
                    report["groups"].append(outcome if isinstance(outcome, dict) else _error_entry(item, outcome))
                    if isinstance(outcome, ResticError) and outcome.kind in _FATAL_KINDS:
                        fatal[name] = outcome
                        report["unavailable"] = outcome.kind in _TARGET_FAULTS
        self._slow |= {name for name, error in fatal.items() if error.kind == save.SLOW}

    def _save_group(
        self, context: save.RunContext, item: BackupGroup, targets: list[save.Target]
    ) -> Mapping[str, dict[str, Any] | Exception]:
        """Return `save.Outcomes`; none for the data of an app that was removed meanwhile."""
        if not targets:
            return {}
        outcomes: Mapping[str, dict[str, Any] | Exception]
        try:
            with self._locks.holding(item):
                outcomes = save.save_group(context, item, targets)
        except (Failure, OSError) as error:
            outcomes = {target.repository.target: error for target in targets}
        has_failed = any(isinstance(outcome, Exception) for outcome in outcomes.values())
        return {} if has_failed and self._was_removed(item) else outcomes

    def _was_removed(self, item: BackupGroup) -> bool:
        if not item.volumes:
            return False
        try:
            fresh, client = current_plan(self._dirs, self._settings)
        except Failure:
            return False
        if client is None:
            return False
        client.close()
        remaining = plan_volumes.select(fresh, [volume.name for volume in item.volumes])
        return not remaining.groups and not remaining.failed

    def _give_way_if_needed(self) -> None:
        """Raise Postponed once a restore or a release has waited for some time, or the nearer target is due again."""
        now = time.monotonic()
        if not is_needed(self._dirs) and not self._locks.is_wanted():
            self._rival_since = None
        elif self._rival_since is None:
            self._rival_since = now
        if now > self._deadline or (self._rival_since is not None and now - self._rival_since >= GRACE_TIME):
            raise Postponed


def new_id() -> str:
    """Return the ID for a run, which its snapshots have as a tag."""
    return time.strftime("%Y%m%dT%H%M%SZ-", time.gmtime()) + secrets.token_hex(3)


def new_report(run_id: str) -> dict[str, Any]:
    """Return the report of a run that starts now."""
    started = int(time.time())
    return {"id": run_id, "started": started, "ok": False, "message": "", "hint": "", "groups": [], "skipped": []}


def _note_failure(report: dict[str, Any], error: Exception) -> None:
    report["message"], report["hint"] = cause_and_hint(error)
    report["unavailable"] = isinstance(error, ResticError) and error.kind in _TARGET_FAULTS


def _complete(report: dict[str, Any]) -> None:
    """Add the result to the report of one target."""
    report["ended"] = int(time.time())
    report.setdefault("unavailable", False)
    failed = [item for item in report["groups"] if not item["ok"]]
    if failed and not report["message"]:
        report["message"] = "; ".join(f"{item['name']}: {item['message']}" for item in failed)
        report["hint"] = steps((item.get("hint", "") for item in failed), "rpiomega backup status")
    report["ok"] = not report["message"] and bool(report["groups"])


def _combine(reports: dict[str, dict[str, Any]]) -> dict[str, Any]:
    """Return a run's report from {target: report}. Its groups are those of the nearest target that saved the most."""
    best = max(reports.values(), key=lambda report: sum(group["ok"] for group in report["groups"]))
    message = best["message"]
    if any(report["message"] != message for report in reports.values()):
        message = "; ".join(f"{target}: {report['message']}" for target, report in reports.items() if report["message"])
    return {
        **best,
        "ended": int(time.time()),
        "ok": all(report["ok"] for report in reports.values()),
        "message": message,
        "hint": steps((report["hint"] for report in reports.values()), "rpiomega backup status"),
    }


def release(dirs: BackupDirs, settings: BackupSettings) -> dict[str, Any]:
    """Clean up after a killed backup: unpause its containers and record it as interrupted.

    :return: ``{"unpaused": container names, "problems": error messages, "interrupted": bool}``
    :raises RestoreError: busy: a backup is running
    :raises omega.board.docker.engine.EngineError: containers are paused and Docker does not respond
    """
    try:
        with run_lock(dirs, 0, is_urgent=False):
            return _clean_up(dirs, settings)
    except RestoreError:
        abandoned = quiesce.is_orphaned(dirs.pause_journal)
        if quiesce.pending(dirs.pause_journal) and not abandoned:
            raise
        # A drill or restore that was waiting for this backup now holds the lock, possibly for hours. Unpause the
        # containers anyway, and do not fail: systemd would repeat a backup that succeeded.
        names, problems = _unpause(dirs, settings) if abandoned else ([], [])
        return {"unpaused": names, "problems": problems, "interrupted": False}


def _unpause(dirs: BackupDirs, settings: BackupSettings) -> tuple[list[str], list[str]]:
    if not quiesce.pending(dirs.pause_journal):
        return [], []
    client = engine.connect(settings.docker_url)
    try:
        return quiesce.release(client, dirs.pause_journal)
    finally:
        client.close()


def _clean_up(dirs: BackupDirs, settings: BackupSettings) -> dict[str, Any]:
    names, problems = _unpause(dirs, settings)
    discard_tree(os.path.join(dirs.state, "dumps"))
    scratch.discard(dirs)
    return {"unpaused": names, "problems": problems, "interrupted": state.record_interruption(dirs.state_file)}


def current_plan(dirs: BackupDirs, settings: BackupSettings) -> tuple[BackupPlan, DockerClient | None]:
    """Return this node's current backup plan and a Docker client (None without Docker), which the caller must close."""
    client, problem = _connect_docker(settings)
    previous = state.read(dirs.state_file)
    # A service that is scaled to 0 or between two tasks has no container that reveals its bind mounts.
    binds = previous.get("binds", {})
    facts = node_facts.gather(client, plan.paths_to_probe(settings), problem, [*binds, *settings.volumes])
    return plan.plan(facts, settings, previous.get("files", {}), binds), client


def prepare(
    context: save.RunContext,
    repository: restic.Repository,
    synchronised: Callable[[], bool | None],
    clock_timeout: float,
) -> save.Target:
    """Get ready to write to one of `restic.targets`. The other arguments are those of `run`."""
    dirs = context.dirs
    _unpause(dirs, context.settings)
    scratch.discard(dirs)
    context.progress.at("clock")
    _wait_for_clock(synchronised, clock_timeout)
    state.record_first_run(dirs.state_file, time.time())
    context.progress.at("repository")
    restic.require_recent(repository.program)
    snapshots = [snapshot for snapshot in restic.snapshots(repository) if not is_transferred(snapshot)]
    own = [snapshot for snapshot in snapshots if catalog.TAG in (snapshot.get("tags") or ())]
    inventory.record(dirs, context.settings, repository, own, time.time())
    precopies = [snapshot for snapshot in snapshots if catalog.PRECOPY_TAG in (snapshot.get("tags") or ())]
    return save.Target(repository, sorted([*own, *precopies], key=catalog.time_of))


def _record_repository_facts(
    dirs: BackupDirs, settings: BackupSettings, repository: restic.Repository, added: int
) -> None:
    """Record the repository's snapshots and its size. A failure keeps the old values."""
    with contextlib.suppress(ResticError):
        # Without a lock, so that the backup does not wait for the master's prune.
        inventory.record(
            dirs, settings, repository, restic.snapshots(repository, [catalog.TAG], lock=False), time.time()
        )
        _record_size(dirs, repository, added)


def _record_size(dirs: BackupDirs, repository: restic.Repository, added: int) -> None:
    """Add a run's bytes to the repository's size. To measure that, restic reads each directory of each snapshot."""
    known = state.read_target(dirs.state_file, repository.target)
    measured = known.get("measured", 0)
    stored = known.get("stored", 0) + added
    if not 0 <= time.time() - measured < MEASURE_INTERVAL:
        events = restic.run(repository, ["stats", "--mode", "raw-data", "--no-lock"], timeout=_QUERY_TIMEOUT)
        stored = sum(event.get("total_size", 0) for event in events)
        measured = int(time.time())
    state.update(dirs.state_file, stored=stored)
    state.update_target(dirs.state_file, repository.target, stored=stored, measured=measured)


def _error_entry(item: BackupGroup, error: Exception) -> dict[str, Any]:
    cause, hint = cause_and_hint(error)
    entry = {**_failed_entry(item.name, item.mode, cause, hint), "warnings": [*item.warnings]}
    if isinstance(error, ResticError):  # keep an incomplete snapshot, but report the group as failed
        summary = next((event for event in error.events if event.get("snapshot_id")), {})
        entry["snapshot"] = summary.get("snapshot_id", "")
    return entry


def _failed_entry(name: str, mode: str, cause: str, hint: str = "") -> dict[str, Any]:
    entry: dict[str, Any] = {"name": name, "mode": mode, "snapshot": "", "bytes_added": 0, "bytes_total": 0, "files": 0}
    return {**entry, "paused_seconds": 0.0, "ok": False, "message": cause, "hint": hint}


def cause_and_hint(error: Exception) -> tuple[str, str]:
    """Return the texts with which a report describes a Failure or an OSError."""
    if isinstance(error, Failure):
        return line(error.message, subject=error.subject), error.hint
    return (
        f"{getattr(error, 'filename', None) or 'this node'}: {getattr(error, 'strerror', None) or error}",
        "see `df -h`",
    )


def _wait_for_clock(synchronised: Callable[[], bool | None], timeout: float) -> None:
    failure = ResticError("clock", "this node's clock is not synchronized", "see `timedatectl timesync-status`")
    polling.until(
        lambda: synchronised() is not False, timeout, "time synchronization", failure=lambda late: failure, extend=False
    )


def _connect_docker(settings: BackupSettings) -> tuple[DockerClient | None, str]:
    """Return (client, "") or (None, error). The error is "" on a node that is not expected to run Docker."""
    path = settings.docker_url.partition("://")[2]
    if not os.path.exists(path):
        expected = {"manager", "worker"} & set(settings.roles)
        return None, f"Docker is not available at {settings.docker_url}" if expected else ""
    try:
        return engine.connect(settings.docker_url, timeout=_DUMP_IDLE_TIMEOUT), ""
    except engine.EngineError as error:
        return None, error.message


def _ping(settings: BackupSettings, suffix: str) -> None:
    """Notify the monitoring URL in `backup.ping`. Errors are ignored."""
    if not settings.ping.startswith(("http://", "https://")):
        return
    with contextlib.suppress(OSError, urllib.error.URLError, ValueError):
        parts = urllib.parse.urlsplit(settings.ping)  # append the suffix to the path, not to a query string
        address = parts._replace(path=parts.path.rstrip("/") + suffix).geturl()
        urllib.request.urlopen(address, timeout=10).close()
