"""
Backs up a new app or stack soon after its deployment, so that its data does not wait for the night.

That happens while the owner is at work. A first backup therefore saves and pauses nothing else, and gives way to every
command that needs the app or the run lock. Its request then stays, and systemd starts it again.

It is no backup of the node: its result is in `first_backups` of state.json, until the next complete run replaces it.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict
from typing import Any

from omega.apps.model import naming
from omega.apps.run.runtime import App
from omega.backup import history, lock, plan_volumes, releases, run, save, state
from omega.backup.groups import BackupGroup, BackupPlan
from omega.backup.lock import Postponed
from omega.backup.progress import Progress
from omega.backup.settings import BackupDirs, BackupSettings
from omega.repository import backup_requests, catalog, restic
from omega.repository.backup_requests import BackupRequest
from omega.repository.errors import ResticError
from omega.system import clock, dockerd
from omega.system.errors import Failure, steps
from omega.system.service_data import within

CHECK_INTERVAL = 0.5  # seconds between two checks whether to give way


def run_in_background(dirs: BackupDirs, settings: BackupSettings, repository: restic.Repository) -> dict[str, Any]:
    """Call `run_requested`, unless a backup, restore or drill is running; give way if one starts."""
    with lock.background_lock(dirs) as is_held:
        if not is_held:
            return {}
        return run_requested(dirs, settings, repository, lambda: lock.is_wanted(dirs))


def run_requested(
    dirs: BackupDirs, settings: BackupSettings, repository: restic.Repository, must_stop: Callable[[], bool]
) -> dict[str, Any]:
    """
    Take each requested first backup. The caller holds the run lock, and is the main thread.

    A failed one is not repeated, since each attempt pauses the app, unless it found all targets ``unavailable``.

    :param must_stop: returns whether to postpone the remaining backups
    :return: {app or stack: its report}, without the postponed ones; see `omega.repository.backup_state.JobResult`
    """
    backup_requests.remove_damaged(dirs.requests)
    reports = {}
    for request in backup_requests.read_all(dirs.requests):
        with contextlib.suppress(Postponed):
            report = _FirstBackup(dirs, settings, request, must_stop).run(repository)
            state.record_first_backup(dirs.state_file, request.name, report)
            if not report.get("unavailable"):
                backup_requests.remove(dirs.requests, request)
            reports[request.name] = report
    return reports


def reason_to_wait(request: BackupRequest, groups: Sequence[BackupGroup], snapshots: Sequence[dict[str, Any]]) -> str:
    """Return why only the nightly backup should save these groups, or "". `snapshots`: those of this node."""
    for group in groups:
        for container in group.containers:
            labels = container.labels
            owner = labels.get(naming.APP_LABEL) or labels.get(dockerd.STACK_NAME) or container.name
            if owner != request.name:
                return f"it shares data with {owner}, which is not disturbed by day"
    # The owner may have deployed it in order to restore it. Its empty data would then be the newest backup, and
    # retention, which keeps one snapshot of each day, would prefer that to the last good one.
    earlier = [snapshot for snapshot in snapshots if catalog.time_of(snapshot) < request.time]
    has_backups = any(catalog.has_volume(snapshot, name) for snapshot in earlier for name in request.new)
    if has_backups or request.was_elsewhere:
        return "you may want to restore an earlier backup first"
    return ""


def in_order(groups: Sequence[BackupGroup], app: str) -> list[BackupGroup]:
    """
    Return an app's groups in the order of their backup.

    A run counts as a backup of an app only if it has the app's folder, so that follows all other data that a restore
    replaces. Libraries come last, and so have each file that a database names.
    """
    folder = naming.folder_of(app)
    return sorted(groups, key=lambda group: (group.is_library, any(item.name == folder for item in group.volumes)))


def _select(plan: BackupPlan, request: BackupRequest) -> BackupPlan:
    """Return the part of a node's plan for a request. A disk below one of its bind mounts has a group of its own."""
    names = [volume.name for group in plan.groups for volume in group.volumes]
    below = [name for name in names if any(within(name, path) for path in request.volumes)]
    return plan_volumes.select(plan, [*request.volumes, *below])


