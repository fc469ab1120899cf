"""Restores a volume: writes the data to a staging directory, verifies it and swaps it with the current data.

Before anything is paused or renamed, a journal records the inode number of the restored directory. `finish` uses it to
complete or roll back an interrupted restore, so the volume always holds either all old or all new data. A missing
volume is created only after its data is complete, because its services may start as soon as it exists.

A bind mount is restored in the same way, with its path as its name. If it is a mount point, or contains data that its
snapshot excludes, its entries are swapped one by one; the journal then lists the renames.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, unquote

from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.backup import container_config, history, quiesce, state
from omega.backup.facts import Container, Volume, bind_target_of, is_bind, mount_name, volume_path
from omega.backup.lock import run_lock
from omega.backup.restore import dump as dump_restore
from omega.backup.restore import fetch, ssh_keys, swap
from omega.backup.restore.common import RestoreOptions, RestoreReport, progress_callback
from omega.backup.restore.destinations import Destinations, refuse_app_data, remove_privileges
from omega.backup.settings import BackupDirs
from omega.board.docker.engine import api_errors
from omega.repository import catalog
from omega.repository.errors import RestoreError, disk_errors
from omega.repository.restic import Repository
from omega.system import consul_agent, dockerd, files, formats, mounts, rfc3339
from omega.system.polling import until_clear
from omega.system.service_data import bound_folder, within

if TYPE_CHECKING:
    from docker import DockerClient

ACTIVE_STATES = ("running", "paused", "restarting")
RESTART_TIMEOUT = 60.0  # seconds until no container has the old data mounted
REPLACE_TIMEOUT = 30.0  # seconds for swarm to replace a task; the default restart delay is 5 s
_TASK_LABEL = "com.docker.swarm.task.id"


@dataclass
class VolumeBackup:
    """The backup that a volume is restored from."""

    snapshot: dict[str, Any]
    manifest: dict[str, Any]
    source: str  # path of the data in the snapshot
    volume: Volume | None  # as it exists now, or else as the manifest describes it
    data: str  # path of the current data; "" if the volume is missing
    destinations: Destinations


def restore_volume(
    repository: Repository, client: DockerClient, name: str, options: RestoreOptions, dirs: BackupDirs | None = None
) -> RestoreReport:
    """Restore a volume on this node. The current data is kept next to it as NAME.before-restore-DATE.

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
        recovery = ""
        if not options.dry_run:
            stack.enter_context(run_lock(dirs))
            stack.enter_context(disk_errors(f"volume {name}"))
            recovery = finish(client, name, dirs)
        backup = _find_backup(repository, client, name, at, options)
        repository = history.source(backup.snapshot)
        names = [member["name"] for member in backup.manifest["volumes"]] if _is_dump(backup) else [name]
        users = list({item.id: item for member in names for item in containers_using(client, member)}.values())
        report = _plan_report(repository, backup, name, users, options, dirs)
        if recovery:
            report.actions.insert(0, recovery)
        if users and not options.force and not options.dry_run:
            raise RestoreError("in_use", f"used by {', '.join(report.in_use)}", report.hint, f"volume {name}")
        if not options.dry_run:
            if _is_dump(backup):
                _restore_dump(repository, client, backup, users, report, dirs)
            else:
                _restore_files(repository, client, backup, name, report, dirs)
            state.clear_restore_failure(dirs.state_file, f"volume {name}")
            report.stopped = _stopped_services(client, names, users)
    report.seconds = round(time.monotonic() - start, 1)
    return report


def containers_using(client: DockerClient, name: str) -> list[Container]:
    """Return the running, paused or restarting containers that use a volume."""
    with api_errors(f"cannot list the containers of volume {name}"):
        containers = client.api.containers(all=True)
    return [
        Container(info["Id"], info["Names"][0].lstrip("/"), info["State"], labels=info.get("Labels") or {})
        for info in containers
        if info["State"] in ACTIVE_STATES and _uses(info, name)
    ]


def _uses(container: dict[str, Any], name: str) -> bool:
    labels = container.get("Labels") or {}
    if naming.SUPERVISOR_LABEL in labels:  # it mounts the app's folder only to be pinned
        return False
    is_own_folder = name == naming.folder_of(labels.get(naming.APP_LABEL, ""))
    return is_own_folder or any(_mount_overlaps(mount, name) for mount in container.get("Mounts") or ())


