"""Reads a node's snapshots from all generations of its repository that it may open (see
`omega.repository.generations`)."""

from __future__ import annotations

import contextvars
import os
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

from omega.repository import backup_targets, catalog, generations, restic
from omega.repository.errors import ResticError, RestoreError
from omega.repository.restic import Repository
from omega.system import job, layout
from omega.system.errors import Failure

EARLIER = "earlier"  # in the configuration directory: GENERATION/repository and GENERATION/password


def snapshots(repository: Repository, ids: Collection[str] = ()) -> list[dict[str, Any]]:
    """Return rpiomega's snapshots on all targets and in all generations, oldest first; see `source`.

    :param ids: return exactly these snapshots of the current generation, which may be transferred ones
    :raises RestoreError: not_found: one of `ids` is missing
    :raises ResticError: see `restic.run`
    """
    if not ids:
        return from_targets([_readable_generations(target) for target in restic.targets(repository)])
    problem: Failure = RestoreError("not_found", "a snapshot of that backup no longer exists", "run the command again")
    for target in restic.targets(repository):
        current = replace(target, folder="")
        try:
            listed = restic.snapshots(current, lock=False)
        except ResticError as error:
            problem = error
            continue
        found = [{**item, "source": current} for item in listed if item["id"] in ids]
        if len(found) == len(ids):
            return found
    raise problem


def from_targets(targets: list[list[Repository]]) -> list[dict[str, Any]]:
    """Return rpiomega's snapshots of one node, oldest first. `targets`: its generations on each, nearest first.

    :raises ResticError: a target cannot be read, and no other has a snapshot. If another has, the user gets a note
    """
    if len(targets) == 1:
        return merged(targets[0])
    with ThreadPoolExecutor() as workers:
        listings = {
            repositories[0].target: workers.submit(contextvars.copy_context().run, _list_briefly, repositories)
            for repositories in filter(None, targets)
        }
    listed = []
    errors = {}
    for target, listing in listings.items():
        try:
            listed.append(listing.result())
        except ResticError as error:
            errors[target] = error
    if errors and not any(listed):
        raise min(errors.values(), key=lambda error: error.transient)  # the workstation can remedy a denied key
    for target, problem in errors.items():
        job.note(f"skipped the {target}, which may have newer backups: {problem.message}")
    return backup_targets.merge(listed)


def _list_briefly(repositories: list[Repository]) -> list[dict[str, Any]]:
    """Return `merged`, without a long wait for a target that is down."""
    restic.require_reachable(repositories[0])
    return merged(repositories, restic.SHORT_RETRY)


def merged(repositories: list[Repository], retry_seconds: float = 0) -> list[dict[str, Any]]:
    """Return rpiomega's snapshots in the generations of one node. Both are oldest first.

    A generation may never have been created, and an old board may have written anything in its place. A generation that
    is missing or does not open is therefore an error only if no other generation is usable.

    :raises ResticError: see `restic.run`
    """
    listed = []
    errors = []
    for generation in repositories:
        try:
            impatient = replace(generation, retry_seconds=retry_seconds or generation.retry_seconds)
            found = restic.snapshots(impatient, [catalog.TAG], lock=False)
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
    earlier = _earlier_folders(repository.folder)
    if os.path.isdir(layout.BACKUP_LOAN):
        loan = restic.target_folder(layout.BACKUP_LOAN, repository.target)
        current = restic.with_credentials(current, loan)
        earlier.update(_earlier_folders(loan))
    return [*(restic.open_folder(current, earlier[number]) for number in sorted(earlier)), current]


def _earlier_folders(folder: str) -> dict[int, str]:
    parent = os.path.join(folder, EARLIER)
    names = os.listdir(parent) if os.path.isdir(parent) else []
    return {int(name): os.path.join(parent, name) for name in names if name.isdigit()}
