"""
Starts this node's apps while Swarm gives them no supervisor, as without a leader or with an expired certificate.

systemd runs this module after each start of dockerd (salt/apps/autostart.sls). It keeps an app started until a
supervisor takes over, or until it learns that the app no longer belongs here; see `assignment`. Replicated apps need
their lease, and so a quorum.
"""

from __future__ import annotations

import logging
import os
import threading
import time

from omega.apps.model import naming
from omega.apps.run import assignment, runtime, starter
from omega.apps.run.runtime import App
from omega.system import events, files
from omega.system.errors import Cancelled, Failure

GRACE_PERIOD = 20.0  # seconds for a supervisor to appear, or for an answer that the app is elsewhere
POLL_INTERVAL = 3.0  # seconds
LOCK = "autostart"  # for `App.locked`: held from the end of the grace period
log = logging.getLogger(__name__)


def is_in_charge(app: App) -> bool:
    """Return whether this module runs an app in place of its supervisor."""
    return files.locked(f"{app.runtime}/{LOCK}") and assignment.is_remembered(app.name)


def keep_started(app: App) -> None:
    """Keep an app started for as long as it `_needs_autostart`. Raise Failure or OSError."""
    deadline = time.monotonic() + GRACE_PERIOD
    while time.monotonic() < deadline:
        if not _needs_autostart(app):
            return
        time.sleep(POLL_INTERVAL)

    def pause(_seconds: float) -> None:
        time.sleep(POLL_INTERVAL)
        if not _needs_autostart(app):
            raise Cancelled

    if not _needs_autostart(app):
        return
    with app.locked(LOCK):
        try:
            while True:
                log.warning("%s: starting it without a supervisor", app.name)
                starter.release_reserve_if_full()
                starter.start(app, pause)
                # When a disk fails, `omega.apps.run.watcher` closes the gate, and then stops the app.
                while os.path.isdir(naming.gate_of(app.name)) or app.interruptions():
                    pause(POLL_INTERVAL)
                pause(POLL_INTERVAL)
        except Cancelled:
            return


def _needs_autostart(app: App) -> bool:
    """Return whether an app belongs here and has no supervisor. If it has left this node, stop it."""
    version = app.installed()
    if not version or version.replicate or not assignment.is_remembered(app.name) or app.is_supervised():
        return False
    cause = assignment.revocation(app.name)
    if cause:
        _give_up(app, cause)
    return not cause


def _give_up(app: App, cause: str) -> None:
    """Stop an app for good. Its data stays, and `rpiomega status` names it as a former copy."""
    with app.locked():
        version = app.installed()
        if not version or app.is_supervised():  # Swarm knows better than its copy in Consul
            return
        has_run = os.path.isdir(naming.gate_of(app.name))
        starter.stop_for_good(app, version)
    log.warning("%s: it does not belong on this node: %s", app.name, cause)
    if has_run:
        events.record(f"{app.name} was stopped, because {cause}; its data on this node is kept", "warning")


def _run(name: str) -> None:
    while True:
        try:
            keep_started(App(name, time.sleep))
        except (Failure, OSError) as error:
            log.error("%s: %s", name, error)
            time.sleep(POLL_INTERVAL)
        else:
            return


def main() -> None:
    """Run until no app needs this module. Each has a thread, since one may wait for its disk."""
    logging.basicConfig(format="%(message)s", level=logging.INFO)
    threads = [threading.Thread(target=_run, args=(name,)) for name in runtime.app_names()]
    for thread in threads:
        thread.start()
    for thread in threads:  # once the main thread has ended, Python refuses the threads that ask the peers
        thread.join()


if __name__ == "__main__":
    main()
