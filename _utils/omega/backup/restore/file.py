"""Restores a file or directory from a snapshot, to its original location or into another directory."""

from __future__ import annotations

import contextlib
import os
import time
from typing import TYPE_CHECKING, Any

from omega.apps.data import file_access
from omega.apps.data.file_stream import LINK
from omega.apps.model.trees import Tree
from omega.backup import history, state
from omega.backup.facts import mount_name
from omega.backup.groups import STAGING
from omega.backup.lock import run_lock
from omega.backup.restore import fetch, replacement, seed, ssh_keys
from omega.backup.restore.common import RestoreOptions, RestoreReport, progress_callback
from omega.backup.restore.destinations import (
    Destinations,
    existing_paths,
    refuse_app_data,
    refuse_mounts,
    remove_privileges,
    resolve_parent,
)
from omega.backup.restore.equality import identical
from omega.backup.settings import BackupDirs
from omega.board.docker.engine import api_errors
from omega.repository import catalog
from omega.repository.errors import RestoreError, disk_errors
from omega.repository.restic import Repository
from omega.system import files, layout, units
from omega.system.service_data import is_system_path, within

if TYPE_CHECKING:
    from docker import DockerClient

SEARCH_DEPTH = 10  # snapshots to search for a path that the selected snapshot lacks


def restore_file(
    repository: Repository,
    path: str,
    options: RestoreOptions,
    to: str | None = None,
    dirs: BackupDirs | None = None,
    client: DockerClient | None = None,
    destinations: Destinations | None = None,
    follow_links: bool = True,
) -> RestoreReport:
    """Restore a file or directory.

    If the current version differs, it becomes an entry of `rpiomega kept ls`. The current
    `authorized_keys` lines are merged into the restored files. Privileges are removed; see `remove_privileges`.

    :param path: absolute path at the time of the backup
    :param to: directory to restore into, created if missing; None for the original location
    :param client: None if this node has no Docker Engine
    :param destinations: keep its reserved paths, such as login files; None if the owner asked for exactly this path
    :param follow_links: also search the snapshots for the place that `path` leads to now
    :raises RestoreError: in_use: a running container would keep using the replaced files; link: a symlink to a missing
        target would replace a directory with SSH keys; also not_found, no_space, mounted, busy, bad_request, app_data
    :raises ResticError: see `restic.run`
    """
    start = time.monotonic()
    at = catalog.parse_time(options.at)
    dirs = dirs or BackupDirs()
    path = catalog.normalize_path(path)
    names = [path]
    if follow_links and resolve_parent(path) != path:
        names.append(resolve_parent(path))  # paths in a snapshot never pass through a symlink
    snapshot, path, size = _find_path(repository, names, at, options.snapshots)
    repository = history.source(snapshot)
    folder = catalog.normalize_path(to) if to else os.path.dirname(path)
    target = os.path.join(folder, os.path.basename(path))
    report = RestoreReport(
        path, snapshot["id"], catalog.time_of(snapshot), target, options.dry_run, size["files"], size["bytes"]
    )
    if os.path.exists(folder) and not os.path.isdir(folder):
        raise RestoreError("bad_request", f"{folder} is not a directory", "pass a directory to --to", path)
    refuse_mounts(target)
    refuse_app_data(Tree(resolve_parent(target), catalog.excluded_below(snapshot, path)))
    if client:
        _refuse_in_use(client, target, existing_paths(target, catalog.excluded_below(snapshot, path)))
    fetch.require_space(folder, size["bytes"], path)
    report.actions = _file_actions(report, folder)
    if os.path.lexists(target):
        report.actions.append(f"keep {target} if it differs, for `rpiomega kept ls`")
    if options.dry_run:
        return report
    with disk_errors(path), replacement.transaction(client, dirs) as recovery:
        os.makedirs(folder, exist_ok=True)
        progress = progress_callback(dirs, path, size["bytes"])
        restored_path = fetch.restore_into(repository, snapshot, path, replacement.open_staging(target), progress)
        if not to and (risk := ssh_keys.lockout_risk(target, restored_path)):
            raise RestoreError("link", risk, f"{target} was not changed; mount or restore the link target first", path)
        report.actions += remove_privileges(restored_path)
        preserved = existing_paths(target, catalog.excluded_below(snapshot, path))
        report.actions += [f"skip {item}: excluded from this snapshot" for item in preserved]
        if destinations:
            renamed, reserved = destinations.protect(target, restored_path)
            report.actions += renamed
            preserved += reserved
        if not to:
            report.actions += ssh_keys.merge(target, restored_path)
        _install(restored_path, Tree(target).without(preserved), report, dirs)
        report.actions = recovery + report.actions
        if not to:
            state.clear_restore_failure(dirs.state_file, path)
    report.seconds = round(time.monotonic() - start, 1)
    return report


