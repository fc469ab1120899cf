"""
The newest record of an app that this manager has seen, on its own card.

Consul goes back in time when a snapshot is restored or a key is deleted. Any two quorums share a manager, which then
remembers a newer record, and `Member.refresh` writes that one back.
"""

from __future__ import annotations

import logging
import os
from dataclasses import asdict

from omega.apps.records import record_store
from omega.replication.protocol import Record
from omega.system import files, formats, layout, schema

# When the owner chooses an app's data, the epoch jumps to the next multiple of this. So the choice outranks the moves
# and failovers that its node may have missed.
ERA = 1000
log = logging.getLogger(__name__)


def is_newer(record: Record, other: Record) -> bool:
    """Return whether `record` comes after `other`."""
    return (record.epoch, record.serial) > (other.epoch, other.serial)


def next_era(epoch: int) -> int:
    """Return the first epoch of the next ERA."""
    return (epoch // ERA + 1) * ERA


def apps() -> list[str]:
    """Return the apps that this node remembers as replicated."""
    names = os.listdir(layout.REPLICA_RECORDS) if os.path.isdir(layout.REPLICA_RECORDS) else []
    return [name for name in names if record_store.NAME.fullmatch(name) and _is_replicated(name)]


def _is_replicated(app: str) -> bool:
    try:
        return bool(Memory(app).record.primary)
    except formats.NewerFormat:
        return True


class Memory:
    """
    The remembered record of one app. Raises NewerFormat if a later release has written it.

    :ivar record: the newest one; empty if there is none
    :ivar saved: the one on the card. It lags behind, because no renewal of a lease may wait for a slow card
    """

    def __init__(self, app: str) -> None:
        self._path = f"{layout.REPLICA_RECORDS}/{app}"
        self.saved = self._load()
        self.record = self.saved

    def save(self, record: Record) -> None:
        """Write a record to the card, unless it is there. Raise OSError."""
        if record != self.saved:
            files.write(self._path, formats.REPLICA.dumps(asdict(record)), 0o600)
            self.saved = record

    def _load(self) -> Record:
        try:
            fields = formats.REPLICA.loads(files.read(self._path) or "{}", self._path)
            return schema.decode(Record, fields, "record", strict=False)
        except (OSError, ValueError) as error:  # the other managers remember it too
            log.warning("%s is ignored: %s", self._path, error)
            return Record()
