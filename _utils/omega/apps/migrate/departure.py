"""The release on the node that an app leaves: it stops the app, and keeps its data once another node has the app."""

from __future__ import annotations

import os
import time

from omega.apps.data import data_phases, scope, store
from omega.apps.data.model import MOVED
from omega.apps.model.trees import Tree, common
from omega.apps.model.version import AppVersion
from omega.apps.run import journal, release
from omega.apps.run.journal import LEAVING, SETTING_ASIDE, ReleaseJournal
from omega.apps.run.runtime import BACKUP_LOCK, App
from omega.system import files
from omega.system.errors import Failure


def begin(name: str, target: str) -> None:
    """Stop an app for its move to the node `target`. Nothing starts it here before `cancel`, or the next boot."""
    app = App(name)
    with app.locked():
        version = app.installed()
        if not version or journal.phase(name) not in ("", LEAVING):
            raise Failure(f"the last change of {name} has not finished", "rpiomega status")
        files.write(_marker(app), "")
        ReleaseJournal(LEAVING, version, version, 0.0, starts=False, target=target).enter(LEAVING)
        app.stop(version)


def is_in_progress(name: str) -> bool:
    """Return whether `begin` has stopped an app since this node's boot, so that its move may still go on."""
    return journal.phase(name) == LEAVING and os.path.exists(_marker(App(name)))


def _marker(app: App) -> str:
    return f"{app.runtime}/leaving"  # in memory


def cancel(name: str) -> None:
    """Undo `begin`. The caller knows that no other node runs the app."""
    with App(name).locked():
        if journal.phase(name) == LEAVING:
            journal.close(name)


def finish(name: str, trees: list[Tree]) -> list[str]:
    """Remove an app that another node has now, and set these trees aside. Return `release.Activation.kept`."""
    app = App(name)
    with app.locked():
        release.finish_renames(app)
        version = app.installed()
        if not version:
            return []
        app.remove_containers(version)
        writer = "" if journal.phase(name) in journal.MIXED else version.id
        trees = common(trees, scope.for_departure(version).trees)
        return remove_keeping_data(app, version, trees, MOVED, writer)


def remove_keeping_data(app: App, version: AppVersion, trees: list[Tree], reason: str, writer: str) -> list[str]:
    """
    Set trees aside and remove an app from this node, as one journalled step. Return `release.Activation.kept`.

    The caller holds the app's lock, and has removed its containers.

    :param reason: as in `Checkpoint`
    :param writer: the ID of the version that can start on this data, or ""
    """
    checkpoint = data_phases.create_aside(app, reason, trees, writer, time.time())
    with app.locked(BACKUP_LOCK):
        ReleaseJournal(SETTING_ASIDE, version, version, 0.0, checkpoint=checkpoint, starts=False).enter(SETTING_ASIDE)
    release.finish_renames(app)
    return store.describe_kept(app, checkpoint.release)
