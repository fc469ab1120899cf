"""
What the master remembers of its unattended updates. One write records an outcome together with its message.

Run as a program, it exits with 0 if there may be work, so that a cluster without such apps does not start Salt.
"""

from __future__ import annotations

import sys
from dataclasses import asdict, dataclass, field
from typing import Optional

from omega.apps.records import record_store
from omega.apps.records.update_notices import Notice
from omega.system import files, formats, layout, schema
from omega.system.errors import Failure

PATH = "/var/lib/rpiomega/auto-update.json"


@dataclass
class OpenUpdate:
    """An update that has begun. `new_images`: with their digests; `changes`: the same for people."""

    app: str
    new_images: list[str]
    changes: str
    settle_attempts: int = 0

    def is_installed(self, record: record_store.AppRecord) -> bool:
        """Return whether a record has the new images."""
        return set(self.new_images) <= set(record.images.values())


@dataclass
class Delay:
    """
    An app that does not have its newest images.

    :param images: those that it has; with others, the delay is over
    :param days: on how many days it was held back; `last_day`: the date of the last
    :param reported: the images for which the owner has heard of a skipped update
    :param notice: the last one, for `rpiomega status`
    """

    images: dict[str, str] = field(default_factory=dict)
    days: int = 0
    last_day: str = ""
    reported: Optional[list[str]] = None
    notice: Optional[Notice] = None


@dataclass
class UnattendedJournal:
    """
    The content of PATH.

    :param attempt: the update whose outcome is not known yet
    :param updated: {app: its changes}, for the message at the end of the run
    :param outbox: the notices that Alertmanager has not accepted yet
    :param failed: {app: the new images of each of its failed updates}
    """

    attempt: Optional[OpenUpdate] = None
    updated: dict[str, str] = field(default_factory=dict)
    outbox: list[Notice] = field(default_factory=list)
    failed: dict[str, list[list[str]]] = field(default_factory=dict)
    delays: dict[str, Delay] = field(default_factory=dict)

    def track(self, app: str, images: dict[str, str]) -> None:
        """Begin a new delay unless the app still has the images of its last one."""
        if app not in self.delays or self.delays[app].images != images:
            self.delays[app] = Delay(images)

    def keep_only(self, apps: list[str]) -> None:
        """Forget the apps that were removed, or are no longer updated unattended."""
        self.failed = {app: failed for app, failed in self.failed.items() if app in apps}
        self.delays = {app: delay for app, delay in self.delays.items() if app in apps}


def read() -> UnattendedJournal:
    """Return the journal; an empty one if there is no file. Raise `record_store.DamagedRecord`."""
    text = files.read(PATH)
    if text is None:
        return UnattendedJournal()
    try:
        return schema.decode(UnattendedJournal, formats.UNATTENDED_JOURNAL.loads(text, PATH), PATH)
    except ValueError:
        raise record_store.DamagedRecord(PATH) from None


def write(journal: UnattendedJournal) -> None:
    """Save the journal. Raise Failure."""
    try:
        files.write(PATH, formats.UNATTENDED_JOURNAL.dumps(asdict(journal)), 0o600)
    except OSError as error:
        raise Failure(f"cannot write {PATH}: {error.strerror}", "see `df -h` on the master") from None


def open_problems() -> list[Notice]:
    """Return the last notice of each app that the owner has neither updated nor switched off since."""
    try:
        delays = read().delays
    except record_store.DamagedRecord:  # it is a finding of its own
        return []
    problems = []
    for app, record in record_store.intact_apps(record_store.read_all(layout.SECRETS)).items():
        delay = delays.get(app)
        if delay and delay.notice and record.auto_update and record.images == delay.images:
            problems.append(delay.notice)
    return problems


if __name__ == "__main__":
    sys.exit(0 if record_store.auto_updated(layout.SECRETS) or read() != UnattendedJournal() else 1)
