"""
Starts and stops an installed app on its node, for whoever is in charge of it.

That is its `supervisor`; without one, `autostart`, an override of replication, or `rpiomega rebuild`.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable

from omega.apps.address import claims
from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.run import assignment, jobs, journal, requirements, start_failure
from omega.apps.run.docker_api import AppError
from omega.apps.run.runtime import App
from omega.system import dockerd, files, layout, local_api
from omega.system.errors import Failure

POLL_INTERVAL = 3  # seconds, while a disk or a dependency is not ready
MAX_RETRY_INTERVAL = 900  # seconds; each attempt runs a failing job again
MAX_VOLUME_INTERVAL = 30  # seconds, while Docker cannot mount a volume, as when a NAS is still booting
PING_TIMEOUT = 3
# Space that lets the apps start on a full card. Docker writes a few small files to start a container. Under plain
# Compose, containers get the blocks that their stop has just freed. Ours start later, when the logs have taken those.
RESERVE = "_start"  # for `journal.reserve_space`; no app has this name
PLENTY = 10  # times the reserve: with less free space, it is not refilled


def log(text: str) -> None:
    """Write a line to the log of the supervisor or the unit."""
    print(text, file=sys.stderr, flush=True)


def start(app: App, pause: Callable[[float], object] = time.sleep) -> AppVersion:
    """
    Start the app's installed version, and return it. After a failure, record the cause and try again.

    :param pause: sleeps between two attempts, and may raise to give up
    """
    interval = POLL_INTERVAL
    reported = ""
    requirements.set_idle(app.name, False)
    while True:
        try:
            return start_once(app)
        except Failure as error:
            if str(error) != reported or not os.path.exists(app.error_file):
                reported = str(error)
                log(reported)
                start_failure.write(app.name, error)
            interval = _next_interval(error, interval)
        # A deployment that repairs the app deletes the file.
        deadline = time.monotonic() + interval
        while time.monotonic() < deadline and os.path.exists(app.error_file):
            pause(0.2)


def _next_interval(error: Failure, interval: int) -> int:
    if not isinstance(error, AppError) or error.kind in ("unhealthy", "silent"):
        return POLL_INTERVAL
    return min(2 * interval, MAX_VOLUME_INTERVAL if error.kind == "volume" else MAX_RETRY_INTERVAL)


def start_once(app: App) -> AppVersion:
    """Start the app's installed version, and return it. Raise Failure."""
    _require_no_release(app)  # also before the lock, which `omega.apps.run.recovery` would give up
    with app.locked():
        _require_no_release(app)
        version = app.installed()
        if not version:
            raise Failure("this node has no version of the app yet", "rpiomega deploy")
        app.start(version)
        return version


def _require_no_release(app: App) -> None:
    if problem := journal.unusable_data(app.name):
        raise problem
    if journal.phase(app.name):
        raise Failure("waits for the end of an update", "see `journalctl -u rpiomega-releases` on its node")


def refill_reserve() -> None:
    """Occupy the RESERVE, unless the card is nearly full."""
    if os.path.isdir(layout.APP_RELEASES) and files.free_bytes(layout.APP_RELEASES) > PLENTY * journal.RESERVE:
        journal.reserve_space(RESERVE)


def release_reserve_if_full() -> None:
    """Free the RESERVE if the card has less than that left. Raise OSError."""
    if files.free_bytes(layout.APP_RELEASES) < journal.RESERVE:
        journal.free_reserve(RESERVE)


def stop(app: App) -> None:
    """Stop the app, unless dockerd is shutting down: it no longer responds, and stops the containers itself."""
    files.remove_tree(naming.gate_of(app.name))
    try:
        local_api.request(dockerd.SOCKET, "GET", "/_ping", PING_TIMEOUT)
    except ConnectionError:
        claims.withdraw(app.name)
        return
    with app.locked():
        if version := app.installed():
            stop_for_good(app, version)


def stop_for_good(app: App, version: AppVersion) -> None:
    """Stop an app, so that only a supervisor starts it on this node again. The caller holds the lock."""
    app.stop(version)
    requirements.set_idle(app.name, True)
    assignment.forget(app.name)
    jobs.schedule(app, None)
