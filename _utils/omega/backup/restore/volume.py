"""Restores a volume, or a bind mount with its path as its name; see `replacement`.

A missing volume is created only after its data is complete, because its services may start as soon as it exists.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Collection
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from omega.apps.model.trees import Tree
from omega.backup import history, state
from omega.backup.facts import BackupContainer, Volume, bind_target_of, is_bind, volume_path
from omega.backup.restore import dump as dump_restore
from omega.backup.restore import fetch, replacement, ssh_keys, volume_users
from omega.backup.restore.common import RestoreOptions, RestoreReport, progress_callback
from omega.backup.restore.destinations import (
    Destinations,
    existing_paths,
    refuse_app_data,
    refuse_mounts,
    remove_privileges,
    resolve_parent,
)
from omega.backup.settings import BackupDirs
from omega.board.docker.engine import api_errors
from omega.repository import catalog
from omega.repository.errors import RestoreError, disk_errors
from omega.repository.restic import Repository
from omega.system import consul_agent, dockerd, mounts
from omega.system.service_data import bound_folder, within

if TYPE_CHECKING:
    from docker import DockerClient


@dataclass
class VolumeBackup:
    """The backup that a volume is restored from."""

    snapshot: dict[str, Any]
    manifest: dict[str, Any]
    source: str  # path of the data in the snapshot
    volume: Volume | None  # as it exists now, or else as the manifest describes it
    data: str  # path of the current data; "" if the volume is missing
    destinations: Destinations


@dataclass(frozen=True)
class _StagedVolume:
    """A volume whose data is at `restored_path`. `tree`: what that replaces, at the volume's `_data_path`."""

    volume: Volume
    restored_path: str
    tree: Tree


def restore_volume(
    repository: Repository, client: DockerClient, name: str, options: RestoreOptions, dirs: BackupDirs | None = None
) -> RestoreReport:
    """Restore a volume on this node. The current data becomes an entry of `rpiomega kept ls`.

    :param name: volume name or bind mount path; a missing volume is created from the manifest
    :param options: with `force`, containers that use the volume are paused for the swap and then restarted, and a
        running database is dumped to the report's `kept` and then replaced
    :raises RestoreError: in_use, no_space, not_found, mounted, damaged, not_restored, busy, forbidden, link, app_data
    :raises ResticError: see `restic.run`
    :raises omega.board.docker.engine.EngineError: a Docker request failed
    """
    start = time.monotonic()
    at = catalog.parse_time(options.at)
    dirs = dirs or BackupDirs()
    if is_bind(name):
        name = catalog.normalize_path(name)
    with contextlib.ExitStack() as stack:
        recovery = []
        if not options.dry_run:
            stack.enter_context(disk_errors(f"volume {name}"))
            recovery = stack.enter_context(replacement.transaction(client, dirs))
        backup = _find_backup(repository, client, name, at, options)
        repository = history.source(backup.snapshot)
        names = [member["name"] for member in backup.manifest["volumes"]] if _is_dump(backup) else [name]
        users = volume_users.of_all(client, names)
        report = _plan_report(repository, backup, name, users, options)
        report.actions = recovery + report.actions
        if users and not options.force and not options.dry_run:
            raise RestoreError("in_use", f"used by {', '.join(report.in_use)}", report.hint, f"volume {name}")
        if not options.dry_run:
            if _is_dump(backup):
                _restore_dump(repository, client, backup, name, users, report, dirs)
            else:
                _restore_files(repository, client, backup, name, report, dirs)
            state.clear_restore_failure(dirs.state_file, f"volume {name}")
            report.stopped = volume_users.stopped_services(client, names, users)
    report.seconds = round(time.monotonic() - start, 1)
    return report


