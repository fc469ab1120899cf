"""Backs up one group: scans its files, quiesces the writers and takes the snapshot. `run` reports any errors."""

from __future__ import annotations

import contextlib
import errno
import os
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from omega.apps import naming
from omega.apps.node import lease, replicas
from omega.backup import container_config, dump, quiesce, raft
from omega.backup.facts import Volume, paths_below, unsupported_reason, volume_path
from omega.backup.groups import BackupGroup
from omega.backup.progress import Progress
from omega.backup.settings import BackupDirs, BackupSettings
from omega.core import files, layout, mounts, process
from omega.core.service_data import within
from omega.repository import catalog, confinement, manifest, restic
from omega.repository.backup_targets import BUCKET
from omega.repository.catalog import PRECOPY_TAG
from omega.repository.errors import ResticError

if TYPE_CHECKING:
    from docker import DockerClient

# If more bytes than this have changed, they are uploaded before the pause (a pre-copy) to keep the pause short.
PRECOPY_THRESHOLD = 8 * 1024 * 1024
PAUSE_TIMEOUT = 600  # maximum seconds that containers stay paused
LOCK_ATTEMPTS = 3
SNAPSHOT_TIMEOUT = 600  # seconds for btrfs


@dataclass
class RunContext:
    """The state shared by all groups of one backup run."""

    run: str
    settings: BackupSettings
    dirs: BackupDirs
    repository: restic.Repository
    progress: Progress
    client: DockerClient | None = None  # None without Docker
    consul_snapshot: Callable[[str], Any] | None = None  # writes a Consul snapshot into a directory
    snapshots: tuple[dict[str, Any], ...] = ()  # existing snapshots, oldest first


def save_group(context: RunContext, item: BackupGroup) -> dict[str, Any]:
    """Back up one group and return its report entry. The caller holds its `releases.ReleaseLocks`.

    :raises ResticError, omega.docker.engine.EngineError, OSError: the group was not saved
    """
    if item.name == "consul":
        with _consul_snapshot(context) as folder:
            return _save_files(context, item, (folder,))
    if item.mode == "dump":
        return _save_dump(context, item)
    if app := replicated_app(item):
        with _snapshot_of(app, os.path.realpath(naming.folder_of(app))):  # without a client, no container is paused
            return _save_files(replace(context, client=None), item, item.paths)
    with _sources_stay(item):
        return _save_files(context, item, item.paths)


@contextlib.contextmanager
def _sources_stay(item: BackupGroup) -> Iterator[None]:
    """Raise ResticError (missing_path) if a path of the group, or a disk below it, disappears during the block.

    To restic, the files of a disk that was unplugged look like temporary files that have vanished.
    """
    before = _sources(item)
    yield
    if lost := sorted(path for path, _ in before - _sources(item)):
        cause = f"deleted or unmounted during the backup: {', '.join(lost)}"
        raise ResticError("missing_path", cause, "check its disk with `findmnt` and `dmesg`")


def _sources(item: BackupGroup) -> set[tuple[str, str]]:
    """Return (path, its mount point) for the existing paths of a group, and for the disks below them."""
    excluded = manifest.exclude_matcher(item.exclude)
    disks = [point for point, kind in mounts.known().items() if not unsupported_reason(kind)]
    sources = set()
    for path in filter(os.path.exists, item.paths):
        sources.add((path, mounts.mount_point(path, disks)))
        sources.update((point, point) for point in paths_below(path, disks) if not excluded(point))
    return sources


def replicated_app(item: BackupGroup) -> str:
    """Return the replicated app from whose snapshot a group is read; "" if there is none."""
    for app in replicas.primaries():
        folder = os.path.realpath(naming.folder_of(app))
        if item.paths and all(within(path, folder) for path in item.paths):
            return app
    return ""


def primary_tags(volumes: Iterable[Volume]) -> list[str]:
    """Return the tags that mark the folders of replicated apps as current.

    After a failover, the former primary may back up its outdated copy before it learns of that.
    """
    names = [volume.name for volume in volumes]
    return [f"primary={app}" for app in replicas.primaries() if naming.folder_of(app) in names and lease.is_held(app)]


def paused_containers(item: BackupGroup) -> list[str]:
    """Return the names of the containers that `save_group` would pause now."""
    if item.mode != "pause" or replicated_app(item):
        return []
    return sorted(container.name for container in item.containers if container.status in quiesce.ACTIVE)


@contextlib.contextmanager
def _snapshot_of(app: str, folder: str) -> Iterator[None]:
    """Show this thread and its children a snapshot in place of a replicated app's folder. Raise OSError."""
    snapshot = f"{layout.POOL}/{app}/backup"
    delete = ["btrfs", "subvolume", "delete", snapshot]
    process.run(delete, SNAPSHOT_TIMEOUT)  # that of a killed run
    # Writable, for `_force_reread`.
    result = process.run(["btrfs", "subvolume", "snapshot", replicas.live_volume(app), snapshot], SNAPSHOT_TIMEOUT)
    if result.returncode:
        raise OSError(errno.EIO, f"cannot take a snapshot: {result.error}", folder)
    try:
        with confinement.private_bind(snapshot, folder):
            yield
    finally:
        process.run(delete, SNAPSHOT_TIMEOUT)


