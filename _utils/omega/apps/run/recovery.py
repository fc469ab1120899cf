"""
Finishes the releases whose commands are gone: after a power cut, a lost connection or a timeout.

systemd runs this module while any app has a journal (salt/apps/releases.sls). An app's supervisor could not do this
work: its container has neither the capabilities to restore files nor the node's network.
"""

from __future__ import annotations

import threading
import time

from omega.apps.migrate import departure
from omega.apps.run import autostart, journal, release
from omega.apps.run.runtime import App
from omega.system import job
from omega.system.errors import Cancelled, Failure

POLL_INTERVAL = 2  # seconds
MAX_RETRY_INTERVAL = 120


def attempt(name: str) -> None:
    """Finish an app's release, unless a command is working on the app. Raise Failure or OSError."""

    def sleep(seconds: float) -> None:
        if app.is_lock_wanted():  # such as by `rpiomega rollback`
            raise Cancelled
        time.sleep(seconds)

    app = App(name, sleep)
    if app.is_locked() or app.is_lock_wanted() or departure.is_in_progress(name):
        return
    if journal.phase(name) not in journal.RENAMING and not _may_run(app):
        return
    with app.locked(wait=False):
        release.finish_renames(app)
        entry = journal.read(name)
        if not entry or not _may_run(app) or departure.is_in_progress(name):
            return
        if entry.phase == journal.LEAVING:
            _log(name, "a boot has ended its move, and it stays on this node")
            journal.close(name)
            return
        result = release.finish(app, entry)
        _log(name, f"{result.error}; {result.outcome}" if result.error else "the new version is ready")
        if journal.phase(name) and not result.is_active:
            raise Failure("the rollback will be tried again")


def _may_run(app: App) -> bool:
    """An app runs neither on a drained node nor after `rm`. Only Swarm knows how a move has ended."""
    if app.is_supervised():
        return True
    return autostart.is_in_charge(app) and journal.phase(app.name) != journal.LEAVING


def _finish(name: str) -> None:
    interval = POLL_INTERVAL
    while True:
        try:
            if not journal.phase(name):
                return
            with job.called_by(job.Caller(lambda event: _log(name, job.text_of(event)))):
                attempt(name)
            interval = POLL_INTERVAL
        except (Failure, OSError) as error:
            _log(name, str(error))
            interval = min(2 * interval, MAX_RETRY_INTERVAL)
        time.sleep(interval)


def _log(name: str, text: str) -> None:
    print(f"{name}: {text}", flush=True)


def main() -> None:
    """Run until no journal is left. Each app has a thread, since a migration may take hours."""
    threads: dict[str, threading.Thread] = {}
    while names := journal.apps():
        for name in names:
            if name not in threads or not threads[name].is_alive():
                threads[name] = threading.Thread(target=_finish, args=(name,))
                threads[name].start()
        time.sleep(POLL_INTERVAL)


if __name__ == "__main__":
    main()
