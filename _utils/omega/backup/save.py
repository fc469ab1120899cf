"""Backs up one group to all targets. Its writers are paused once, and only for the last pass of a shadow copy."""

from __future__ import annotations

import contextlib
import errno
import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.apps.data import shadow_upload
from omega.apps.data.shadow import Base, ShadowCopy, ShadowError
from omega.apps.model import naming
from omega.apps.run import lease, replicas
from omega.backup import container_config, dump, quiesce, raft, scratch
from omega.backup.facts import Volume, paths_below, unsupported_reason, volume_path
from omega.backup.groups import BackupGroup
from omega.backup.progress import Progress
from omega.backup.settings import BackupDirs, BackupSettings
from omega.repository import catalog, confinement, manifest, restic
from omega.repository.backup_targets import BUCKET
from omega.repository.errors import ResticError
from omega.system import files, layout, mounts, process
from omega.system.service_data import within

if TYPE_CHECKING:
    from docker import DockerClient

PROGRAM_TIMEOUT = 600  # seconds for btrfs and ionice
SLOW = "slow"  # the kind of the error with which a target leaves a run: see `Target.time_left`


@dataclass
class RunContext:
    """The state shared by all groups of one backup run."""

    run: str
    settings: BackupSettings
    dirs: BackupDirs
    progress: Progress
    client: DockerClient | None = None  # None without Docker
    consul_snapshot: Callable[[str], Any] | None = None  # writes a Consul snapshot into a directory


@dataclass
class Target:
    """
    A repository of a run.

    :param snapshots: those that it has, with the pre-copies, oldest first
    :param time_left: the seconds of uploads for which it may still delay the other targets
    """

    repository: restic.Repository
    snapshots: Sequence[dict[str, Any]] = ()
    time_left: float = float("inf")


Outcomes = dict[str, "dict[str, Any] | ResticError"]  # {name of a target: the group's report entry, or the error}


def save_group(context: RunContext, item: BackupGroup, targets: Sequence[Target]) -> Outcomes:
    """Back up one group. The caller holds its `releases.ReleaseLocks`.

    :raises Failure, OSError: the group could not be read
    """
    backup = _GroupBackup(context, item, list(targets))
    if item.name == "consul":
        with _consul_snapshot(context) as folder:
            backup.save_live((folder,))
    elif item.mode == "dump":
        backup.save_dump()
    elif app := replicated_app(item):
        with _snapshot_of(app, os.path.realpath(naming.folder_of(app))):
            backup.save_live(item.paths)
    else:
        with _sources_stay(item):
            if item.mode == "hot" or context.client is None:
                backup.save_live(item.paths)
            elif item.containers:
                backup.save_shadow_copy()
            else:
                backup.save_unused()
    return backup.outcomes