def _latest_snapshot(context: RunContext, name: str) -> dict[str, Any] | None:
    """Return the latest snapshot of a group, or None."""
    snapshots = [snapshot for snapshot in context.snapshots if catalog.group_of(snapshot) == name]
    return snapshots[-1] if snapshots else None


def _save_files(context: RunContext, item: BackupGroup, paths: tuple[str, ...]) -> dict[str, Any]:
    parent = _latest_snapshot(context, item.name)
    context.progress.at("survey", item.name)
    extra = {"swarm": raft.prepare(context.client)} if item.name == "swarm" else None
    parent_time = catalog.time_of(parent) if parent else None
    scan = manifest.scan(paths, parent_time or 0.0, item.exclude)
    # Mode `pause` continues below even without containers, to detect a container that starts during the backup.
    if item.mode == "hot" or context.client is None:
        _force_reread(item, parent_time)
        _write_manifest(context, item, manifest.without_mapped_files(scan["sample"]), scan["counts"], extra)
        problem = _exclude_problem(context, item, paths, scan["counts"])
        return _report_entry(item, _backup(context, item, paths, parent, scan["counts"]["bytes"]), problem)
    precopy = None
    started = time.time()
    if scan["changed"] > PRECOPY_THRESHOLD and item.containers:
        context.progress.at("prepare", item.name, scan["counts"]["bytes"])
        precopy = _precopy(context, item, paths, parent)
    _force_reread(item, started if precopy else parent_time)
    journal = context.dirs.pause_journal
    volumes = [volume.name for volume in item.volumes]
    for attempts_left in reversed(range(LOCK_ATTEMPTS)):
        try:
            with quiesce.paused(context.client, item.containers, journal, context.run, volumes) as paused:
                _write_manifest(context, item, manifest.rehash(scan["sample"]), scan["counts"])
                timeout = PAUSE_TIMEOUT if paused.names else None
                summary = _backup(context, item, paths, precopy or parent, scan["counts"]["bytes"], timeout)
            break
        except ResticError as error:
            if error.kind != "locked" or not attempts_left:
                raise
        # The master is pruning the repository. Wait for its lock while the containers are running.
        restic.run(context.repository, ["snapshots", "--latest", "1"])
    if precopy and context.repository.target == BUCKET:  # the disk is append-only
        # Harmless if it fails: retention removes stale pre-copy snapshots.
        with contextlib.suppress(ResticError):
            restic.run(context.repository, ["forget", precopy["id"]], timeout=300)
    entry = {**_report_entry(item, summary, paused.problem), "paused_seconds": paused.seconds}
    if precopy:
        entry["bytes_prepared"] = precopy["added"]  # uploaded before the pause
        entry["bytes_added"] += precopy["added"]
    return entry


def _force_reread(item: BackupGroup, parent_time: float | None) -> None:
    """Make restic reread the volume files that may have changed unnoticed since the parent snapshot."""
    if item.volumes and parent_time is not None:
        manifest.touch_recent(item.paths, parent_time, item.exclude)


def _exclude_problem(context: RunContext, item: BackupGroup, paths: tuple[str, ...], counts: dict[str, int]) -> str:
    """Return an error message if `backup.exclude` matches the manifest or an entire path, otherwise ""."""
    patterns = context.settings.exclude if item.name == "files" else ()
    excluded = manifest.exclude_matcher(patterns)
    if patterns and any(map(excluded, _path_and_parents(manifest.path(context.dirs.run, item.name)))):
        return "backup.exclude matches the manifest in /run/rpiomega, which drills need: remove that pattern"
    fully_excluded = [
        path
        for path in paths
        if any(map(excluded, _path_and_parents(path))) or not (counts["files"] or _has_no_files(path))
    ]
    return f"backup.exclude matches everything in {', '.join(fully_excluded)}" if patterns and fully_excluded else ""


def _path_and_parents(path: str) -> list[str]:
    """Return a path and all its parents. restic excludes everything inside an excluded directory."""
    parts = path.strip("/").split("/")
    return ["/" + "/".join(parts[: number + 1]) for number in range(len(parts))]


def _has_no_files(path: str) -> bool:
    """Return whether a directory tree contains no files."""
    return not any(names for _, _, names in os.walk(path)) and not os.path.isfile(path)


def _save_dump(context: RunContext, item: BackupGroup) -> dict[str, Any]:
    folder = os.path.join(context.dirs.state, "dumps", item.name)
    context.progress.at("dump", item.name)
    try:
        # Use a stable path, so that restic compares the dump with the previous one.
        written = dump.write(context.client, item.containers[0], item.dump, os.path.join(folder, "dump"))
        counts = {"files": 1, "bytes": written["size"]}
        status = os.lstat(written["path"])
        sample = [{**{key: written[key] for key in ("path", "size", "sha256")}, "mtime": status.st_mtime_ns}]
        container = container_config.describe(context.client, item.containers[0].id)
        _write_manifest(context, item, sample, counts, {"dump": written, "container": container})
        parent = _latest_snapshot(context, item.name)
        return _report_entry(item, _backup(context, item, (written["path"],), parent, written["size"]))
    finally:
        files.discard_tree(folder)
        files.remove(manifest.path(context.dirs.run, item.name))  # contains the container's secrets