def _find_backup(
    repository: Repository, client: DockerClient, name: str, at: float | None, options: RestoreOptions
) -> VolumeBackup:
    volume = inspect(client, name)
    data = volume_path(volume) if volume else ""
    snapshots = history.snapshots(repository)

    def matches(snapshot: dict[str, Any]) -> bool:
        return catalog.has_volume(snapshot, name) or bool(data and data in (snapshot.get("paths") or ()))

    snapshot = catalog.select(snapshots, matches, f"volume {name}", at)[0]
    manifest = fetch.read_manifest(history.source(snapshot), snapshot)
    entry = next((item for item in manifest.get("volumes") or () if item["name"] == name), None)
    if manifest.get("dump") and not entry:
        raise RestoreError("not_found", "the backup's dump is of other volumes", "use another --at", f"volume {name}")
    saved = _parse_volume(entry) if entry else None
    source = catalog.volume_path(snapshot, name) or (volume_path(saved) if saved else data)
    with api_errors("cannot read Docker's data root"):
        destinations = Destinations(options.named, client.info()["DockerRootDir"])
    for member in (saved or Volume(name), *_dumped_volumes(manifest, name)):
        existing = inspect(client, member.name)
        _check_destination(member, existing, destinations)
        # A volume that Compose has not created yet may bind a directory that has data.
        target = volume_path(existing) if existing else bind_target_of(member.options)
        refuse_app_data(Tree(target, catalog.excluded_below(snapshot, source)), member.name)
    return VolumeBackup(snapshot, manifest, source, volume or saved, data, destinations)


def _dumped_volumes(manifest: dict[str, Any], name: str) -> list[Volume]:
    """Return the volumes that the dump of the volume `name` rebuilds: all of its database. Without a dump, none."""
    members = [_parse_volume(item) for item in manifest["volumes"]] if manifest.get("dump") else []
    if any(member.name == consul_agent.VOLUME for member in members):
        raise RestoreError("forbidden", "the dump would replace the data of the Consul agent", "", f"volume {name}")
    return members


def _check_destination(saved: Volume, existing: Volume | None, destinations: Destinations) -> None:
    """Raise RestoreError (forbidden) if restoring a volume would replace or expose files of the node itself.

    :param saved: the volume as the manifest describes it
    """
    subject = f"volume {saved.name}"
    volume = existing or saved
    device = bound_folder(volume.options)
    if is_bind(volume.name):
        destinations.require(os.path.realpath(volume.name), subject)
    elif device and (not existing or os.path.realpath(device) != device):
        # The owner chose the directory of an existing volume, unless a restored symlink redirects it.
        destinations.require(os.path.realpath(device), subject)
    harmless = destinations.may_mount(device) if device else set(volume.options) <= {"size"}
    if not existing and not (volume.driver == "local" and harmless):
        cause = "the backup asks for a driver or mount options that could expose the node's own files"
        hint = f"create the volume with `docker volume create`, then run `rpiomega restore volume {volume.name}`"
        raise RestoreError("forbidden", cause, hint, subject)


def _plan_report(
    repository: Repository, backup: VolumeBackup, name: str, users: list[BackupContainer], options: RestoreOptions
) -> RestoreReport:
    snapshot = backup.snapshot
    when = catalog.format_time(catalog.time_of(backup.snapshot))
    report = RestoreReport(f"volume {name}", snapshot["id"], catalog.time_of(snapshot), backup.data, options.dry_run)
    report.in_use = [container.name for container in users]
    if users:
        report.hint = "stop the containers, or use --force to pause them for the swap and restart them"
    if _is_dump(backup):
        container = dump_restore.running_container(users)
        command = dump_restore.restore_command(backup.manifest, container)
        report.files = 1
        report.bytes = int(backup.manifest["dump"]["size"])
        if container:
            report.target = f"container {container.name}"
            report.hint = f"use --force to dump the running database and replace it with the dump from {when}"
            report.actions = [
                f"dump the current database of container {container.name}, for `rpiomega kept ls`",
                f"replace the database with the dump from {when}, discarding later changes: run `{command}`",
            ]
            return report
        action = f"load the dump from {when} in a temporary container of {backup.manifest['container']['image']}"
    else:
        size = fetch.measure(repository, snapshot, backup.source)
        report.files = size["files"]
        report.bytes = size["bytes"]
        totals = f"{report.files} entries, {report.bytes} bytes"
        action = f"restore the data ({totals}) from the snapshot of {when} and verify it"
    if not backup.data:
        _refuse_unmounted_disk(backup.volume or Volume(name))
        report.actions.append(f"create volume {name}")
    else:
        _refuse_mounts(name, backup.data, _preserved_paths(backup, backup.data))
        fetch.require_space(backup.data, report.bytes, f"volume {name}")
    report.actions.append(action)
    if users:
        report.actions.append(f"pause {', '.join(report.in_use)}")
    if backup.data:
        report.actions.append(f"keep {backup.data}, for `rpiomega kept ls`")
    if users:
        has_tasks = any(volume_users.TASK_LABEL in user.labels for user in users)
        tasks = "; swarm replaces the stopped tasks" if has_tasks else ""
        report.actions.append(f"restart {', '.join(report.in_use)}{tasks}")
    return report