@dataclass
class _GroupBackup:
    """The backup of one group. A target that fails leaves `targets`, and the others go on."""

    context: RunContext
    item: BackupGroup
    targets: list[Target]
    outcomes: Outcomes = field(default_factory=dict)
    _bases: dict[str, Base] = field(default_factory=dict)  # by the name of their target
    _precopied: dict[str, int] = field(default_factory=dict)  # bytes
    _pauses: list[quiesce.PauseResult] = field(default_factory=list)

    def save_live(self, paths: tuple[str, ...]) -> None:
        """Save files as they are while restic reads them."""
        item = self.item
        self.context.progress.at("survey", item.name)
        extra = {"swarm": raft.prepare(self.context.client)} if item.name == "swarm" else None
        scan = manifest.scan(paths, item.exclude)
        if item.volumes:
            shadow_upload.prepare_reread(paths, item.exclude, [self._latest(target) for target in self.targets])
        _write_manifest(self.context, item, manifest.without_mapped_files(scan["sample"]), scan["counts"], extra)
        self._upload_live(paths, scan["counts"]["bytes"], _exclude_problem(self.context, item, paths, scan["counts"]))

    def save_unused(self) -> None:
        """Save files that no container mounts. One that starts meanwhile fails the backup."""
        self.save_live(self.item.paths)
        if problem := quiesce.detect_writer(self.context.client, (), self._volume_names()):
            for outcome in self.outcomes.values():
                if isinstance(outcome, dict):
                    outcome.update(ok=False, message=problem)

    def save_dump(self) -> None:
        """Save the output of a dump command."""
        context = self.context
        item = self.item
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
            self._upload_live((written["path"],), written["size"])
        finally:
            files.discard_tree(folder)
            files.remove(manifest.path(context.dirs.run, item.name))  # contains the container's secrets

    def save_shadow_copy(self) -> None:
        """Save the files of running containers at one instant."""
        context = self.context
        item = self.item
        context.progress.at("survey", item.name)
        scan = manifest.scan(item.paths, item.exclude)
        counts = scan["counts"]
        if not shadow_upload.is_small(counts["files"], counts["bytes"]):
            self._precopy(counts["bytes"])
        if not self.targets:
            return
        with scratch.places(context.dirs, context.client, item.paths) as places:
            copy = self._take_copy(places)
            _write_manifest(context, item, _sample_of(copy, scan["sample"]), counts)
            with shadow_upload.in_place(places):
                self._for_each_target(
                    "save", counts["bytes"], lambda target, on_status: self._upload_copy(target, copy, on_status)
                )

    def _precopy(self, total: int) -> None:
        paths = self.item.paths
        patterns = self.item.exclude
        parents = {item.repository.target: shadow_upload.live_parent(item.snapshots, paths) for item in self.targets}
        flushed = shadow_upload.prepare_reread(paths, patterns, list(parents.values()))

        def upload(target: Target, on_status: shadow_upload.OnStatus) -> None:
            name = target.repository.target
            self._bases[name], summary = shadow_upload.precopy(
                target.repository, paths, patterns, parents[name], self._options(target), on_status, flushed
            )
            self._precopied[name] = _bytes_added(summary)

        self._for_each_target("prepare", total, upload)

    def _take_copy(self, places: dict[str, str]) -> ShadowCopy:
        progress = self.context.progress
        progress.at("copy", self.item.name)
        is_excluded = manifest.exclude_matcher(self.item.exclude)
        copy = ShadowCopy(places, is_excluded, list(self._bases.values()), progress.advance)
        try:
            copy.catch_up()
            copy.complete(self._paused)
        except ShadowError as error:
            error.hint += "; for a large database, see `rpiomega help backup backup-of-databases`"
            raise
        if problem := self._pauses[-1].problem:
            raise ResticError("failed", problem)
        return copy

    @contextlib.contextmanager
    def _paused(self) -> Iterator[None]:
        context = self.context
        journal = context.dirs.pause_journal
        pause = quiesce.paused(context.client, self.item.containers, journal, context.run, self._volume_names())
        with _normal_priority(), pause as result:
            self._pauses.append(result)
            yield

    def _upload_copy(self, target: Target, copy: ShadowCopy, on_status: shadow_upload.OnStatus) -> None:
        name = target.repository.target
        base = self._bases.get(name)
        arguments = self._arguments(target, self.item.paths, base.snapshot if base else "")
        entry = _report_entry(
            self.item, shadow_upload.upload(target.repository, arguments, copy.placeholders, on_status)
        )
        entry["paused_seconds"] = max(pause.seconds for pause in self._pauses)
        entry["bytes_added"] += self._precopied.get(name, 0)
        self.outcomes[name] = entry

    def _upload_live(self, paths: tuple[str, ...], total: int, problem: str = "") -> None:
        def upload(target: Target, on_status: shadow_upload.OnStatus) -> None:
            parent = self._latest(target)
            arguments = self._arguments(target, paths, parent["id"] if parent else "")
            summary = shadow_upload.summary_of(restic.run(target.repository, ["backup", *arguments], on_status))
            self.outcomes[target.repository.target] = _report_entry(self.item, summary, problem)

        self._for_each_target("save", total, upload)

    def _for_each_target(
        self, stage: str, total: int, action: Callable[[Target, shadow_upload.OnStatus], None]
    ) -> None:
        for target in list(self.targets):
            self.context.progress.at(stage, self.item.name, total)
            deadline = time.monotonic() + target.time_left

            def on_status(status: dict[str, Any], deadline: float = deadline) -> None:
                if time.monotonic() > deadline:
                    raise ResticError(SLOW, "its upload would delay the other target")
                self.context.progress.event(status)

            try:
                action(target, on_status)
            except ResticError as error:
                self.outcomes[target.repository.target] = error
                self.targets.remove(target)
                self._bases.pop(target.repository.target, None)
            target.time_left = deadline - time.monotonic()

    def _latest(self, target: Target) -> dict[str, Any] | None:
        own = [snapshot for snapshot in target.snapshots if catalog.group_of(snapshot) == self.item.name]
        return own[-1] if own else None

    def _volume_names(self) -> list[str]:
        return [volume.name for volume in self.item.volumes]

    def _options(self, target: Target) -> list[str]:
        settings = self.context.settings
        options = ["--host", settings.node]
        if settings.upload and target.repository.target == BUCKET:
            options += ["--limit-upload", str(settings.upload)]
        return options

    def _arguments(self, target: Target, paths: tuple[str, ...], parent: str) -> list[str]:
        item = self.item
        tags = [catalog.TAG, f"group={item.name}", f"run={self.context.run}", f"mode={item.mode}"]
        # A dump's path does not name its volumes.
        tags += [f"volume={catalog.escape_tag(volume.name)}" for volume in item.volumes]
        tags += primary_tags(item.volumes)
        flags = [part for tag in tags for part in ("--tag", tag)]
        all_paths = (*paths, manifest.path(self.context.dirs.run, item.name))
        return [*flags, *self._options(target), *shadow_upload.selection(all_paths, item.exclude, parent)]


