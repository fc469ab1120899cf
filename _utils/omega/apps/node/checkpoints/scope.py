"""Decides which paths a checkpoint covers. Returning to it must not undo the writes of anybody but the app."""

from __future__ import annotations

import json
import os
import re
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from omega.apps import mounts as app_mounts
from omega.apps import naming
from omega.apps.node import runtime
from omega.apps.trees import Tree
from omega.apps.version import AppVersion
from omega.core import files, layout, mounts, service_data
from omega.core.service_data import within

BACKUP_LABEL = "rpiomega.backup"  # see omega.backup.modes
# {configuration of a file server: the pattern of a shared directory}; smb.conf(5) and exports(5).
FILE_SERVERS = {"/etc/samba/smb.conf": r'(?m)^\s*path\s*=\s*"?(/[^"\n]*)', "/etc/exports": r"(?m)^(/\S+)"}
_COMMON_DIRECTORY = re.compile(r"/(home(/[^/]+)?|media|mnt|opt|root|srv|usr)")


@dataclass(frozen=True)
class Scope:
    """The `trees` to save, the app's folder first, and `Proposal.uncovered`. `has_data`: a mount is covered."""

    trees: list[Tree]
    has_data: bool
    uncovered: dict[str, str] = field(default_factory=dict)


def of(version: AppVersion) -> Scope:
    """Return the scope for a version on this node. Raise Failure if an app could have redirected one of its paths."""
    folder = os.path.realpath(naming.folder_of(version.name))
    data = _data_paths(version)
    foreign = foreign_paths(version.name) | _opted_out(version)
    uncovered = dict.fromkeys(_remote_volumes(version), "it is not on this node's disks")
    covered = []
    for path in data:
        if reason := _reason_to_skip(path, folder, foreign):
            uncovered[path] = reason
        else:
            covered.append(path)

    other_disks = [point for point in mounts.known("1") if not any(within(path, point) for path in covered)]
    skipped = dict.fromkeys(other_disks, "it is another file system") | foreign | uncovered
    disposable = [os.path.realpath(path) for path, use in version.paths().items() if use == service_data.DISPOSABLE]
    unneeded = [path for path in disposable if not any(within(own, path) for own in covered)]
    unneeded.append(os.path.realpath(naming.incoming_of(version.name)))
    unneeded.append(os.path.realpath(naming.replaced_files_of(version.name)))

    trees: list[Tree] = []
    for root in (folder, *covered):
        if not any(within(root, tree.path) for tree in trees):
            trees.append(excluding(Tree(root), [*skipped, *unneeded]))
            uncovered |= {path: reason for path, reason in skipped.items() if _is_below(path, root)}
    return Scope(trees, bool(covered), uncovered)


def excluding(tree: Tree, paths: list[str]) -> Tree:
    """Return a tree without those of these absolute paths that are below it."""
    names = {os.path.relpath(path, tree.path) for path in paths if _is_below(path, tree.path)}
    return Tree(tree.path, sorted({*tree.excluded, *names}))


def changed_by(version: AppVersion, trees: list[Tree]) -> list[Tree]:
    """Return a checkpoint's trees without the paths that a later version cannot write, or has labelled as shared."""
    uses = [(os.path.realpath(path), use) for path, use in version.paths().items()]
    shared = [path for path, use in uses if use == service_data.SHARED]
    written = [path for path, use in uses if use != "read-only"]
    written += filter(None, map(_directory_of, _written_volumes(version)))
    changed = trees[:1]  # a release itself changes the app's folder
    for tree in trees[1:]:
        is_shared = any(within(tree.path, path) for path in shared)
        if not is_shared and any(app_mounts.overlap(tree.path, path) for path in written):
            changed.append(tree)
    return [excluding(tree, shared) for tree in changed]