def _mount_overlaps(mount: dict[str, Any], name: str) -> bool:
    """Return whether a mount is the volume or, for a bind mount, a path inside it or a writable parent of it."""
    source = mount_name(mount)
    if not (is_bind(name) and is_bind(source)):
        return source == name
    source = os.path.realpath(source)
    path = os.path.realpath(name)
    return within(source, path) or (within(path, source) and bool(mount.get("RW")) and source != "/")


def finish(client: DockerClient, name: str, dirs: BackupDirs) -> str:
    """Complete or roll back an interrupted restore of a volume. Return the action taken, or "" if there was none."""
    path = journal_path(dirs, name)
    text = files.read(path)
    if text is None:
        return ""
    try:
        entry = formats.RESTORE_JOURNAL.loads(text, path)
    except ValueError:
        raise RestoreError("damaged", f"{path} is damaged", "see `rpiomega help formats damaged-files`") from None
    if "inode" not in entry:  # the swap had not started
        dump_restore.clean_up(client, dirs)
        for folder in entry["staging"]:
            files.remove_tree(folder)
        files.remove(path)
        return f"roll back the interrupted restore of {entry['begun']}: volume {name} is unchanged"
    swap.apply_renames(entry.get("moves") or ())
    quiesce.release(client, dirs.pause_journal)
    data = entry["data"]
    kept = entry["kept"]
    restored_path = entry["made"]
    inode = entry["inode"]
    if not os.path.lexists(data) and _inode(restored_path) == inode:
        os.rename(restored_path, data)  # killed between two renames, or after creating the volume
    if _inode(data) == inode or "moves" in entry:
        _restart_containers(client, name, _inode(data))
        action = f"complete the interrupted restore of {entry['begun']}: volume {name} has the restored data"
    else:
        if _inode(kept) == inode:
            files.remove_tree(kept)
        action = f"roll back the interrupted restore of {entry['begun']}: volume {name} is unchanged"
    files.remove_tree(entry["staging"])
    files.remove(path)
    return action


def interrupted_restores(dirs: BackupDirs) -> list[str]:
    """Return the names of the volumes whose restore was interrupted."""
    with contextlib.suppress(FileNotFoundError):
        names = os.listdir(os.path.join(dirs.state, "restores"))
        return sorted(unquote(name[:-5]) for name in names if name.endswith(".json"))
    return []


def journal_path(dirs: BackupDirs, name: str) -> str:
    """Return the path of a volume's restore journal."""
    return os.path.join(dirs.state, "restores", quote(name, safe="") + ".json")