@contextlib.contextmanager
def _consul_snapshot(context: RunContext) -> Iterator[str]:
    folder = os.path.join(context.dirs.run, "consul")
    if context.consul_snapshot is None:
        raise ResticError(
            "bad_request", "cannot take a Consul snapshot without a Consul client", "run `salt-call backup.run`"
        )
    files.discard_tree(folder)
    os.makedirs(folder, mode=0o700)
    try:
        context.consul_snapshot(folder)
        yield folder
    finally:
        files.discard_tree(folder)


def _write_manifest(
    context: RunContext,
    item: BackupGroup,
    sample: list[dict[str, Any]],
    counts: dict[str, int],
    extra: dict[str, Any] | None = None,
) -> None:
    volumes = [
        {
            "name": volume.name,
            "driver": volume.driver,
            "options": volume.options,
            "labels": volume.labels,
            "path": volume.path,
            "data": volume_path(volume),
            "disk": volume.disk,
            "containers": [
                {
                    "name": container.name,
                    "image": container.image,
                    "image_id": container.image_id,
                    "labels": container.labels,
                }
                for container in item.containers
                if volume.name in container.volumes
            ],
        }
        for volume in item.volumes
    ]
    settings = context.settings
    metadata: dict[str, Any] = {
        "node": settings.node,
        "cluster": settings.cluster,
        "group": item.name,
        "mode": item.mode,
        "exclude": item.exclude,
    }
    metadata |= {"volumes": volumes, **(extra or {})}
    manifest.write(manifest.path(context.dirs.run, item.name), metadata, sample, counts)


def _arguments(
    context: RunContext, item: BackupGroup, paths: tuple[str, ...], parent: dict[str, Any] | None
) -> list[str]:
    upload = context.settings.upload if context.repository.target == BUCKET else 0
    options = ["--host", context.settings.node, "--no-scan"]
    if upload:
        options += ["--limit-upload", str(upload)]
    if parent:
        options += ["--parent", parent["id"]]
    for pattern in item.exclude:
        options += ["--exclude", pattern]
    return [*options, "--", *paths]


def _backup(
    context: RunContext,
    item: BackupGroup,
    paths: tuple[str, ...],
    parent: dict[str, Any] | None,
    total: int,
    timeout: float | None = None,
) -> dict[str, Any]:
    context.progress.at("save", item.name, total)
    tags = [catalog.TAG, f"group={item.name}", f"run={context.run}", f"mode={item.mode}"]
    # A dump's path does not name its volumes.
    tags += [f"volume={catalog.escape_tag(volume.name)}" for volume in item.volumes]
    tags += primary_tags(item.volumes)
    flags = [part for tag in tags for part in ("--tag", tag)]
    all_paths = (*paths, manifest.path(context.dirs.run, item.name))
    if timeout:
        flags += ["--retry-lock", "10s"]
    command = ["backup", *flags, *_arguments(context, item, all_paths, parent)]
    return _summary(restic.run(context.repository, command, context.progress.event, timeout=timeout))


def _precopy(
    context: RunContext, item: BackupGroup, paths: tuple[str, ...], parent: dict[str, Any] | None
) -> dict[str, Any] | None:
    """Upload the changed data while the containers are running. Return {"id", "added": bytes}, or None.

    This snapshot is inconsistent. It only serves as the parent of the snapshot taken during the pause.
    """
    command = ["backup", "--tag", PRECOPY_TAG, *_arguments(context, item, paths, parent)]
    try:
        summary = _summary(restic.run(context.repository, command, context.progress.event))
    except ResticError as error:
        if error.kind != "unreadable":  # the snapshot during the pause decides
            raise
        summary = _summary(error.events)
    return {"id": summary["snapshot_id"], "added": _bytes_added(summary)} if summary.get("snapshot_id") else None


def _bytes_added(summary: dict[str, Any]) -> int:
    return summary.get("data_added_packed", summary.get("data_added", 0))


def _summary(events: list[dict[str, Any]]) -> dict[str, Any]:
    return next((event for event in events if event.get("message_type") == "summary"), {})


def _report_entry(item: BackupGroup, summary: dict[str, Any], problem: str = "") -> dict[str, Any]:
    causes = [problem] if problem else []
    if not summary.get("snapshot_id"):
        causes.append("restic created no snapshot")
    return {
        "name": item.name,
        "mode": item.mode,
        "volumes": [volume.name for volume in item.volumes],
        "snapshot": summary.get("snapshot_id", ""),
        "bytes_added": _bytes_added(summary),
        "bytes_total": summary.get("total_bytes_processed", 0),
        "files": max(0, summary.get("total_files_processed", 0) - 1),  # not counting the manifest
        "paused_seconds": 0.0,
        "ok": not causes,
        "message": "; ".join(causes),
        "warnings": [*item.warnings],
    }