def _restore_files(
    repository: Repository,
    client: DockerClient,
    backup: VolumeBackup,
    name: str,
    report: RestoreReport,
    dirs: BackupDirs,
) -> None:
    volume = backup.volume or Volume(name)
    target = _data_path(client, volume)
    preserved = _preserved_paths(backup, target)
    _refuse_mounts(name, target, preserved)
    staging = replacement.open_staging(target)
    fetch.require_space(staging, report.bytes, f"volume {name}")
    progress = progress_callback(dirs, report.what, report.bytes)
    restored_path = fetch.restore_into(repository, backup.snapshot, backup.source, staging, progress)
    preserved += _sanitize(backup, target, restored_path, report)
    if is_bind(name):
        report.actions += ssh_keys.merge(target, restored_path)
    _install(client, name, [_StagedVolume(volume, restored_path, Tree(target).without(preserved))], report, dirs)


def _sanitize(backup: VolumeBackup, target: str, restored_path: str, report: RestoreReport) -> list[str]:
    """Make restored data safe to install at `target`. Return the existing paths below `target` that must stay."""
    if os.path.islink(restored_path):  # Docker would mount the link's target; a backup refuses such a volume
        raise RestoreError("forbidden", "the backup has a symlink in place of the data", "", report.what)
    report.actions += remove_privileges(restored_path)
    actions, reserved = backup.destinations.protect(target, restored_path)
    report.actions += actions
    return reserved


def _preserved_paths(backup: VolumeBackup, target: str) -> list[str]:
    """Return the existing paths below `target` that the snapshot excludes, such as another service's bind mount."""
    return existing_paths(target, catalog.excluded_below(backup.snapshot, backup.source))


def _refuse_mounts(name: str, target: str, preserved: Collection[str] = ()) -> None:
    """Raise RestoreError (mounted) if the restore would move a file system mounted at or below `target`."""
    others = [point for point in mounts.below(target) if not any(within(point, path) for path in preserved)]
    if others or not (is_bind(name) and os.path.isdir(target)):
        refuse_mounts(target)


def _restore_dump(
    repository: Repository,
    client: DockerClient,
    backup: VolumeBackup,
    name: str,
    users: list[BackupContainer],
    report: RestoreReport,
    dirs: BackupDirs,
) -> None:
    """Load a dump into its running database or, if none is running, rebuild all volumes of that database."""
    with dump_restore.downloaded(repository, backup.snapshot, backup.manifest, report.what, dirs) as path:
        volumes = [_parse_volume(volume) for volume in backup.manifest["volumes"]]
        targets = {volume.name: _data_path(client, volume) for volume in volumes}
        if container := dump_restore.running_container(users):
            replacement.load_dump(client, container, path, targets[name], report)
            return
        folders = {}
        for member, target in targets.items():
            _refuse_mounts(member, target)
            folders[member] = f"{replacement.open_staging(target)}/data"
        dump_restore.load_into_directories(client, backup.manifest, path, folders, dirs, backup.destinations)
    staged = []
    for volume in volumes:
        target = targets[volume.name]
        reserved = _sanitize(backup, target, folders[volume.name], report)
        staged.append(_StagedVolume(volume, folders[volume.name], Tree(target).without(reserved)))
    _install(client, name, staged, report, dirs)


