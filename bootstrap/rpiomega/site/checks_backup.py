"""Validation rules for the `backup` section that involve several keys."""

from __future__ import annotations

from collections.abc import Iterator

from omega.system import layout
from omega.system.service_data import within
from rpiomega.site.backup import Restic
from rpiomega.site.errors import KeyPath, Problem
from rpiomega.site.schema import Site

VIRTUAL_FILESYSTEMS = ("/proc", "/sys", "/dev", "/run")


def problems(site: Site) -> Iterator[Problem]:
    """Yield the problems in the backup settings of a site that has passed schema validation."""
    yield from _paths(site)
    backup = site.backup
    if backup.disk and backup.node and backup.node not in site.home_nodes:
        hint = f"use one of {', '.join(site.home_nodes)}, or remove this key to use the master"
        yield Problem(("backup", "node"), "unknown_node", f"{backup.node} is not a node at home", hint)
    if backup.immutable > backup.hidden_days:
        cause = f"{backup.hidden_days} is less than backup.immutable, before which B2 cannot delete a file"
        yield Problem(("backup", "hidden_days"), "range", cause, f"use at least {backup.immutable}")
    if backup.restic.version != Restic().version and not backup.restic.sha256:
        cause = f"no checksum is known for restic {backup.restic.version}"
        hint = "set backup.restic.sha256 to {arm64: ...} from the release's SHA256SUMS"
        yield Problem(("backup", "restic", "version"), "missing", cause, hint)


def _backup_paths(site: Site) -> Iterator[tuple[KeyPath, str]]:
    for index, path in enumerate(site.backup.paths):
        yield ("backup", "paths", index), path
    for name, node in site.nodes.items():
        for index, path in enumerate(node.backup.paths):
            yield ("nodes", name, "backup", "paths", index), path


def _paths(site: Site) -> Iterator[Problem]:
    configured = [site.docker.data_root, *(node.docker.data_root for node in site.nodes.values())]
    data_roots = sorted({root or layout.DEFAULT_DOCKER_ROOT for root in configured})
    excluded = {pattern.rstrip("/") for pattern in site.backup.exclude}
    for key, path in _backup_paths(site):
        for root in data_roots:
            if within(path, root):
                cause = f"{path} is in Docker's data root, which cannot be copied consistently"
                yield Problem(key, "in_data_root", cause, "remove it: volumes are backed up separately")
            elif within(root, path) and root not in excluded:
                cause = f"{path} contains Docker's data root {root}, which cannot be copied consistently"
                hint = f"add {root} to backup.exclude, or list subdirectories of {path}"
                yield Problem(key, "contains_data_root", cause, hint)
        if any(within(path, mount) for mount in VIRTUAL_FILESYSTEMS):
            yield Problem(key, "virtual_filesystem", f"{path} is on a virtual file system", "remove it")
