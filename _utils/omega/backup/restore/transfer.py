"""Copies an app's snapshots from a former node's repository to that of its current node.

The current node gets neither the other's password nor other apps' data. The former node may have forged the snapshots'
tags and paths, so the copies get a host name that hides them from all but a restore by ID; see `is_transferred`.
Retention deletes them.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection
from typing import Any

from omega.backup import history
from omega.backup.restore import fetch
from omega.repository import catalog, restic
from omega.repository.errors import RestoreError
from omega.repository.restic import Repository
from omega.repository.snapshots import TRANSFER_HOST
from omega.system import job


def transfer(
    source: Repository, destination: Repository, ids: Collection[str], volumes: Collection[str], path: str = ""
) -> list[str]:
    """On the master, copy snapshots, and return their IDs in `destination`, which is on the same target.

    :param volumes: of the app; a snapshot also has those of other apps if they share a host path with it
    :param path: copy only this file or directory of the app, as for `fetch.saved_path`
    :raises RestoreError: not_found, damaged
    :raises ResticError: see `restic.run`
    """
    host = TRANSFER_HOST + secrets.token_hex(8)
    for snapshot in history.snapshots(source, ids):
        excludes = [f"--exclude={pattern}" for pattern in _excludes(snapshot, volumes, path)]
        # Without --forget, this adds a snapshot, and keeps the original.
        restic.run(source, ["rewrite", "--new-host", host, *excludes, snapshot["id"]])

    job.progress("copying the backup")
    origin = ["--from-repo", source.url, "--from-password-file", source.password_file]
    restic.run(destination, ["copy", "--no-lock", "--host", host, *origin])  # --no-lock is for the source
    copies = [snapshot["id"] for snapshot in restic.snapshots(destination) if snapshot.get("hostname") == host]
    if len(copies) != len(ids):
        raise RestoreError("damaged", f"{len(copies)} of {len(ids)} snapshots were copied", "run the command again")
    return copies


def _excludes(snapshot: dict[str, Any], volumes: Collection[str], path: str) -> list[str]:
    manifest_paths = set(snapshot["paths"]).difference(catalog.data_paths(snapshot))
    if path:
        return fetch.all_but({fetch.saved_path(snapshot, path), *manifest_paths})
    if set(catalog.volumes_of(snapshot)) <= set(volumes) or catalog.mode_of(snapshot) == "dump":
        return []
    saved = fetch.read_manifest(history.source(snapshot), snapshot).get("volumes", [])
    own_paths = {volume["data"] for volume in saved if volume["name"] in volumes and volume.get("data")}
    return fetch.all_but(own_paths | manifest_paths)
