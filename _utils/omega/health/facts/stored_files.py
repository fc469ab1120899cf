"""Finds a node's stored files that can no longer be read, and that no other check reports."""

from __future__ import annotations

import contextlib
import glob
import json
import os
from collections.abc import Callable, Iterator

from omega.agent.board import Board
from omega.apps.data import store
from omega.apps.records import history, placement_history, record_store, update_journal
from omega.apps.run import runtime
from omega.health.facts.model import JOURNAL, KEPT, LIST, RECORD, STATE, DamagedFile
from omega.system import files, formats, layout
from omega.system.errors import Failure

_JSON_FILES = {
    f"{layout.APP_RELEASES}/*": JOURNAL,
    f"{layout.ORIGINALS}/*.json": JOURNAL,
    f"{layout.BACKUP_STATE}/restores/*.json": JOURNAL,
    f"{layout.BACKUP_STATE}/snapshots-*.json": LIST,
    f"{layout.BACKUP_CONFIG}/repositories.json": LIST,
    f"{layout.APP_DATA}/*/{runtime.STATE_FILE}": STATE,
    f"{layout.SECRETS}/consul/revoked.json": LIST,
    f"{layout.SECRETS}/stacks/*.history/sources-summary.json": LIST,
    layout.UPGRADE_JOURNAL: JOURNAL,
    "/var/lib/rpiomega/evictions/*.json": JOURNAL,
}


def find(board: Board) -> list[DamagedFile]:
    """Return the damaged files of a node."""
    found = list(_of_deployments(board.path(layout.SECRETS)))
    if board.live and _is_damaged(update_journal.read):
        found.append(DamagedFile(update_journal.PATH, LIST))
    for path in sorted(glob.glob(board.path(f"{layout.APP_DATA}/*.kept/*.json"))):
        text = files.read(path)
        if text is not None and _is_damaged(store.parse, text, path):
            found.append(DamagedFile(path, KEPT))
    for pattern, kind in _JSON_FILES.items():
        paths = sorted(glob.glob(board.path(pattern)))
        found += [DamagedFile(path, kind) for path in paths if not _is_json(path)]
    return found


def _of_deployments(secrets: str) -> Iterator[DamagedFile]:
    for name, text in record_store.read_all(secrets).items():
        if _is_damaged(record_store.parse, text):
            yield DamagedFile(record_store.path(secrets, name), RECORD, _intact_copy(secrets, name))
        if _is_damaged(history.read, secrets, name):
            yield DamagedFile(history.path_of(secrets, name), LIST)
        placements = record_store.placement_history_path(secrets, name)
        if os.path.exists(placements) and _is_damaged(placement_history.read, placements):
            yield DamagedFile(placements, LIST)


def _intact_copy(secrets: str, app: str) -> str:
    """Return the history's record of the last version that has started, or ""."""
    with contextlib.suppress(Failure):
        started = [entry for entry in history.read(secrets, app) if entry.outcome == history.OK]
        if started and record_store.read_earlier(secrets, app, started[-1].version):
            return record_store.history_path(secrets, app, started[-1].version)
    return ""


def _is_damaged(read: Callable[..., object], *arguments: str) -> bool:
    try:
        read(*arguments)
    except formats.NewerFormat:
        return False
    except (Failure, ValueError):
        return True
    return False


def _is_json(path: str) -> bool:
    text = files.read(path)
    if text is None:  # it was just deleted
        return True
    try:
        json.loads(text)
    except ValueError:
        return False
    return True
