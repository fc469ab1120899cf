"""Restores a node's backup on its replacement board: first the directories, then volumes and bind mounts.

Data that is specific to a board (/etc, with host keys, network settings and the minion key) or replicated by the rest
of the cluster (swarm, Consul) is listed in the report but not restored. Neither is a directory that the site
file does not back up: the snapshots may come from a compromised card (see `destinations`).
"""

from __future__ import annotations

import contextlib
import math
import os
import time
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from omega.apps.model import naming
from omega.backup import history, state
from omega.backup.facts import is_bind, probe_path, volume_path
from omega.backup.restore import fetch, ssh_keys
from omega.backup.restore import file as restore_file
from omega.backup.restore import volume as restore_volume
from omega.backup.restore.common import RestoreOptions, RestoreReport
from omega.backup.restore.destinations import Destinations, resolve_parent
from omega.backup.settings import BackupDirs, BackupSettings
from omega.board.docker.engine import api_errors
from omega.repository import catalog, restic
from omega.repository.errors import ResticError, RestoreError
from omega.repository.restic import Repository
from omega.system import consul_agent
from omega.system.errors import Failure
from omega.system.service_data import within

if TYPE_CHECKING:
    from docker import DockerClient

BOARD_PATHS = ("/etc", "/boot", "/var/lib/rpiomega", "/run", "/root")
# Installed by the bootstrap: the formula with the site file, and Salt, which may be built for this system's Python.
BOOTSTRAP_PATHS = ("/srv/rpiomega", "/opt/rpiomega", "/opt/saltstack")
AUTHORIZED_KEYS = f"{ssh_keys.FOLDER}/{ssh_keys.KEYS}"


def select_run(
    snapshots: list[dict[str, Any]], at: float | None, first: float | None
) -> tuple[str, dict[str, dict[str, Any]]]:
    """Return (run ID, {group: snapshot}) of the backup run to restore a node from.

    A run that includes the group `files` is preferred over a run that does not.

    :param snapshots: all snapshots of the node
    :param at: select the latest run up to this Unix time. If None, select the latest run before `first`, or else the
        latest run.
    :param first: Unix time of the first backup made by this installation; None if there was none
    :raises RestoreError: not_found
    """
    runs: dict[str, dict[str, dict[str, Any]]] = {}
    for snapshot in sorted(snapshots, key=catalog.time_of):
        name = catalog.tag(snapshot, "run")
        group = catalog.group_of(snapshot)
        if name and group:
            runs.setdefault(name, {})[group] = snapshot
    if not runs:
        raise RestoreError("not_found", "the repository contains no backup", "see `rpiomega backup list`", "node")
    if at is not None:
        candidates = {name: groups for name, groups in runs.items() if _run_start(groups) <= at}
        if not candidates:
            oldest = catalog.format_time(min(map(_run_start, runs.values())))
            raise RestoreError("not_found", f"the oldest backup is from {oldest}", "use a later --at", "node")
        # From a run that was in progress at that time, use only the snapshots taken until then.
        candidates = {
            name: {group: snapshot for group, snapshot in groups.items() if catalog.time_of(snapshot) <= at}
            for name, groups in candidates.items()
        }
    else:
        before = {name: groups for name, groups in runs.items() if first and _run_end(groups) < first}
        candidates = before or runs
    preferred = [name for name, groups in candidates.items() if "files" in groups] or list(candidates)
    best = max(preferred, key=lambda name: _run_end(candidates[name]))
    return best, candidates[best]


def split_paths(paths: list[str]) -> tuple[list[str], list[str]]:
    """Split backed-up paths into (paths to restore, board-specific paths)."""
    # A parent of a board path, such as /var, also contains system state and lacks Docker's data.
    board_paths = [
        path
        for path in paths
        if path in BOOTSTRAP_PATHS
        or any(f"{path}/".startswith(f"{board}/") or board.startswith(f"{path}/") for board in BOARD_PATHS)
    ]
    return [path for path in paths if path not in board_paths], board_paths


