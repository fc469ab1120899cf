"""Restore drill: restores the latest snapshot of each group into a scratch directory and validates it.

Each drill writes a detailed report to the ``drills`` directory and a summary to state.json.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import json
import os
import re
import shutil
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.backup import catalog, check, compare, fetch, restic, state, stored
from omega.backup.errors import ResticError, RestoreError
from omega.backup.manifest import NAME as MANIFEST
from omega.backup.progress import Progress
from omega.backup.restic import Repository
from omega.backup.restore import run_lock
from omega.backup.settings import BackupDirs
from omega.core import files, recovery_kit
from omega.core.errors import Failure, line

if TYPE_CHECKING:
    from docker import DockerClient

LOCK_TIMEOUT = 4 * 3600.0  # seconds to wait for a running backup; the next drill is a week away
CHECK_PARTS = 8  # `restic check` reads one part per week, so it covers the repository in this many weeks
MAX_SPACE_FRACTION = 0.5  # of the free disk space
SCRATCH_PREFIX = "drill-"
MAX_REPORTS = 60
_WEEK = 7 * 86400


@dataclass
class Drill:
    """One restore drill.

    Each entry of `checks` has the keys name, ok, cause, hint, seconds and notes. An empty hint means the default
    advice: run a new backup, then repeat the drill.
    """

    repository: Repository
    dirs: BackupDirs
    client: DockerClient | None = None
    parts: int = CHECK_PARTS
    secrets: str = recovery_kit.FOLDER
    download: int = 0  # bandwidth limit in KiB/s; 0 is unlimited
    lock_timeout: float = LOCK_TIMEOUT
    now: float = field(default_factory=time.time)
    checks: list[dict[str, Any]] = field(default_factory=list)

    def run(self) -> dict[str, Any]:
        """Run all checks and record the results. Return the summary that is stored as `drill` in state.json.

        :raises RestoreError: busy: a backup, restore or drill is already running
        """
        with run_lock(self.dirs, self.lock_timeout):
            self._clean_up()
            self.repository = stored.with_key_hint(self.repository, self.dirs)
            started = time.time()
            snapshots: list[dict[str, Any]] = []
            self._check("snapshots", lambda notes: snapshots.extend(self._list_snapshots(notes)))
            for group, snapshot in catalog.latest_by_group(snapshots).items():
                self._check(group, functools.partial(self._check_group, group, snapshot))
            self._check("repository", self._check_repository)
            if os.path.exists(os.path.join(self.secrets, "bucket.json")):  # on the master
                self._check("kit", self._check_kit)
            failed = [entry for entry in self.checks if not entry["ok"]]
            cause = "; ".join(f"{entry['name']}: {entry['message']}" for entry in failed)
            ended = int(time.time())
            summary = [
                {key: entry[key] for key in ("name", "ok", "message", "hint", "seconds")} for entry in self.checks
            ]
            report = {"started": int(started), "ended": ended, "ok": not failed, "message": cause, "checks": summary}
            self._write_report({**report, "checks": self.checks, "repository": self.repository.url})
            state.update(self.dirs.state_file, drill=report, **({} if failed else {"proven": ended}))
            return report

    def _check(self, name: str, action: Callable[[dict[str, Any]], Any]) -> None:
        """Run one check and record its result. A failure does not stop the drill."""
        shown = Progress(self.dirs.progress, str(int(self.now)))
        with contextlib.suppress(OSError):
            shown.at("drill", name)
        started, notes, cause, hint = time.monotonic(), dict[str, Any](), "", ""
        try:
            action(notes)
        except Failure as error:
            cause, hint = line(error.message, subject=error.subject if error.subject != name else ""), error.hint
        except OSError as error:
            cause = f"{error.strerror or error} {error.filename or ''}".strip()
        seconds = round(time.monotonic() - started, 1)
        result = {"name": name, "ok": not cause, "message": cause, "hint": hint, "seconds": seconds, "notes": notes}
        self.checks.append(result)

    def _list_snapshots(self, notes: dict[str, Any]) -> list[dict[str, Any]]:
        """Return all snapshots. Record a failed check "last run" if a snapshot of the last backup is missing."""
        restic.unlock(self.repository)
        snapshots = restic.snapshots(self.repository, [catalog.TAG])
        notes["snapshots"] = len(snapshots)
        if not snapshots:
            raise RestoreError("not_found", "the repository has no snapshots")
        known = {snapshot["id"] for snapshot in snapshots}
        missing = [name for name, entry in self._last_backup().items() if entry["snapshot"] not in known]
        if missing:
            cause = f"snapshots of the last backup are missing from the repository: {', '.join(missing)}"
            self.checks.append(
                {"name": "last run", "ok": False, "message": cause, "hint": "", "seconds": 0.0, "notes": {}}
            )
        return snapshots

    def _last_backup(self) -> dict[str, dict[str, Any]]:
        """Return {group: report entry} for the groups that the last backup saved successfully."""
        last = state.read(self.dirs.state_file).get("last") or {}
        return {entry["name"]: entry for entry in last.get("groups") or () if entry.get("snapshot") and entry.get("ok")}

    def _check_group(self, group: str, snapshot: dict[str, Any], notes: dict[str, Any]) -> None:
        """Restore one group into a scratch directory and validate it. Raise on the first problem."""
        notes.update(snapshot=snapshot["id"], time=catalog.time_of(snapshot), mode=catalog.mode_of(snapshot))
        size = _snapshot_size(snapshot)
        base, complete = self._scratch_parent(size)
        notes.update(bytes=size, restored="all" if complete else "sample", folder=base)
        scratch = tempfile.mkdtemp(prefix=SCRATCH_PREFIX, dir=base)
        try:
            self._restore_and_validate(group, snapshot, scratch, complete, notes)
        finally:
            shutil.rmtree(scratch, ignore_errors=True)

    def _restore_and_validate(
        self, group: str, snapshot: dict[str, Any], scratch: str, complete: bool, notes: dict[str, Any]
    ) -> None:
        manifest = fetch.read_manifest(self.repository, snapshot, scratch)
        if manifest is None:
            raise RestoreError("damaged", f"the snapshot has no {MANIFEST}", subject=group)
        self._check_canary(group, snapshot, manifest, notes)
        root = os.path.join(scratch, "files")
        paths = [path for path in snapshot["paths"] if not path.endswith(f"/{MANIFEST}")]
        arguments = [snapshot["id"], *_include_options(manifest, complete), *self._download_options()]
        restic.run(self.repository, ["restore", *arguments, "--sparse", "--target", root])
        result = compare.with_manifest(manifest, root, complete=complete, paths=paths)
        notes.update(files=result.files, compared=result.matching, changed=result.changed)
        if result.problems:
            more = f" (and {len(result.problems) - 1} more)" if len(result.problems) > 1 else ""
            raise RestoreError("damaged", f"{result.problems[0]}{more}", subject=group)
        if not complete:
            notes["check"] = "not run: not enough free space to restore the entire group"
            return
        check.validate_files(group, root, paths)
        for service in check.service_checks(manifest):
            if self.client is None:
                raise RestoreError("not_restored", f"cannot check {service.name}: Docker is not available", "", group)
            try:
                check.run(self.client, service, manifest, root)
            except check.ImageMissingError as error:
                if group in self._last_backup():
                    raise
                notes["check"] = f"not run: {error.message}, and the last backup did not include this group"
                continue
            notes.setdefault("commands", []).append(f"{service.name}: {service.command}")

    def _check_canary(
        self, group: str, snapshot: dict[str, Any], manifest: dict[str, Any], notes: dict[str, Any]
    ) -> None:
        """Check that the manifest's random canary is the value that the last backup recorded on this node."""
        saved = self._last_backup().get(group)
        if not saved or not saved.get("canary"):
            notes["canary"] = "unknown: the last backup did not include this group"
            return
        digest = hashlib.sha256(str(manifest.get("canary", "")).encode()).hexdigest()
        if digest != saved["canary"]:
            cause = f"snapshot {snapshot['id'][:8]} is not from the last backup: canary mismatch"
            raise RestoreError("damaged", cause, subject=group)
        notes["canary"] = "equal"

    def _check_repository(self, notes: dict[str, Any]) -> None:
        """Run `restic check` on the repository structure and on a different subset of the packs each week."""
        part = int(self.now // _WEEK) % self.parts + 1
        notes["part"] = f"{part}/{self.parts}"
        try:
            restic.run(self.repository, ["check", *self._download_options(), f"--read-data-subset={part}/{self.parts}"])
        except ResticError as error:
            damage = _describe_damage(error.events)
            raise RestoreError("damaged", damage or error.message) from None

    def _download_options(self) -> list[str]:
        return ["--limit-download", str(self.download)] if self.download else []

    def _check_kit(self, notes: dict[str, Any]) -> None:
        """Fail if the secrets changed after the recovery kit was last checked. Pass if it was never checked."""
        mark = recovery_kit.mark(self.secrets)
        notes["checked"] = mark["checked"]
        if mark["checked"] and mark["stale"]:
            when = catalog.format_time(mark["checked"])
            cause = f"the recovery kit is stale: a key, the passphrase or the node list changed after {when}"
            raise RestoreError("damaged", cause, "run `rpiomega backup kit`, then `rpiomega backup kit --check`")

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
                        shutil.rmtree(os.path.join(base, name), ignore_errors=True)
        if self.client is not None:
            check.remove_containers(self.client)

    def _write_report(self, content: dict[str, Any]) -> None:
        folder = os.path.join(self.dirs.state, "drills")
        os.makedirs(folder, mode=0o700, exist_ok=True)
        path = os.path.join(folder, f"{catalog.file_timestamp(content['started'])}.json")
        files.write(path, json.dumps(content, indent=1, sort_keys=True) + "\n", 0o600)
        for name in sorted(name for name in os.listdir(folder) if name.endswith(".json"))[:-MAX_REPORTS]:
            os.unlink(os.path.join(folder, name))


def _include_options(manifest: dict[str, Any], complete: bool) -> list[str]:
    """Return the `restic restore` options that select the sampled files, or no options to restore everything."""
    if complete:
        return []
    return [
        part for entry in manifest.get("sample") or () for part in ("--include", restic.escape_pattern(entry["path"]))
    ]


def _snapshot_size(snapshot: dict[str, Any]) -> int:
    """Return the total size in bytes of a snapshot's files, from restic's summary."""
    return int((snapshot.get("summary") or {}).get("total_bytes_processed") or 0)


def _describe_damage(events: list[dict[str, Any]]) -> str:
    """Return a line that names the damaged or missing pack, or "" if `restic check` reported none."""
    output = " ".join(str(event.get("message", "")) for event in events)
    missing = sorted(set(re.findall(r"pack ([0-9a-f]{64}): (?:does not exist|not found)", output)))
    if missing:
        return f"pack {missing[0][:8]} is missing" + (f" (and {len(missing) - 1} more)" if missing[1:] else "")
    broken = sorted(
        {pack for event in events for pack in event.get("broken_packs") or ()}
        | set(re.findall(r"pack ([0-9a-f]{64}):? contains \d+ errors", output))
    )
    if broken:
        return f"pack {broken[0][:8]} is damaged" + (f" (and {len(broken) - 1} more)" if broken[1:] else "")
    return ""