class _FirstBackup:
    """One attempt at one request."""

    def __init__(
        self, dirs: BackupDirs, settings: BackupSettings, request: BackupRequest, must_stop: Callable[[], bool]
    ) -> None:
        self._dirs = dirs
        self._settings = settings
        self._request = request
        self._must_stop = must_stop
        self._is_giving_way = False
        self._report = run.new_report(run.new_id())
        self._errors: list[tuple[str, str]] = []  # (cause, hint)

    def run(self, repository: restic.Repository) -> dict[str, Any]:
        """Return the report. It has the `groups` only if a target has received them all. Raise Postponed."""
        self._give_way_if_needed()
        with self._recording_errors(), self._interruptible():
            self._save(repository)
        message = "; ".join(dict.fromkeys(cause for cause, _ in self._errors))
        hint = steps((hint for _, hint in self._errors), "rpiomega backup status")
        return {**self._report, "ended": int(time.time()), "ok": not message, "message": message, "hint": hint}

    def _save(self, repository: restic.Repository) -> None:
        node_plan, client = run.current_plan(self._dirs, self._settings)
        with contextlib.closing(client) if client else contextlib.nullcontext():
            if client is None:
                raise Failure("Docker does not respond", "see `journalctl -u docker`")
            plan = _select(node_plan, self._request)
            self._report["skipped"] = [asdict(item) for item in plan.skipped]
            self._errors += [(f"{item.name}: {item.message}", item.hint) for item in plan.failed]
            if plan.failed or not plan.groups:  # without groups, the app was removed or its data is excluded
                return
            if reason := reason_to_wait(self._request, plan.groups, self._list_snapshots(repository)):
                self._report["deferred"] = reason
                return
            progress = Progress(self._dirs.progress, self._give_way_if_needed)
            context = save.RunContext(self._report["id"], self._settings, self._dirs, progress, client)
            targets = []
            for own in restic.targets(repository):
                with self._recording_errors():
                    targets.append(run.prepare(context, own, clock.synchronised, run.CLOCK_TIMEOUT))
            self._save_groups(context, plan, targets)

    def _list_snapshots(self, repository: restic.Repository) -> list[dict[str, Any]]:
        try:
            return history.snapshots(repository)
        except ResticError as error:
            self._report["unavailable"] = error.transient  # as after a power cut, when the disk's node is still booting
            raise

    def _save_groups(self, context: save.RunContext, plan: BackupPlan, targets: list[save.Target]) -> None:
        """Save the groups. A target gets no further one after a failure."""
        groups = in_order(plan.groups, self._request.name)
        entries: dict[str, list[dict[str, Any]]] = {target.repository.target: [] for target in targets}
        with contextlib.closing(releases.ReleaseLocks(groups)) as locks:
            for group in groups:
                remaining = [target for target in targets if target.repository.target in entries]
                if not remaining:
                    return
                with locks.holding(group):
                    outcomes = save.save_group(context, group, remaining)
                for name, outcome in outcomes.items():
                    if isinstance(outcome, dict) and outcome["ok"]:
                        state.record_snapshot(self._dirs.state_file, name, group.name, outcome["snapshot"])
                        entries[name].append(outcome)
                        continue
                    error = Failure(outcome["message"], subject=group.name) if isinstance(outcome, dict) else outcome
                    self._errors.append(run.cause_and_hint(error))
                    del entries[name]
        self._report["groups"] = next(iter(entries.values()), [])

    @contextlib.contextmanager
    def _recording_errors(self) -> Iterator[None]:
        try:
            yield
        except (Failure, OSError) as error:
            self._errors.append(run.cause_and_hint(error))

    def _give_way_if_needed(self) -> None:
        if not self._is_giving_way and (self._must_stop() or App(self._request.name).is_locked()):
            self._is_giving_way = True  # only once, so that nothing interrupts the clean-up
            raise Postponed

    @contextlib.contextmanager
    def _interruptible(self) -> Iterator[None]:
        """Give way at any point of the block, be it a scan of many files, a dump, or a wait for the network."""

        def on_timer(*_: object) -> None:
            # An interrupted request to Docker could leave a container paused.
            if not os.path.exists(self._dirs.pause_journal):
                self._give_way_if_needed()

        previous = signal.signal(signal.SIGALRM, on_timer)
        signal.setitimer(signal.ITIMER_REAL, CHECK_INTERVAL, CHECK_INTERVAL)
        try:
            yield
        finally:
            self._is_giving_way = True
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, previous)