def named_paths(settings: BackupSettings) -> tuple[str, ...]:
    """Return the restorable directories and the bind mounts that the site file names; see `Destinations`."""
    paths = [os.path.normpath(path) for path in (*split_paths(list(settings.paths))[0], *settings.volumes)]
    return tuple(filter(is_bind, paths))


class NodeRestore:
    """One restore of this node.

    :param client: None if Docker is not available
    :param problem: why Docker is not available
    :param only: restore only these items, as named in the report of an earlier restore; empty for all
    :param skip: the folders and volumes of the apps that other nodes have now
    :param allowed: the paths that the owner has allowed apps and stacks to write, according to the master
    """

    def __init__(
        self,
        repository: Repository,
        client: DockerClient | None,
        settings: BackupSettings,
        options: RestoreOptions,
        dirs: BackupDirs,
        problem: str = "",
        only: Iterable[str] = (),
        skip: Iterable[str] = (),
        allowed: Iterable[str] = (),
    ):
        self.repository = repository
        self.client = client
        self.node = settings.node
        self.options = options
        self.settings = settings
        self.dirs = dirs
        self.problem = problem
        self.only = set(only)
        self.skip = tuple(skip)
        self._destinations = Destinations((*named_paths(settings), *allowed))
        self.report: dict[str, Any] = {}
        self._matched: set[str] = set()  # the names in `only` that the run contains
        self._read_error: Failure | None = None  # from a part of the run that may contain the unmatched names

    def run(self) -> dict[str, Any]:
        """Restore the node and return the report. Its `left` lists the items that were not restored.

        :raises RestoreError: there is no backup run
        :raises ResticError: the repository cannot be read
        """
        start = time.monotonic()
        if self.client:
            with api_errors("cannot read Docker's data root"):
                self._destinations = Destinations(self._destinations.named, self.client.info()["DockerRootDir"])
        snapshots = history.snapshots(self.repository)
        first = state.read(self.dirs.state_file).get("first")
        try:
            name, groups = select_run(snapshots, catalog.parse_time(self.options.at), first)
        except RestoreError as error:
            if error.kind == "not_found" and not self.options.dry_run and not self.only:
                state.record_restore(self.dirs.state_file, "", 0.0, [])  # lets a cluster restore continue
            raise
        any_snapshot = groups.get("files") or next(iter(groups.values()))
        self.repository = history.source(any_snapshot)
        self.report = {
            "what": f"node {self.node}",
            "run": name,
            "snapshot": any_snapshot["id"],
            "time": _run_end(groups),
        }
        self.report.update(target="", dry_run=self.options.dry_run, files=0, bytes=0, actions=[], kept=[], left=[])
        self.report.update(in_use=[], stopped=[])
        if "files" in groups:
            self._restore_files(groups["files"])
        # Restore dumps last: the container that loads a dump may need the other volumes of its service.
        for group in sorted(
            groups, key=lambda group: (catalog.mode_of(groups[group]) == "dump", _nesting_key(group, groups))
        ):
            if group.startswith("volume:"):
                self._restore_volumes(group, groups[group])
        if not self.only:
            self._list_unrestored(groups, snapshots)
        self._check_unmatched()
        if not self.options.dry_run:
            failed = [item["name"] for item in self.report["left"] if item["failed"]]
            state.record_restore(self.dirs.state_file, name, self.report["time"], failed)
        self.report["seconds"] = round(time.monotonic() - start, 1)
        return self.report

    def _check_unmatched(self) -> None:
        """Do not let a requested item pass as restored if the backup was unreadable."""
        if self._read_error:
            for name in sorted(self.only - self._matched):
                self._not_restored(name, self._read_error.message, f"rpiomega backup list {self.node}", failed=True)

    def _is_selected(self, *names: str) -> bool:
        """Return whether an item is to be restored, given its alternative names."""
        self._matched |= self.only.intersection(names)
        return not self.only or bool(self.only.intersection(names))

    def _has_moved(self, volume: str) -> bool:
        return any(within(volume, root) for root in self.skip)

    # -- files and directories ------------------------------------------------------------------------------

    def _restore_files(self, snapshot: dict[str, Any]) -> None:
        remaining, board_paths = split_paths(catalog.data_paths(snapshot))
        for path in map(os.path.normpath, self.settings.paths):
            if path in remaining:
                remaining.remove(path)
                board_paths += self._restore_directory(snapshot, path)
            # For a symlink, which may just have been restored, the snapshot also contains the link's target.
            if (real := os.path.realpath(path)) in remaining:
                remaining.remove(real)
                if path in self.only:
                    self.only.add(real)
                board_paths += self._restore_directory(snapshot, real)
        if self.only:
            return
        for path in board_paths:
            self._skip_path(path, "specific to the old board; copy what you need")
        for path in remaining:
            self._skip_path(path, "not in `backup.paths`")

    def _restore_directory(self, snapshot: dict[str, Any], path: str) -> list[str]:
        """Restore each entry of a backed-up directory, so that new siblings stay. Return those of the bootstrap."""
        if self.only and not any(within(name, path) for name in self.only):
            return []
        skipped = []
        with self._recording_failure(path, f"rpiomega restore file {self.node}:{path}"):
            for entry in fetch.entries(self.repository, snapshot, path):
                if entry in BOOTSTRAP_PATHS:
                    skipped.append(entry)
                    continue
                for target in self._selected_paths(path, entry):
                    with self._recording_failure(target, f"rpiomega restore file {self.node}:{target}", path):
                        self._restore_tree(snapshot, target)
        return skipped

    def _skip_path(self, path: str, why: str) -> None:
        self._not_restored(path, why, f"rpiomega restore file {self.node}:{path} --to /root/saved")

    def _selected_paths(self, path: str, entry: str) -> list[str]:
        """Return the entry if it is to be restored entirely, otherwise the paths in `only` below it."""
        if self._is_selected(path, entry):
            return [entry]
        below = sorted(name for name in self.only if name.startswith(f"{entry}/"))
        self._matched.update(below)
        return below

    def _restore_tree(self, snapshot: dict[str, Any], path: str) -> None:
        """Restore a path. If it contains a mount point or Docker's data root, restore its entries individually."""
        try:
            if f"{self._destinations.docker_root}/".startswith(f"{path}/"):
                raise RestoreError("mounted", "contains Docker's data root", "", path)
            self._restore_path(snapshot, path)
        except RestoreError as error:
            if error.kind != "mounted" or (below := fetch.entries(self.repository, snapshot, path)) == [path]:
                raise
            for inner in below:
                parents = [name for name in self.only if within(inner, name)]
                with self._recording_failure(inner, f"rpiomega restore file {self.node}:{inner}", *parents):
                    self._restore_tree(snapshot, inner)

    def _restore_path(self, snapshot: dict[str, Any], path: str) -> None:
        if os.path.lexists(path) and matches_snapshot(
            self.repository, snapshot, path, path, (AUTHORIZED_KEYS, os.path.dirname(AUTHORIZED_KEYS))
        ):
            self.report["actions"].append(f"skip {path}: matches the backup")
            return
        if self._destinations.is_reserved(resolve_parent(path)):
            self._skip_path(path, "grants a login, or belongs to the node itself; review it before you use it")
            return
        self._destinations.require(resolve_parent(path), path)
        options = RestoreOptions(catalog.time_of(snapshot), self.options.dry_run)
        self._merge_report(
            restore_file.restore_file(self.repository, path, options, None, self.dirs, self.client, self._destinations)
        )

    # -- volumes --------------------------------------------------------------------------------------------

    def _restore_volumes(self, group: str, snapshot: dict[str, Any]) -> None:
        if self.only and not any(name.startswith("volume") for name in self.only):
            return
        with self._recording_failure(group, f"rpiomega backup list {self.node}"):
            manifest = fetch.read_manifest(self.repository, snapshot)
            names = [volume["name"] for volume in manifest.get("volumes") or ()] or [group.partition(":")[2]]
            if manifest.get("dump"):
                names = names[:1]  # the dump covers all volumes of the group
            for name in names:
                if not self._is_selected(group, f"volume {name}"):
                    continue
                if self._has_moved(name):
                    self.report["actions"].append(f"skip volume {name}: its app is on another node now")
                    continue
                if name == consul_agent.VOLUME:  # the agent replicates current data from the other servers
                    self._not_restored(
                        f"volume {name}",
                        "Consul replicates its data from the other servers",
                        "`rpiomega help restore restore-a-consul-snapshot`",
                    )
                    continue
                hint = f"rpiomega restore volume {name} --node {self.node}"
                with self._recording_failure(f"volume {name}", hint, group):
                    self._restore_volume(snapshot, name)

    def _restore_volume(self, snapshot: dict[str, Any], name: str) -> None:
        if self.client is None:
            raise RestoreError("not_restored", f"Docker is not available ({self.problem})", "", f"volume {name}")
        existing = restore_volume.inspect(self.client, name)
        failed = [item["name"].removeprefix("volume ") for item in self.report["left"] if item["failed"]]
        if outer := next((item for item in failed if within(name, item) and not os.path.exists(item)), ""):
            # Restoring it would create the parent directory, and a service would start on that empty directory.
            raise RestoreError("not_restored", f"its parent {outer} was not restored", "", f"volume {name}")
        source = name if is_bind(name) and catalog.covers(snapshot, name) else catalog.volume_path(snapshot, name)
        # An empty directory may have the wrong owner, which `matches_snapshot` does not compare.
        if (
            existing
            and source
            and not (is_bind(name) and probe_path(name).empty)
            and matches_snapshot(self.repository, snapshot, source, volume_path(existing))
        ):
            self.report["actions"].append(f"skip volume {name}: matches the backup")
            return
        options = replace(self.options, at=catalog.time_of(snapshot), named=self._destinations.named)
        result = restore_volume.restore_volume(self.repository, self.client, name, options, self.dirs)
        if result.in_use and self.options.dry_run and not self.options.force:
            raise RestoreError("in_use", f"used by {', '.join(result.in_use)}", "", f"volume {name}")
        self._merge_report(result)

    # -- the report -----------------------------------------------------------------------------------------

    def _list_unrestored(self, groups: dict[str, dict[str, Any]], snapshots: list[dict[str, Any]]) -> None:
        not_restored = {
            "swarm": ("replicated by the other managers", "`rpiomega help troubleshooting quorum-lost`"),
            "consul": (
                "replicated by the other Consul servers",
                "`rpiomega help restore restore-a-consul-snapshot`",
            ),
            "salt": ("restored with the master", "rpiomega replace NODE --from FILE"),
        }
        for group, (cause, hint) in not_restored.items():
            if group in groups:
                self._not_restored(group, cause, hint)
        last = max(map(catalog.time_of, groups.values()))
        # After this run, and before the node's next one, there may be the first backups of new apps.
        later_runs = [item for item in snapshots if catalog.group_of(item) == "files" and catalog.time_of(item) > last]
        end = min(map(catalog.time_of, later_runs), default=math.inf)
        for group, snapshot in catalog.latest_by_group(
            snapshot for snapshot in snapshots if catalog.time_of(snapshot) < end
        ).items():
            if group not in groups and group.startswith("volume:"):
                name = group.partition(":")[2]
                if any(catalog.has_volume(other, name) for other in groups.values()):
                    continue  # saved as part of another group
                if self._has_moved(name):
                    continue
                cause = f"not in this backup run; last backed up at {catalog.format_time(catalog.time_of(snapshot))}"
                self._not_restored(f"volume {name}", cause, self._older_volume_hint(name))

    def _older_volume_hint(self, name: str) -> str:
        app = os.path.basename(name)
        if name == naming.folder_of(app):  # usually the app has left this node, and has newer data elsewhere
            return f"only if `rpiomega status` reports the data of {app} as missing: rpiomega restore app {app}"
        return f"rpiomega restore volume {name} --node {self.node}"

    def _merge_report(self, result: RestoreReport) -> None:
        self.report["files"] += result.files
        self.report["stopped"] += result.stopped
        self.report["bytes"] += result.bytes
        self.report["actions"] += [
            f"{result.what}: {line}" if "volume" in result.what else line for line in result.actions
        ]
        if result.kept and os.path.lexists(result.kept):
            self.report["kept"].append(result.kept)

    def _not_restored(self, name: str, why: str, hint: str, failed: bool = False) -> None:
        self.report["left"].append({"name": name, "why": why, "hint": hint, "failed": failed})

    @contextlib.contextmanager
    def _recording_failure(self, name: str, hint: str, *aliases: str) -> Iterator[None]:
        """Record a failure in the block as not restored, and continue. `aliases`: other names that `only` may use."""
        try:
            yield
        except Failure as error:
            if error.kind in ("unreachable", "denied", "wrong_password", "busy"):
                raise  # every other item would fail for the same reason
            if not self._is_selected(name, *aliases):  # restored by an earlier attempt, so it must not count as failed
                self._read_error = error
                return
            if error.kind in ("forbidden", "app_data"):  # the usual hint would permit a forged path, or be refused too
                hint = error.hint
            force = " --force" if error.kind == "in_use" else ""
            self._not_restored(name, error.message, hint + force, failed=True)