def _refuse_unmounted_disk(volume: Volume) -> None:
    """Raise RestoreError (mounted) if a missing bind mount was on a disk that is not mounted now."""
    if volume.disk and volume.disk not in mounts.known():
        hint = f"mount the disk; to restore to the current file system instead, run `mkdir -p {volume.name}` first"
        raise RestoreError("mounted", f"its disk is not mounted at {volume.disk}", hint, f"volume {volume.name}")


def _data_path(client: DockerClient, volume: Volume) -> str:
    """Return the path of a volume's data; for a missing volume, a path on the file system that will hold it."""
    if existing := inspect(client, volume.name):
        return volume_path(existing)
    if is_bind(volume.name):
        _refuse_unmounted_disk(volume)
        return os.path.realpath(volume.name)
    with api_errors("cannot read Docker's data root"):
        root = client.info()["DockerRootDir"]
    return bind_target_of(volume.options) or os.path.join(root, "volumes", volume.name, "_data")


def _install(
    client: DockerClient, name: str, staged: list[_StagedVolume], report: RestoreReport, dirs: BackupDirs
) -> None:
    """Give volumes their restored data, and create the missing ones. `name`: the one that the report is about."""
    os.sync()
    paths = {}
    sources = []
    for item in staged:
        existing = inspect(client, item.volume.name)
        data = resolve_parent(volume_path(existing) if existing else _create_volume(client, item.volume))
        paths[item.volume.name] = data
        sources.append(replacement.Source(item.restored_path, Tree(data, item.tree.excluded)))
    kept = replacement.install(client, sources, paths, dirs)
    report.target = paths[name]
    report.add_kept(kept, report.target)
    # Record the bind mounts, so that backups include them even before a container uses them.
    if binds := {bind: mounts.mount_point(paths[bind], mounts.known()) for bind in filter(is_bind, paths)}:
        state.update(dirs.state_file, binds=state.read(dirs.state_file).get("binds", {}) | binds)


def _create_volume(client: DockerClient, volume: Volume) -> str:
    """Create a missing volume and return its data path."""
    name = volume.name
    if is_bind(name):
        return os.path.realpath(name)  # created by renaming the restored data
    with api_errors(f"cannot create volume {name}"):
        client.api.create_volume(name, volume.driver, volume.options or None, volume.labels or None)
    created = inspect(client, name)
    if created is None:
        raise RestoreError("not_restored", "disappeared after it was created", "see `docker volume ls`", name)
    return volume_path(created)


def inspect(client: DockerClient, name: str) -> Volume | None:
    """Return a volume of this node, or None if it does not exist."""
    import docker

    if is_bind(name):
        return Volume(name, path=os.path.realpath(name)) if os.path.exists(name) else None
    with api_errors(f"cannot inspect volume {name}"):
        try:
            info = client.api.inspect_volume(name)
        except docker.errors.NotFound:
            return None
        except docker.errors.APIError as error:
            if dockerd.NO_VOLUME in str(error):
                return None
            raise
    data = bind_target_of(info.get("Options") or {})
    return _parse_volume({**info, "name": name, "path": info["Mountpoint"], "data": data})


def _parse_volume(item: dict[str, Any]) -> Volume:
    fields = {key.lower(): value for key, value in item.items()}
    return Volume(
        fields["name"],
        fields.get("driver") or "local",
        fields.get("options") or {},
        fields.get("labels") or {},
        fields.get("path") or "",
        fields.get("data") or "",
        fields.get("disk") or "",
    )


def _is_dump(backup: VolumeBackup) -> bool:
    return bool(backup.manifest.get("dump"))