def restore_app_file(
    repository: Repository, file: file_access.AppFile, options: RestoreOptions, to: str | None, dirs: BackupDirs
) -> RestoreReport:
    """Restore a file or directory in a mount of an app, which may be running; see `file_access.restore`.

    restic works with paths, which a container could redirect. So it writes beside the apps' folders, and the result is
    copied into the mount.

    :param to: a directory of the node to restore into instead, as by `restore_file`
    :raises RestoreError: in_use: a process has one of the files open; also not_found, no_space, busy
    :raises Failure: see `file_access.MountAccess` and `restic.run`
    """
    start = time.monotonic()
    access = file_access.MountAccess(file)
    path = access.path
    source = _transferred_path(repository, options.snapshots, access.unresolved_path) if options.snapshots else path
    # A link of the app must not select another's files in the snapshot.
    if to:
        if os.path.basename(source) != os.path.basename(path):  # the former node must not choose what it replaces
            raise RestoreError("forbidden", f"the backup has it as {source}", "omit --to", path)
        return restore_file(repository, source, options, to, dirs, follow_links=False)
    snapshot, _, size = _find_path(repository, [source], catalog.parse_time(options.at), options.snapshots)
    _require_replaceable(access)
    fetch.require_space(layout.APP_DATA, size["bytes"], path)
    report = RestoreReport(
        path, snapshot["id"], catalog.time_of(snapshot), path, options.dry_run, size["files"], size["bytes"]
    )
    report.actions = _file_actions(report, os.path.dirname(path))
    if options.dry_run:
        report.actions.append("keep each file that differs, for `rpiomega kept ls`")
        return report

    with run_lock(dirs), disk_errors(path):
        staging = f"{layout.APP_DATA}/{STAGING}"
        files.remove_tree(staging)
        try:
            os.makedirs(staging, mode=0o700)
            seed.from_live(Tree(path), f"{staging}/{os.path.basename(source)}", size["bytes"], history.source(snapshot))
            progress = progress_callback(dirs, path, size["bytes"])
            restored_path = fetch.restore_into(history.source(snapshot), snapshot, source, staging, progress)
            report.actions += remove_privileges(restored_path)
            restored = file_access.restore(access, restored_path)
        finally:
            files.remove_tree(staging)
    report.actions += _outcome(restored)
    report.seconds = round(time.monotonic() - start, 1)
    return report


def _outcome(restored: file_access.RestoredFiles) -> list[str]:
    lines = []
    if restored.added:
        lines.append(f"brought back {units.count(restored.added, 'missing file')}")
    if restored.kept:
        lines.append(f"what it has replaced is kept as {restored.kept.name}, in {restored.kept.location}")
    return lines or ["no file was replaced, since none differs from this backup; for an earlier one, use --at"]


def _transferred_path(repository: Repository, ids: tuple[str, ...], path: str) -> str:
    for snapshot in history.snapshots(repository, ids):
        if catalog.covers(snapshot, saved := fetch.saved_path(snapshot, path)):
            return saved
    return path


def _require_replaceable(access: file_access.MountAccess) -> None:
    try:
        with access.open() as entry:
            is_open = entry.kind() != LINK and file_access.is_open([access.path])
    except FileNotFoundError as error:
        raise RestoreError("bad_request", "does not exist", "restore this whole directory", error.filename) from None
    if is_open:
        hint = f"first run `rpiomega stop {access.app.name}`; for a database, use `rpiomega restore app`"
        raise RestoreError("in_use", "a running program has it open", hint, access.path)


def _install(restored_path: str, tree: Tree, report: RestoreReport, dirs: BackupDirs) -> None:
    if identical(restored_path, tree.path):
        report.actions = [f"skip {tree.path}: matches the backup"]
        return
    os.sync()
    path = resolve_parent(tree.path)
    source = replacement.Source(restored_path, Tree(path, tree.excluded))
    report.add_kept(replacement.install(None, [source], {}, dirs), path)


def _refuse_in_use(client: DockerClient, target: str, preserved: list[str]) -> None:
    """Raise RestoreError if a running container has `target` mounted or open, and so would keep the replaced files.

    :param preserved: paths below `target` that the restore does not touch
    """
    real = os.path.realpath(target)
    untouched = [os.path.realpath(item) for item in preserved]
    with api_errors("cannot list containers"):
        containers = client.api.containers()
    for container in containers:
        for mount in (item for item in container.get("Mounts") or () if item.get("Source")):
            source = os.path.realpath(mount["Source"])
            mounted = within(source, real) and not any(within(source, item) for item in untouched)
            is_reachable = mount.get("RW") and within(real, source) and not is_system_path(source)
            if mounted or is_reachable and file_access.is_open([real]):
                hint = "stop the container, or use --to FOLDER"
                if mount.get("RW"):
                    hint += f", or run `rpiomega restore volume {mount_name(mount)} --force`"
                raise RestoreError("in_use", f"used by container {container['Names'][0].lstrip('/')}", hint, target)


def _find_path(
    repository: Repository, names: list[str], at: float | None, ids: tuple[str, ...]
) -> tuple[dict[str, Any], str, dict[str, int]]:
    """Return the snapshot, the one of a path's `names` that it has, and the path's {"files", "bytes"}."""
    snapshots = history.snapshots(repository, ids)
    path = names[0]

    def covers(snapshot: dict[str, Any]) -> bool:
        return any(catalog.covers(snapshot, name) for name in names)

    older = catalog.select(snapshots, covers, path, at)
    for name in names:
        with contextlib.suppress(RestoreError):
            return older[0], name, fetch.measure(history.source(older[0]), older[0], name)
    cause = f"not in the snapshot from {catalog.format_time(catalog.time_of(older[0]))}"
    hint = f"check the path; it was also looked for in up to {SEARCH_DEPTH} earlier snapshots: `rpiomega backup list`"
    if ids:
        hint = "choose an earlier backup with --at; see `rpiomega backup list --app APP`"
    for snapshot in older[1 : SEARCH_DEPTH + 1]:
        if any(fetch.contains(history.source(snapshot), snapshot, name) for name in names):
            hint = f"use --at '{catalog.format_time(catalog.time_of(snapshot))}', the last snapshot that contains it"
            break
    raise RestoreError("not_found", cause, hint, path)


def _file_actions(report: RestoreReport, folder: str) -> list[str]:
    actions = [] if os.path.isdir(folder) else [f"create directory {folder}"]
    size = f"{report.files} {'entry' if report.files == 1 else 'entries'}, {report.bytes} bytes"
    actions.append(f"restore {report.target} ({size}) from the snapshot of {catalog.format_time(report.time)}")
    return actions
