"""
The durable record of a release that is in progress on this node. `omega.apps.node.recovery` finishes it after a power
cut.

A phase is written before its work begins, and that work can be repeated::

    SAVING -> STARTING -> (ready)
       |         '-> KEEPING -> RETURNING -> RESUMING -> (rolled back)
       '---------------------------------------^

`restore app` has a record of its own, which only the owner's command finishes: see `Restore`.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
from dataclasses import asdict, dataclass, field, replace
from typing import Optional

from omega.apps.node.checkpoints.model import Checkpoint
from omega.apps.version import AppVersion, WebPort
from omega.core import files, layout, rfc3339, schema
from omega.core.errors import Failure
from omega.core.schema import Name, Timestamp

SAVING = "saving"  # the new version has not run yet
STARTING = "starting"  # it is installed, and the data is its own
KEEPING = "keeping"  # it has failed, and what it wrote is being saved
RETURNING = "returning"  # the data is a mixture, on which no version may start
RESUMING = "resuming"  # the data is that of the previous version, which may have written to it again
UNSETTLED = (STARTING, KEEPING, RETURNING)  # the data must not be copied as if it were good
RESERVE = 64 << 20  # bytes that let a rollback begin after the new version has filled the card


@dataclass(frozen=True)
class ReleaseJournal:
    """
    A release from `previous` to `version`.

    :param timeout: as in `release.ReleaseOptions`, like `unattended`
    :param stopped: the services that the owner had stopped
    :param pages: the ports at which the previous version answered, so that the new one must
    :param checkpoint: the data of the previous version
    """

    phase: str
    previous: AppVersion
    version: AppVersion
    timeout: float
    unattended: bool = False
    stopped: list[str] = field(default_factory=list)
    pages: list[WebPort] = field(default_factory=list)
    checkpoint: Optional[Checkpoint] = None

    def enter(self, phase: str) -> ReleaseJournal:
        """Write the journal with this phase to the disk, and return it."""
        entered = replace(self, phase=phase)
        files.write(_path(self.version.name), json.dumps(asdict(entered)), 0o600)
        return entered


@dataclass(frozen=True)
class Restore:
    """
    A `restore app` that has begun. Until it ends, some of its `paths` may be from the backup, and others not.

    :param time: the Unix time of that backup
    :param source: the command's ``--from``, if it had one
    """

    app: Name
    time: Timestamp
    paths: list[str]
    source: Name = ""

    def failure(self) -> Failure:
        """Return why the app's data must neither be used nor saved."""
        cause = f"the restore of its backup of {rfc3339.local(self.time)} has not finished"
        option = f" --from {self.source}" if self.source else ""
        return Failure(cause, f"rpiomega restore app {self.app}{option}")


def begin_restore(restore: Restore) -> None:
    """Record a restore durably."""
    files.write(_restore_path(restore.app), json.dumps(asdict(restore)), 0o600)


def read_restore(app: str) -> Optional[Restore]:
    """Return an app's unfinished restore, if it has one."""
    text = files.read(_restore_path(app))
    return schema.decode(Restore, json.loads(text), _restore_path(app)) if text else None


def restores() -> list[Restore]:
    """Return the unfinished restores of all apps."""
    names = [os.path.basename(path).split(".")[1] for path in glob.glob(_restore_path("*"))]
    return [restore for name in names if (restore := read_restore(name))]


def end_restore(app: str) -> None:
    """Durably undo `begin_restore`."""
    _remove(_restore_path(app))


def read(app: str) -> ReleaseJournal | None:
    """Return an app's journal; None unless a release is in progress."""
    text = files.read(_path(app))
    return schema.decode(ReleaseJournal, json.loads(text), _path(app)) if text else None


def phase(app: str) -> str:
    """Return the phase of an app's release; "" if there is none."""
    return str(json.loads(files.read(_path(app)) or "{}").get("phase", ""))


def apps() -> list[str]:
    """Return the apps that have a journal."""
    return sorted(map(os.path.basename, glob.glob(_path("*"))))


def close(app: str) -> None:
    """Durably end an app's release, if there is one."""
    free_reserve(app)
    _remove(_path(app))


def unusable_data(app: str) -> Failure | None:
    """Return why no version may start on an app's data: a restore or a rollback has replaced only a part of it."""
    if restore := read_restore(app):
        return restore.failure()
    return unfinished_rollback(app)


def unfinished_rollback(app: str) -> Failure | None:
    """Return why the installed version may not start on an app's data, if that is so."""
    if phase(app) not in (KEEPING, RETURNING):
        return None
    hint = f"see `journalctl -u rpiomega-releases` on its node; if that cannot finish: rpiomega restore app {app}"
    return Failure("waits for its data from before a failed update", hint)


def take_over(app: str) -> None:
    """End a release because the owner stops the app, which must not count as its failure. A rollback goes on."""
    if not unfinished_rollback(app):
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


def _remove(path: str) -> None:
    if os.path.exists(path):
        files.remove(path)
        files.sync_folder(layout.APP_RELEASES)


def _restore_path(app: str) -> str:
    return _path(f".{app}.restore")  # hidden, so that it does not start `omega.apps.node.recovery`


def _reserve_path(app: str) -> str:
    return _path(f".{app}.reserve")