def _write_journal(dirs: BackupDirs, name: str, entry: dict[str, Any]) -> None:
    files.write(journal_path(dirs, name), formats.RESTORE_JOURNAL.dumps(entry), 0o600)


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
    repository: Repository,
    backup: VolumeBackup,
    name: str,
    users: list[Container],
    options: RestoreOptions,
    dirs: BackupDirs,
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
            report.kept = dump_restore.safety_dump_path(dirs, name)
            report.hint = f"use --force to dump the running database and replace it with the dump from {when}"
            report.actions = [
                f"dump the current database of container {container.name} to {report.kept}",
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
        report.kept = swap.kept_path(backup.data, catalog.file_timestamp(time.time()))
    report.actions.append(action)
    if users:
        report.actions.append(f"pause {', '.join(report.in_use)}")
    if report.kept:
        report.actions.append(f"keep {backup.data} as {report.kept}")
    if users:
        tasks = "; swarm replaces the stopped tasks" if any(_TASK_LABEL in user.labels for user in users) else ""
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
    target = backup.data or _future_data_path(client, backup.volume or Volume(name))
    _refuse_mounts(name, target, preserved := _preserved_paths(backup, target))
    staging = swap.clear_staging(target)
    fetch.require_space(staging, report.bytes, f"volume {name}")
    with _staged(client, name, [staging], dirs):
        restored_path = fetch.restore_into(
            repository, backup.snapshot, backup.source, staging, progress_callback(dirs, report.what, report.bytes)
        )
        preserved += _sanitize(backup, target, restored_path, report)
        if is_bind(name):
            report.actions += ssh_keys.merge(target, restored_path)
    report.target = _install(client, backup.volume or Volume(name), restored_path, report.kept, dirs, preserved)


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
    return swap.existing_paths(target, catalog.excluded_below(backup.snapshot, backup.source))


def _refuse_mounts(name: str, target: str, preserved: Collection[str] = ()) -> None:
    """Raise RestoreError (mounted) if the restore would move a file system mounted at or below `target`."""
    others = [point for point in mounts.below(target) if not any(within(point, path) for path in preserved)]
    if others or not (is_bind(name) and os.path.isdir(target)):
        swap.refuse_mounts(target)


def _restore_dump(
    repository: Repository,
    client: DockerClient,
    backup: VolumeBackup,
    users: list[Container],
    report: RestoreReport,
    dirs: BackupDirs,
) -> None:
    """Load a dump into its running database or, if none is running, rebuild all volumes of that database."""
    with dump_restore.downloaded(repository, backup.snapshot, backup.manifest, report.what, dirs) as path:
        if container := dump_restore.running_container(users):
            dump_restore.load_into_container(client, container, path, report.kept)
            return
        volumes = [_parse_volume(volume) for volume in backup.manifest["volumes"]]
        current = {
            volume.name: volume_path(existing) for volume in volumes if (existing := inspect(client, volume.name))
        }
        folders = {}
        targets = {}
        for number, volume in enumerate(volumes):
            target = current.get(volume.name) or _future_data_path(client, volume)
            _refuse_mounts(volume.name, target)
            staging = f"{swap.staging_dir(target)}-{number}"
            files.remove_tree(staging)
            os.makedirs(staging, mode=0o700)
            folders[volume.name] = os.path.join(staging, "data")
            targets[volume.name] = target
        with _staged(client, volumes[0].name, [*map(os.path.dirname, folders.values())], dirs):
            dump_restore.load_into_directories(client, backup.manifest, path, folders, dirs, backup.destinations)
            preserved = {name: _sanitize(backup, targets[name], folders[name], report) for name in folders}
    for volume in volumes:
        data = current.get(volume.name)
        requested = volume.name == (backup.volume and backup.volume.name)
        if requested:
            kept = report.kept
        elif data:
            kept = swap.kept_path(data, catalog.file_timestamp(time.time()))
        else:
            kept = ""
        data = _install(client, volume, folders[volume.name], kept, dirs, preserved[volume.name])
        if requested:
            report.target = data


def _refuse_unmounted_disk(volume: Volume) -> None:
    """Raise RestoreError (mounted) if a missing bind mount was on a disk that is not mounted now."""
    if volume.disk and volume.disk not in mounts.known():
        hint = f"mount the disk; to restore to the current file system instead, run `mkdir -p {volume.name}` first"
        raise RestoreError("mounted", f"its disk is not mounted at {volume.disk}", hint, f"volume {volume.name}")


def _future_data_path(client: DockerClient, volume: Volume) -> str:
    """Return a path on the file system that will hold the data of a missing volume."""
    if is_bind(volume.name):
        _refuse_unmounted_disk(volume)
        return os.path.realpath(volume.name)
    with api_errors("cannot read Docker's data root"):
        root = client.info()["DockerRootDir"]
    # Avoid `volumes` if possible: at startup, Docker treats every directory in it as a volume.
    folder = volumes if os.path.ismount(volumes := os.path.join(root, "volumes")) else root
    return bind_target_of(volume.options) or os.path.join(folder, "new-volume")


@contextlib.contextmanager
def _staged(client: DockerClient, name: str, folders: list[str], dirs: BackupDirs) -> Iterator[None]:
    """Remove the staging directories if the block fails. If the process is killed, the next `finish` removes them."""
    _write_journal(dirs, name, {"staging": folders, "begun": catalog.format_time(time.time())})
    try:
        yield
    except BaseException:
        finish(client, name, dirs)
        raise


def _install(
    client: DockerClient,
    volume: Volume,
    restored_path: str,
    kept: str,
    dirs: BackupDirs,
    preserved: Collection[str] = (),
) -> str:
    """Make the directory `restored_path` the data of a volume, creating the volume if needed. Return the data path.

    :param preserved: paths below the volume's data that are not replaced
    """
    name = volume.name
    existing = inspect(client, volume.name)
    data = volume_path(existing) if existing else _create_volume(client, volume)
    if not kept and os.path.lexists(data):
        try:
            os.rmdir(data)  # Docker has just created it
        except OSError:
            kept = swap.kept_path(data, catalog.file_timestamp(time.time()))
    if kept:
        swap.register(kept, dirs)
    entry: dict[str, Any] = {
        "volume": name,
        "data": data,
        "kept": kept,
        "made": restored_path,
        "inode": _inode(restored_path),
    }
    entry.update(staging=os.path.dirname(restored_path), begun=catalog.format_time(time.time()))
    _write_journal(dirs, name, entry)
    try:
        with quiesce.paused(client, containers_using(client, name), dirs.pause_journal, "restore"):
            if preserved or swap.is_mount_point(data):
                entry["moves"] = swap.plan_renames(restored_path, data, kept, preserved)
                _write_journal(dirs, name, entry)
                swap.apply_renames(entry["moves"])
            else:
                swap.into_place(restored_path, data, kept or None)
    finally:
        finish(client, name, dirs)
    if is_bind(name):  # record it, so that backups include it even before a container uses it
        known = state.read(dirs.state_file).get("binds", {})
        state.update(dirs.state_file, binds={**known, name: mounts.mount_point(data, mounts.known())})
    return data


def _restart_containers(client: DockerClient, name: str, inode: int) -> None:
    """Restart the containers that still have the old data mounted: a mount follows its directory through a rename."""
    swapped_at = time.time()

    def stale() -> str:
        outdated = [
            item for item in containers_using(client, name) if not _sees_new_data(client, item, name, inode, swapped_at)
        ]
        for item in outdated:
            with api_errors(f"cannot restart container {item.name}"):
                _restart_container(client, item, name)
        return ", ".join(item.name for item in outdated)

    outdated = until_clear(stale, RESTART_TIMEOUT)
    if outdated:
        hint = f"run `docker restart {outdated}`"
        raise RestoreError("not_restored", f"the old data is still mounted in {outdated}", hint, f"volume {name}")


def _restart_container(client: DockerClient, item: Container, name: str) -> None:
    """Restart a container, honoring its stop timeout. A container that the user had paused is paused again."""
    if _TASK_LABEL in item.labels:
        # With `restart_policy: on-failure`, swarm does not replace a task that exits with 0, and a worker cannot update
        # a service. So kill the task, unless it has other data to flush.
        mounts = client.api.inspect_container(item.id)["Mounts"]
        others = [mount for mount in mounts if mount["RW"] and mount["Type"] != "tmpfs" and mount_name(mount) != name]
        if others or item.status != "running":
            client.api.stop(item.id)
        else:
            client.api.kill(item.id)
            client.api.wait(item.id)
        return
    seconds = client.api.inspect_container(item.id)["Config"].get("StopTimeout")
    client.api.restart(item.id, timeout=10 if seconds is None else seconds)
    if item.status == "paused":
        client.api.pause(item.id)


def _stopped_services(client: DockerClient, names: list[str], before: list[Container]) -> list[str]:
    """Wait for the services that used these volumes to regain their tasks on this node. Return those that do not."""

    def tasks(items: Iterable[Container]) -> Counter[str]:
        label = dockerd.SERVICE_NAME
        return Counter({item.id: item.labels[label] for item in items if label in item.labels}.values())

    def missing() -> list[str]:
        return sorted(tasks(before) - tasks(item for name in names for item in containers_using(client, name)))

    return list(until_clear(missing, REPLACE_TIMEOUT, ()))


def _sees_new_data(client: DockerClient, item: Container, name: str, inode: int, swapped_at: float) -> bool:
    """Return whether a container has the directory with this inode number mounted, or is not running.

    :param swapped_at: Unix time of the swap. A bind mount may keep its inode or be mounted through a parent directory,
        so its containers must have started after this time.
    """
    import docker

    try:
        info = client.api.inspect_container(item.id)
    except docker.errors.NotFound:
        return True
    if not info["State"]["Pid"]:
        return True  # its next start mounts the new directory
    if is_bind(name):
        return rfc3339.seconds(info["State"]["StartedAt"]) > swapped_at
    target = next((mount["Destination"] for mount in info["Mounts"] if mount.get("Name") == name), "")
    return _inode(f"/proc/{container_config.pid_of(info)}/root{target}") == inode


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


def _inode(path: str) -> int:
    try:
        return os.stat(path).st_ino
    except OSError:
        return 0
