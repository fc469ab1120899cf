"""
Stops, starts and reports the apps of this node, for the commands and for the Salt module `app`.

All functions raise Failure. `services`: empty for all but the finished jobs. `timeout`: seconds to become ready.
"""

from __future__ import annotations

from typing import Any, Optional

from omega.apps.model.state import AppState
from omega.apps.model.version import AppVersion
from omega.apps.run import gate, inspection, journal, release, replicas, requirements
from omega.apps.run.runtime import BACKUP_LOCK, App
from omega.apps.run.startup import Startup, StillStarting, WaitPolicy
from omega.system import files
from omega.system.errors import Failure
from omega.system.polling import NotYet
from omega.system.schema import Name

BUSY_TIMEOUT = 600  # seconds for a replicated app to finish starting


def read_state(name: str) -> Optional[AppState]:
    """Return the state of an app; None if this node has no version of it."""
    return inspection.states().get(name)


def await_unpaused(name: str) -> None:
    """Wait while a backup has paused an app: Docker refuses to run a command in a paused container."""
    app = App(name)
    if files.locked(f"{app.runtime}/{BACKUP_LOCK}"):  # otherwise the owner has paused it, for who knows how long
        app.await_unpaused()


def stop(name: str, services: list[str]) -> None:
    """Stop services until the owner starts them, also across reboots."""
    app = App(name)
    with app.locked():
        version = _require_settled(app)
        selected = _select(app, version, services)
        journal.take_over(name)
        app.stop(version, selected)
        stopped = {*app.data_state().stopped, *selected}
        requirements.set_idle(name, stopped.issuperset(_select(app, version, [])))
        app.update_data_state(stopped=sorted(stopped))


def start(name: str, services: list[str], timeout: float, restart: bool = False) -> None:
    """Start services, and wait until they are ready. `restart`: stop them first."""
    app = App(name)
    with app.locked():
        version = _require_settled(app)
        selected = _select(app, version, services)
        if restart:  # an unfinished release goes on, so a new version that fails is still rolled back
            app.stop(version, selected)
        app.update_data_state(stopped=sorted(set(app.data_state().stopped) - set(selected)))
        requirements.set_idle(name, False)
        try:
            Startup(app, version, WaitPolicy(timeout), services).run()
        except StillStarting as error:
            error.hint = f"it was left running: see `rpiomega logs {name}`; to go on waiting: rpiomega start {name}"
            raise


def await_ready(name: str, timeout: float) -> None:
    """Start what the supervisor of an app's new node is about to start, and wait until it is ready."""
    app = App(name)
    with app.locked():
        startup = Startup(app, _require_settled(app), WaitPolicy(timeout))
        startup.start()
    # Without the lock, which a new supervisor needs before it can serve the routes.
    startup.wait()


def check_requirements(name: str) -> None:
    """Raise the `gate.missing_requirement` of the installed version, if there is one."""
    app = App(name)
    if missing := gate.missing_requirement(app, _require_version(app)):
        raise missing


def call_replica(name: str, operation: str, arguments: dict[str, Any]) -> Optional[Name]:
    """Return the result of `replicas.call` on this node, once no command is changing the app."""

    def attempt() -> list[Any]:
        try:
            return [replicas.call("", operation, name, **arguments)]  # in a list: a false result means "not yet"
        except replicas.ReplicationError as error:
            if error.kind == "busy":
                raise NotYet(error.message) from None
            raise

    return App(name).wait(name, attempt, BUSY_TIMEOUT)[0]


def _require_settled(app: App) -> AppVersion:
    """Not even a stop may write its record into data that is being replaced or moved."""
    if problem := journal.unusable_data(app.name):
        raise problem
    release.undo_interrupted(app)
    return _require_version(app)


def _require_version(app: App) -> AppVersion:
    version = app.installed()
    if not version:
        raise Failure(f"this node has no version of {app.name}", "rpiomega deploy")
    return version


def _select(app: App, version: AppVersion, services: list[str]) -> list[str]:
    for service in services:
        if service not in version.services:
            raise Failure(f"{app.name} has no service {service}", f"choose one of {', '.join(version.services)}")
        if service in version.on_demand:
            raise Failure(f"only a job runs the service {service}", f"rpiomega run {app.name} {service}")
    finished = app.record_finished(version)
    return services or [name for name in version.services if name not in finished]
