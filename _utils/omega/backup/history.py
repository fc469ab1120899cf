"""Reads a node's snapshots from all generations of its repository that it may open (see `omega.core.generations`)."""

from __future__ import annotations

import os
from collections.abc import Collection
from dataclasses import replace
from typing import Any

from omega.backup import catalog, restic
from omega.backup.errors import ResticError, RestoreError
from omega.backup.restic import Repository
from omega.core import generations, layout

EARLIER = "earlier"  # in the configuration directory: GENERATION/repository and GENERATION/password


def snapshots(repository: Repository, ids: Collection[str] = ()) -> list[dict[str, Any]]:
    """Return rpiomega's snapshots in a repository and in its earlier generations, oldest first; see `source`.

    :param ids: return exactly these snapshots of the repository itself, which may be transferred ones
    :raises RestoreError: not_found: one of `ids` is missing
    :raises ResticError: see `restic.run`
    """
    if not ids:
        return merged(_readable_generations(repository))
    current = replace(repository, folder="")
    found = [{**item, "source": current} for item in restic.snapshots(current) if item["id"] in ids]
    if len(found) != len(ids):
        raise RestoreError("not_found", "a snapshot of that backup no longer exists", "run the command again")
    return found


def merged(repositories: list[Repository]) -> list[dict[str, Any]]:
    """Return rpiomega's snapshots in the generations of one node. Both are oldest first.

    A generation may never have been created, and an old board may have written anything in its place. A generation that
    is missing or does not open is therefore an error only if no other generation is usable.

    :raises ResticError: see `restic.run`
    """
    listed = []
    errors = []
    for generation in repositories:
        try:
            found = restic.snapshots(generation, [catalog.TAG], lock=False)
            listed.append([{**item, "source": generation} for item in found])
        except ResticError as error:
            if error.kind not in ("no_repository", "wrong_password"):
                raise
            errors.append(error)
    for problem in errors:
        if problem.kind == "wrong_password" and not any(listed):
            raise problem
    if errors and not listed:
        raise errors[0]
    return generations.merge(listed)


def source(snapshot: dict[str, Any]) -> Repository:
    """Return the repository that contains a snapshot from `snapshots`, without its earlier generations."""
    repository: Repository = snapshot["source"]
    return repository


def _readable_generations(repository: Repository) -> list[Repository]:
    current = replace(repository, folder="")
    if not repository.folder:
        return [current]
    folder = repository.folder
    if os.path.isdir(layout.BACKUP_LOAN):
        folder = layout.BACKUP_LOAN
        current = replace(current, aws_file=os.path.join(folder, "aws"))
    earlier = os.path.join(folder, EARLIER)
    numbers = filter(str.isdigit, os.listdir(earlier)) if os.path.isdir(earlier) else ()
    return [*(restic.open_folder(current, os.path.join(earlier, name)) for name in sorted(numbers, key=int)), current]