def foreign_paths(app: str) -> dict[str, str]:
    """Return {path: who else writes there} for this node."""
    found = {}
    for container in runtime.containers():
        labels = container["Labels"]
        if labels.get(naming.APP_LABEL) == app or naming.SUPERVISOR_LABEL in labels:
            continue
        for mount in container["Mounts"]:
            if mount.get("RW") and mount.get("Source"):
                found[mount["Source"]] = f"the container {container['Names'][0].lstrip('/')} writes there too"
    for other, mounted in runtime.installed_mounts().items():
        if other != app:
            found |= {mount.path: f"{other} writes there too" for mount in mounted if mount.writable}
    for configuration, pattern in FILE_SERVERS.items():
        for path in re.findall(pattern, files.read(configuration) or ""):
            found[path.strip()] = f"{configuration} shares it"
    if backups := app_mounts.backup_folder():
        found[backups] = "it holds the cluster's backups"
    return {os.path.realpath(path): who for path, who in found.items() if not service_data.is_system_path(path)}


def _reason_to_skip(path: str, folder: str, foreign: dict[str, str]) -> str:
    for other, reason in foreign.items():
        # A file manager that sees the folders of all apps must not take their protection away.
        sees_whole_folder = within(path, folder) and within(folder, other)
        if within(path, other) and not sees_whole_folder:
            return reason
    if _COMMON_DIRECTORY.fullmatch(path) or _is_below(folder, path):
        return "people and other programs write there too"
    mounted = mounts.known("1")
    points = [point for point in mounted if within(path, point)]
    kind = mounted[max(points, key=len)] if points else ""
    is_remote = kind.removeprefix("fuse.") in (*service_data.NETWORK_FILE_SYSTEMS, "rclone", "s3fs")
    if is_remote and not within(path, folder):
        return f"other machines may write to this {kind} share"
    return ""


def _data_paths(version: AppVersion) -> list[str]:
    """Return where the writable mounts of a version lead, each directory before its contents."""
    installed = [mount for mounted in runtime.installed_mounts().values() for mount in mounted]
    written = [path for path, use in version.paths().items() if use in ("data", service_data.SHARED)]
    paths = {app_mounts.resolve_trusted(path, installed) for path in written}
    paths |= {_directory_of(name) for name in _written_volumes(version) & set(version.external("volumes"))}
    return sorted(path for path in paths if os.path.isdir(path) or os.path.isfile(path))


def _written_volumes(version: AppVersion) -> set[str]:
    mounted = [mount for service in version.services.values() for mount in service["volumes"]]
    keys = [mount["source"] for mount in mounted if mount["type"] == "volume" and not mount.get("read_only")]
    return {version.compose["volumes"][key]["name"] for key in keys}


def _remote_volumes(version: AppVersion) -> list[str]:
    own = {volume["name"] for volume in version.own_volumes()}
    return sorted(name for name in _written_volumes(version) - own if not _directory_of(name))


def _directory_of(name: str) -> str:
    """Return the directory of a Docker volume; "" if it is absent, or mounts a share or a device."""
    volume = runtime.engine("GET", f"/volumes/{quote(name)}")
    if not volume or volume.get("Driver", "local") != "local":
        return ""
    directory = service_data.bound_folder(volume["Options"]) if volume["Options"] else volume["Mountpoint"]
    return os.path.realpath(directory) if directory else ""


def _opted_out(version: AppVersion) -> dict[str, str]:
    """Return {path: reason} for what the owner has marked as shared, or keeps out of the backups."""
    site_modes = _backup_settings().get("volumes") or {}
    modes = {}
    for path in version.data_paths():
        users = [service for name, service in version.services.items() if path in version.mounted_by(name)]
        if {service["labels"].get(BACKUP_LABEL) for service in users} - {None} == {"no"}:
            modes[path] = "no"
    for volume in version.compose["volumes"].values():
        if mode := site_modes.get(volume["name"]) or volume.get("labels", {}).get(BACKUP_LABEL):
            modes[_directory_of(volume["name"])] = mode
    modes |= site_modes

    reasons = {path: "its backup mode is `no`" for path, mode in modes.items() if mode == "no"}
    reasons |= {path: "it is labelled as shared" for path, use in version.paths().items() if use == service_data.SHARED}
    return {os.path.realpath(path): reason for path, reason in reasons.items() if path.startswith("/")}


def _backup_settings() -> dict[str, Any]:
    return dict(json.loads(files.read(layout.BACKUP_SETTINGS) or "{}"))


def _is_below(path: str, directory: str) -> bool:
    return path != directory and within(path, directory)
