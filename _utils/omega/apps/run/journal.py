"""
The durable record of a release that is in progress on this node. `recovery` finishes it after a power cut.

A phase is written before its work begins, and that work can be repeated::

    an update                     SAVING -> STARTING
    a rollback with data          SAVING -> RETURNING -> STARTING
    a restore, a move's target    SAVING -> SETTING_ASIDE -> ARRIVING -> STARTING
    a version that fails          STARTING -> KEEPING -> RETURNING -> RESUMING
    a move's source               LEAVING -> SETTING_ASIDE

After an interruption, SAVING and RETURNING lead back to the previous version. Renames are finished.
"""

from __future__ import annotations

import contextlib
import glob
import os
from dataclasses import asdict, dataclass, field, replace
from typing import Optional

from omega.apps.data.model import Checkpoint
from omega.apps.model.version import AppVersion, Port, WebPort
from omega.system import files, formats, layout, schema
from omega.system.errors import Failure
from omega.system.schema import Name

SAVING = "saving"  # the new version has not run yet
STARTING = "starting"  # it is installed, and the data is its own
KEEPING = "keeping"  # it has failed, and what it wrote is being saved
RETURNING = "returning"  # the data is a mixture, on which no version may start
RESUMING = "resuming"  # the data is that of the previous version, which may have written to it again
SETTING_ASIDE = "setting-aside"  # the present data is being renamed into the checkpoint
ARRIVING = "arriving"  # the source is being renamed into its place
LEAVING = "leaving"  # the data is complete, but a move is copying it, and another node may have newer data
RENAMING = (SETTING_ASIDE, ARRIVING)
MIXED = (KEEPING, RETURNING, *RENAMING)
UNSETTLED = (STARTING, *MIXED)  # the data must not be copied as if it were good
RESERVE = 64 << 20  # bytes that let a rollback begin after the new version has filled the card


class DamagedJournal(Failure):
    """Nothing tells whether the app's data is a mixture, so no version may start on it."""


@dataclass(frozen=True)
class ReleaseJournal:
    """
    A release from `previous` to `version`.

    :param timeout: as in `release.ReleaseOptions`, like `unattended`
    :param stopped: the services that the owner had stopped
    :param pages: the ports at which the previous version answered HTTP, so that the new one must
    :param ports: the same for any protocol; see `omega.apps.run.ports`
    :param checkpoint: the data of the previous version
    :param source: the data that ARRIVING brings; None if the app leaves this node
    :param failed: where KEEPING sets the data aside
    :param unsaved: why KEEPING could not copy the data
    :param release: as in `Checkpoint`
    :param starts: False if the release ends when the data is in place
    :param target: the node for which the app is LEAVING
    """

    phase: str
    previous: AppVersion
    version: AppVersion
    timeout: float
    unattended: bool = False
    stopped: list[str] = field(default_factory=list)
    pages: list[WebPort] = field(default_factory=list)
    ports: list[Port] = field(default_factory=list)
    checkpoint: Optional[Checkpoint] = None
    source: Optional[Checkpoint] = None
    failed: Optional[Checkpoint] = None
    unsaved: str = ""
    release: float = 0.0
    starts: bool = True
    target: Name = ""

    def enter(self, phase: str) -> ReleaseJournal:
        """Write the journal with this phase to the disk, and return it."""
        entered = replace(self, phase=phase)
        files.write(_path(self.version.name), formats.RELEASE_JOURNAL.dumps(asdict(entered)), 0o600)
        return entered


def read(app: str) -> ReleaseJournal | None:
    """Return an app's journal; None unless a release is in progress."""
    text = files.read(_path(app))
    if text is None:
        return None
    try:
        entry: ReleaseJournal = schema.decode(ReleaseJournal, formats.RELEASE_JOURNAL.loads(text, _path(app)), app)
    except ValueError:
        raise DamagedJournal(f"{_path(app)} is damaged", "see `rpiomega help formats damaged-files`") from None
    return entry


def phase(app: str) -> str:
    """Return the phase of an app's release; "" if there is none."""
    entry = read(app)
    return entry.phase if entry else ""


def apps() -> list[str]:
    """Return the apps that have a journal."""
    return sorted(map(os.path.basename, glob.glob(_path("*"))))


def close(app: str) -> None:
    """Durably end an app's release, if there is one."""
    free_reserve(app)
    if os.path.exists(_path(app)):
        files.remove(_path(app))
        files.sync_folder(layout.APP_RELEASES)


def unusable_data(app: str) -> Failure | None:
    """Return why no version may start on an app's data: it is half replaced, or on its way to another node."""
    entry = read(app)
    if entry and entry.phase == LEAVING:
        return Failure(f"its move to {entry.target} has not finished", f"rpiomega move {app} --to {entry.target}")
    hint = "its node goes on by itself: see `journalctl -u rpiomega-releases` there"
    if entry and entry.phase in RENAMING:
        return Failure("a restore or a move is replacing its data", hint)
    if entry and entry.phase in MIXED:
        hint += f"; if it lacks space, see `rpiomega kept ls`; if it cannot finish: rpiomega restore app {app}"
        return Failure("waits for its earlier data", hint)
    return None


def take_over(app: str) -> None:
    """End a release because the owner stops the app, which must not count as its failure. A rollback goes on."""
    if not unusable_data(app):
        close(app)


def reserve_space(app: str) -> None:
    """Occupy RESERVE bytes until `free_reserve`, if the card has them."""
    with contextlib.suppress(OSError), open(_reserve_path(app), "wb") as file:
        os.posix_fallocate(file.fileno(), 0, RESERVE)


def free_reserve(app: str) -> None:
    """Undo `reserve_space`."""
    files.remove(_reserve_path(app))


def _path(app: str) -> str:
    return f"{layout.APP_RELEASES}/{app}"


def _reserve_path(app: str) -> str:
    return _path(f".{app}.reserve")