def matches_snapshot(
    repository: Repository, snapshot: dict[str, Any], source: str, target: str, ignore: tuple[str, ...] = ()
) -> bool:
    """Return whether `target` has exactly the file names and content of `source` in a snapshot.

    Uses a restic dry run, which reports every directory as restored. `--overwrite if-changed` is not used, because it
    assumes that an equal mtime means equal content.

    :param ignore: entries below `target` that may differ
    """
    if os.path.islink(target):
        return False
    excluded = [os.path.join(target, other) for other in catalog.excluded_below(snapshot, source)]
    top = target
    flags = ["--overwrite", "always", "--dry-run", "--verbose=2", "--target"]
    command = ["restore", f"{snapshot['id']}:{source}", *flags, target, "--delete"]
    if not os.path.isdir(target):
        top = os.path.dirname(target)
        command = [*fetch.restore_arguments(snapshot, source), *flags, top]
    try:
        events = restic.run(repository, command)
    except ResticError as error:
        if fetch.is_not_a_directory(error):
            return False
        raise
    for event in events:
        item = str(event.get("item", ""))
        action = event.get("action")
        path = item if item.startswith(f"{top}/") else os.path.join(top, item.lstrip("/"))
        if event.get("message_type") != "verbose_status" or action == "unchanged" or path[len(top) + 1 :] in ignore:
            continue
        if any(within(path, other) for other in excluded):
            continue
        if action != "restored" or not os.path.isdir(path) or os.path.islink(path):
            return False
    return True


def _nesting_key(group: str, groups: dict[str, dict[str, Any]]) -> tuple[int, str]:
    """Return a sort key that orders a group after the groups that exclude its paths."""
    paths = groups[group].get("paths") or ()
    outer = (
        snapshot
        for snapshot in groups.values()
        if any(within(path, root) for path in paths for root in catalog.excluded_paths(snapshot))
    )
    return sum(catalog.group_of(snapshot) != "files" for snapshot in outer), group


def _run_start(groups: dict[str, dict[str, Any]]) -> float:
    return min(map(catalog.time_of, groups.values()))


def _run_end(groups: dict[str, dict[str, Any]]) -> float:
    return max(map(catalog.time_of, groups.values()))
