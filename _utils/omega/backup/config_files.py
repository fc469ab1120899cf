"""Renders a node's backup configuration in /etc/rpiomega/backup from the pillar.

Scheduled backups read only these files, so they work without the Salt master. On the master, the ``maintenance``
subdirectory holds the credentials for maintaining the repositories of all nodes.

The bucket's files are in the directory itself. The subdirectory ``disk`` has the same layout for the disk, with
``login`` and ``ca.pem`` in place of ``aws``.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from typing import Any

from omega.apps.model import built_images
from omega.backup.history import EARLIER
from omega.backup.settings import BackupSettings
from omega.board.site import nodes as site_nodes
from omega.repository.backup_targets import DISK
from omega.system import files
from omega.system.errors import Failure

MAINTENANCE = "maintenance"


def render(name: str, site: dict[str, Any], secrets: Mapping[str, Any], settings: Mapping[str, Any]) -> dict[str, str]:
    """Return the configuration files of node `name` as {relative path: content}.

    :param site: the site file's content
    :param secrets: this node's ``rpiomega_secrets`` pillar
    :param settings: the site's ``backup`` section merged over the defaults
    :raises Failure: the pillar has no backup secrets, or reports a problem with them
    """
    credentials = secrets.get("backup") or {}
    if not credentials:
        cause = f"the pillar of {name} has no backup secrets"
        raise Failure(cause, "run `salt-call saltutil.refresh_pillar` and check the master's log")
    if "problem" in credentials:
        raise Failure(credentials["problem"])
    master = "recovery" in credentials
    node_settings = {
        **settings,
        "paths": backup_paths(name, site, settings, has_registry=master and "registry" in secrets),
        "node": name,
        "cluster": site.get("cluster", ""),
        "roles": site_nodes.roles(site, name),
        "region": credentials.get("region", ""),
        "master": master,
    }
    rendered = {"settings.json": json.dumps(node_settings, indent=1, sort_keys=True) + "\n"}
    if master:
        rendered[f"{MAINTENANCE}/recovery"] = credentials["recovery"] + "\n"
    if "repository" in credentials:
        rendered.update(_target_files("", credentials))
    if DISK in credentials:
        rendered.update(_target_files(f"{DISK}/", credentials[DISK]))
    return rendered


def backup_paths(name: str, site: dict[str, Any], settings: Mapping[str, Any], has_registry: bool = False) -> list[str]:
    """Return the paths that a node backs up: /home and /etc unless excluded, plus the site's and the node's paths.

    :param has_registry: the node has the built images, which are also backed up unless excluded
    """
    excluded = {pattern.rstrip("/") for pattern in settings.get("exclude") or ()}
    node_backup = (site_nodes.nodes(site).get(name) or {}).get("backup") or {}
    defaults = [*BackupSettings.paths, built_images.STORAGE] if has_registry else list(BackupSettings.paths)
    defaults = [path for path in defaults if path not in excluded]
    return list(dict.fromkeys([*defaults, *(settings.get("paths") or ()), *(node_backup.get("paths") or ())]))


def diff(folder: str, desired: Mapping[str, str]) -> dict[str, str]:
    """Return the changes needed below `folder` as {path: "written", "mode" or "removed"}, without applying them.

    Unmanaged files directly in `folder` are left alone; unexpected files in our subdirectories are removed.
    """
    changes = {}
    for directory in sorted({os.path.dirname(os.path.join(folder, path)) for path in desired} | {folder}):
        if files.mode_of(directory) not in (None, 0o700):
            changes[directory] = "mode"
    for path, text in desired.items():
        full_path = os.path.join(folder, path)
        if files.read(full_path) != text:
            changes[full_path] = "written"
        elif files.mode_of(full_path) != 0o600:
            changes[full_path] = "mode"
    for full_path in _existing_files(folder):
        if os.path.relpath(full_path, folder) not in desired and _is_managed(os.path.relpath(full_path, folder)):
            changes[full_path] = "removed"
    return changes


def apply(folder: str, desired: Mapping[str, str], changes: Mapping[str, str]) -> None:
    """Apply the changes returned by `diff`. Directories get mode 0700, files 0600."""
    for path in desired:
        _create_directory(os.path.dirname(os.path.join(folder, path)), folder)
    for path, change in changes.items():
        if change == "written":
            files.write(path, desired[os.path.relpath(path, folder)], 0o600)
        elif change == "removed":
            files.remove(path)
        else:
            os.chmod(path, 0o700 if os.path.isdir(path) else 0o600)
    _remove_empty_directories(folder)


def _target_files(prefix: str, secrets: Mapping[str, Any]) -> dict[str, str]:
    """Return the files of one target. `secrets`: see `omega.cluster.secrets.backup.read`."""
    folders = {"": secrets, f"{MAINTENANCE}/": secrets.get("maintenance") or {}}
    for generation, access in (secrets.get("earlier") or {}).items():
        folders[f"{EARLIER}/{generation}/"] = access
    for name, access in (secrets.get("retired") or {}).items():
        folders[f"{MAINTENANCE}/retired/{name}/"] = access
    for node, url in (secrets.get("urls") or {}).items():
        folders[f"{MAINTENANCE}/nodes/{node}/"] = {"repository": url, "password": secrets["passwords"][node]}
    return {
        prefix + folder + name: text for folder, access in folders.items() for name, text in _files_of(access).items()
    }


def _files_of(access: Mapping[str, Any]) -> dict[str, str]:
    rendered = {name: access[name] + "\n" for name in ("repository", "password", "login", "ca.pem") if name in access}
    if "key" in access:
        rendered["aws"] = _aws_credentials(access)
    return rendered


def _aws_credentials(key: Mapping[str, str]) -> str:
    return f"[default]\naws_access_key_id = {key['key_id']}\naws_secret_access_key = {key['key']}\n"


def _is_managed(path: str) -> bool:
    return path.split("/")[0] in ("repository", "password", "aws", "settings.json", MAINTENANCE, EARLIER, DISK)


def _existing_files(folder: str) -> list[str]:
    return [os.path.join(directory, name) for directory, _, names in os.walk(folder) for name in sorted(names)]


def _create_directory(path: str, top: str) -> None:
    if path != top:
        _create_directory(os.path.dirname(path), top)
    if not os.path.isdir(path):
        os.makedirs(path, mode=0o700)


def _remove_empty_directories(folder: str) -> None:
    """Remove empty directories bottom-up, including `folder` itself."""
    for directory, _, _ in os.walk(folder, topdown=False):
        if not os.listdir(directory):
            os.rmdir(directory)
