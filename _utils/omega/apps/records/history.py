"""
The numbered list of an app's deployments, updates, rollbacks and restores, on the master. It has no secrets.

An entry names its version by ID; `record_store` keeps the record of that version beside this list.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Collection
from dataclasses import asdict, dataclass, replace

from omega.apps.records import record_store
from omega.system import files, formats, schema
from omega.system.errors import Failure

DEPLOY = "deploy"
UPDATE = "update"
AUTOMATIC = "automatic"
ROLLBACK = "rollback"
RESTORE = "restore"

OK = "ok"
FAILED = "failed"
UNCONFIRMED = "unconfirmed"  # the command has not seen the result: it was interrupted, or the version was slow


@dataclass(frozen=True)
class HistoryEntry:
    """
    One attempt to start a version.

    :param time: the Unix time of its start, which identifies it
    :param origin: DEPLOY, UPDATE, AUTOMATIC, ROLLBACK or RESTORE
    :param outcome: OK, FAILED or UNCONFIRMED
    :param version: `AppVersion.id`
    :param images: {service: its image, with the digest}
    :param releases: {service: its image for people, such as "nginx 1.25.4"}
    :param author: USER@HOST of the command; "" if that is not known
    """

    number: int
    time: float
    origin: str
    outcome: str
    version: str
    images: dict[str, str]
    releases: dict[str, str]
    author: str = ""


def author() -> str:
    """Return `HistoryEntry.author` for this process."""
    user = os.environ.get("SUDO_USER") or os.environ.get("USER") or f"uid{os.getuid()}"
    return f"{user}@{socket.gethostname()}"


def read(secrets: str, app: str) -> list[HistoryEntry]:
    """Return an app's entries in the secrets folder, the oldest first. Raise `record_store.DamagedRecord`."""
    path = path_of(secrets, app)
    text = files.read(path)
    if text is None:
        return []
    try:
        return list(schema.decode(list[HistoryEntry], formats.APP_HISTORY.loads(text, path), "history"))
    except ValueError:
        raise record_store.DamagedRecord(path) from None


def append(secrets: str, app: str, entry: HistoryEntry, current: str) -> None:
    """Save `with_entry`. `current`: as for `settled`. The caller holds the app's lock. Raise Failure."""
    entries = with_entry(read(secrets, app), entry, current)
    try:
        record_store.create_history(secrets, app)
        files.write(path_of(secrets, app), formats.APP_HISTORY.dumps(entries, default=asdict), 0o600, secrets)
    except OSError as error:
        raise Failure(f"cannot write the history of {app}: {error}", "see `df -h` on the master") from None


def with_entry(entries: list[HistoryEntry], entry: HistoryEntry, current: str) -> list[HistoryEntry]:
    """Return the entries with a new one under the next number, or with the outcome of the last one."""
    if entries and entries[-1].time == entry.time:
        return [*entries[:-1], replace(entry, number=entries[-1].number)]
    number = entries[-1].number + 1 if entries else 1
    entries = [*settled(entries, current), replace(entry, number=number)]
    # Failures must not displace the versions that have worked.
    failed = [item for item in entries if item.outcome == FAILED]
    others = [item for item in entries if item.outcome != FAILED]
    kept = failed[-record_store.HISTORY_LENGTH :] + others[-record_store.HISTORY_LENGTH :]
    return sorted(kept, key=lambda item: item.number)


def settled(entries: list[HistoryEntry], current: str) -> list[HistoryEntry]:
    """Return the entries, of which an unconfirmed last one has failed unless `current` is the ID of its version."""
    if entries and entries[-1].outcome == UNCONFIRMED and entries[-1].version != current:
        return [*entries[:-1], replace(entries[-1], outcome=FAILED)]
    return entries


def release_at(entries: list[HistoryEntry], moment: float) -> float:
    """Return the `time` of the last entry that had begun at a Unix time; 0 if there is none."""
    return max((entry.time for entry in entries if entry.time <= moment), default=0.0)


def failure_of(entries: list[HistoryEntry], images: Collection[str]) -> HistoryEntry | None:
    """Return the last attempt with exactly these images, if it has failed."""
    attempts = [entry for entry in entries if set(entry.images.values()) == set(images)]
    return attempts[-1] if attempts and attempts[-1].outcome == FAILED else None


def path_of(secrets: str, app: str) -> str:
    """Return the file of an app's entries."""
    return record_store.history_path(secrets, app, "index.json")
