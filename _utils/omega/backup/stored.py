"""Measures repositories in the bucket, including hidden file versions, which B2 bills too.

Each backup measures its own repository when it has finished. The master measures all, including those of removed nodes.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from omega.backup import bucket_list, state
from omega.backup.bucket_list import FileVersion
from omega.backup.config_files import MAINTENANCE
from omega.backup.restic import Repository
from omega.backup.settings import BackupDirs
from omega.core.errors import Failure

_URL = re.compile(r"s3:(?P<endpoint>https?://[^/]+)/(?P<bucket>[^/]+)/(?P<folder>.+)/(?P<node>[^/]+)/?")


def with_key_hint(repository: Repository, dirs: BackupDirs) -> Repository:
    """Return the repository with the ID of its key, if an earlier backup has recorded the ID."""
    nodes = (state.read(dirs.state_file).get("stored") or {}).get("nodes") or {}
    entry = nodes.get(repository.url.rstrip("/").rpartition("/")[2]) or {}
    return replace(repository, key=str(entry.get("key") or ""))


def record(dirs: BackupDirs, repository: Repository) -> None:
    """Write the result of `measure` to the state file. A failure is recorded there and does not fail the backup."""
    previous = state.read(dirs.state_file).get("stored") or {}
    try:
        sizes = measure(dirs, repository)
    except (Failure, OSError) as error:
        state.update(dirs.state_file, stored={**previous, "problem": str(error)})
        return
    if sizes:
        state.update(dirs.state_file, stored=sizes)


def measure(dirs: BackupDirs, repository: Repository) -> dict[str, Any] | None:
    """Return ``{"at": Unix time, "nodes": result of sums}``, or None if the repository is not in a bucket.

    :raises Failure: the bucket cannot be listed
    """
    url = _URL.fullmatch(repository.url)
    if not url:
        return None
    folder = f"{url['folder']}/"
    maintenance_key = os.path.join(dirs.settings, MAINTENANCE, "aws")
    if os.path.exists(maintenance_key):
        prefix, key = folder, maintenance_key
    else:
        prefix, key = f"{folder}{url['node']}/", repository.aws_file
    versions = bucket_list.versions(url["endpoint"], url["bucket"], prefix, key, repository.region)
    return {"at": int(time.time()), "nodes": sums(versions, folder)}


def sums(versions: Iterable[FileVersion], folder: str) -> dict[str, dict[str, Any]]:
    """Return the totals of each repository below `folder`.

    :return: node -> ``bytes`` (all versions), ``hidden_bytes`` (hidden or overwritten versions) and ``key`` (ID of
        the oldest key, with which the repository was created)
    """
    totals: dict[str, dict[str, int]] = {}
    keys: dict[str, tuple[str, str]] = {}
    for version in versions:
        node, _, name = version.name[len(folder) :].partition("/")
        total = totals.setdefault(node, {"bytes": 0, "hidden_bytes": 0})
        total["bytes"] += version.size
        if not version.current:
            total["hidden_bytes"] += version.size
        elif name.startswith("keys/"):
            key = (version.time, name.removeprefix("keys/"))
            keys[node] = min(keys.get(node, key), key)
    return {node: {**total, "key": keys.get(node, ("", ""))[1]} for node, total in totals.items()}