def _sample_of(copy: ShadowCopy, sample: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the sample of a scan with the checksums at the instant of a copy."""
    unchanged = manifest.rehash([entry for entry in sample if copy.is_placeholder(entry["path"])])
    unchanged = [entry for entry in unchanged if copy.is_current(entry["path"])]
    copied = [entry for entry in sample if copy.has(entry["path"]) and not copy.is_placeholder(entry["path"])]
    with shadow_upload.in_place(copy.places):
        return sorted([*unchanged, *manifest.rehash(copied)], key=lambda entry: entry["path"])


@contextlib.contextmanager
def _normal_priority() -> Iterator[None]:
    """The backup's units run at idle priority, but an app waits for this block."""
    niceness = os.getpriority(os.PRIO_PROCESS, 0)
    if niceness <= 0:
        yield
        return
    os.setpriority(os.PRIO_PROCESS, 0, 0)
    process.run(["ionice", "--class", "best-effort", "--pid", str(os.getpid())], PROGRAM_TIMEOUT)
    try:
        yield
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, niceness)
        process.run(["ionice", "--class", "idle", "--pid", str(os.getpid())], PROGRAM_TIMEOUT)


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
    process.run(delete, PROGRAM_TIMEOUT)  # that of a killed run
    # Writable, for `manifest.touch_recent`.
    result = process.run(["btrfs", "subvolume", "snapshot", replicas.live_volume(app), snapshot], PROGRAM_TIMEOUT)
    if result.returncode:
        raise OSError(errno.EIO, f"cannot take a snapshot: {result.error}", folder)
    try:
        with confinement.private_binds({folder: snapshot}):
            yield
    finally:
        process.run(delete, PROGRAM_TIMEOUT)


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


def _bytes_added(summary: dict[str, Any]) -> int:
    return summary.get("data_added_packed", summary.get("data_added", 0))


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
