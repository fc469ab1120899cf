"""Replaces the running version of an app on its node, and returns to the previous one unless it becomes ready."""

from __future__ import annotations

import contextlib
import math
import os
import socket
import time
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from omega.apps import naming, replicas
from omega.apps.naming import APP_LABEL, SERVICE_LABEL
from omega.apps.runtime import DOWN, FAILING, FINISHED, RUNNING, STOPPED, App, AppError, engine
from omega.apps.version import AppVersion
from omega.core import events, files, process, rfc3339, service_data
from omega.core.errors import Failure
from omega.core.polling import NotYet, TimedOut
from omega.core.timer import Timer
from rpiomega.node.errors import Cancelled, StepError

INCOMING, PREVIOUS = ".incoming", ".previous"  # in the app's folder: uploaded files, and those that they have replaced
# Seconds for which a service must run to count as ready if it has no health check, and does not accept connections.
SETTLE_TIME, SETTLE_TIME_WITH_PORTS = 10.0, 60.0
# A service may exit until its database is ready. It is in a crash loop after so many restarts, if all other services
# have been ready for so many seconds.
CRASH_LOOP_RESTARTS, CRASH_LOOP_TIME = 5, 30.0
LOG_LINES, LOG_LINE_LENGTH = 20, 500


@dataclass(frozen=True)
class Activation:
    """The result of `activate`.

    :param error: why the version is not ready; "" if it is
    :param is_active: it keeps running; also after an error, if it is the first version and only slow
    :param outcome: what was done after the error, or with the data in a `revert`
    :param logs: {failing service: its last lines}
    :param states: {service: its state} of a version that is ready
    """

    error: str = ""
    is_active: bool = True
    outcome: str = ""
    logs: dict[str, list[str]] = field(default_factory=dict)
    states: dict[str, str] = field(default_factory=dict)


def activate(app: App, version: AppVersion, timeout: float, revert: bool, with_data: bool = False) -> Activation:
    """Install the uploaded files, start a version, and wait until it is ready. The caller holds the app's lock.

    The supervisor gets the version only then, so after a power cut it starts the previous one.

    :param timeout: seconds for the services to become ready, after the jobs that they depend on have finished
    :param revert: put back the files that the last activation has replaced, instead of installing uploaded files
    :param with_data: for a replicated app: a rollback, or a later `revert`, also returns to the data from before
    """
    previous = app.installed()
    memory = app.memory()
    rewind = False
    note = ""
    try:
        if with_data and revert:
            note = _rewind(app, previous or version)
        elif with_data:
            replicas.call("", "checkpoint", app.name)
            rewind = True
        _switch(app, previous, version, _revert_files(app, version) if revert else _install_files(app, version))
        app.remember(stopped=[])
        start(app, version, timeout)
        states = {name: state.state for name, state in app.state(version).services.items()}
        result = Activation(outcome=note, states=states)
    except (Failure, Cancelled) as error:
        cause = "the deployment was interrupted" if isinstance(error, Cancelled) else str(error)
        is_slow = isinstance(error, TimedOut)
        logs = _logs(app, version)
        if previous or not is_slow:
            patient = App(app.name, app.report)  # a rollback goes on after Ctrl-C
            outcome = _roll_back(patient, version, previous, memory["stopped"], timeout, rewind)
            events.record(f"The deployment of {app.name} failed", "error")
            return Activation(cause, False, outcome, logs)
        result = Activation(cause, True, "it keeps running: `rpiomega ps` shows when it is ready", logs)
    files.write(app.version_file, version.to_text(), 0o600)
    if version.id != memory["version"]:  # not a move, or a deployment without changes
        app.remember(deployed=time.time())
        change = "rolled back" if revert else "updated" if previous else "deployed"
        events.record(f"{app.name} was {change}", "warning" if revert else "ok")
    return result


def start(app: App, version: AppVersion, timeout: float, only: Collection[str] = ()) -> None:
    """Call `App.start`, and wait until the services are ready. Raise TimedOut, or Failure if a service has failed."""
    bring_up(app, version, timeout, only)
    await_ready(app, version, timeout, only)
    app.record_finished(version)


def bring_up(app: App, version: AppVersion, timeout: float, only: Collection[str] = ()) -> None:
    """The part of `start` that needs the app's lock."""
    timer: Timer | None = None
    while True:
        try:
            app.start(version, only)
            return
        except AppError as error:
            # Compose gives up on a dependency that is slower than its health check allows, although it may recover.
            if error.kind != "unhealthy":
                raise
            timer = timer or Timer()
            started = [name for name, state in app.state(version).services.items() if state.state != DOWN]
            app.wait(app.name, Readiness(app, version, started).probe, timer.remaining(timeout))
            if timer.remaining(timeout) <= 0:
                raise


def await_ready(app: App, version: AppVersion, timeout: float, only: Collection[str] = ()) -> None:
    """The rest of `start`."""
    app.wait(app.name, Readiness(app, version, only or version.services).probe, timeout)


class Readiness:
    """Decides whether services are ready: healthy, and listening on the ports of their routes."""

    def __init__(self, app: App, version: AppVersion, names: Collection[str]) -> None:
        self._app = app
        self._version = version
        self._names = names
        self._restarts: dict[str, int] = {}
        self._others_starting = -math.inf  # when a service that does not restart was last seen starting

    def probe(self) -> bool:
        """Return True if all are ready. Raise NotYet, or StepError if a service has failed for good."""
        states = self._app.state(self._version).services
        problems = {}
        crashing = []
        details = {
            item["Names"][0][1:]: engine("GET", f"/containers/{item['Id']}/json") for item in self._app.containers()
        }
        for container in filter(None, details.values()):
            name = container["Config"]["Labels"][SERVICE_LABEL]
            if name not in self._names or states[name].state in (FINISHED, STOPPED):
                continue
            if states[name].state == DOWN:
                raise StepError(f"service {name} has ended: {states[name].error}", "")
            restarts = container["RestartCount"] - self._restarts.setdefault(container["Id"], container["RestartCount"])
            if problem := states[name].error or self._problem(name, states[name].state, container, details):
                problems[name] = problem
                if restarts >= CRASH_LOOP_RESTARTS:
                    crashing.append(name)
                elif not container["RestartCount"] and len(states) > 1:
                    self._others_starting = time.monotonic()
        if crashing and time.monotonic() - self._others_starting > CRASH_LOOP_TIME:
            raise StepError(f"service {crashing[0]} keeps restarting: {problems[crashing[0]]}", "")
        if problems:
            raise NotYet("; ".join(f"{name}: {problem}" for name, problem in sorted(problems.items())))
        return True

    def _problem(self, name: str, state: str, container: dict[str, Any], details: dict[str, Any]) -> str:
        if state != RUNNING or not container["State"]["Running"]:
            return "starting"
        holder, network = self._version.endpoint(name)
        networks = (details.get(holder) or container)["NetworkSettings"]["Networks"]
        address = networks.get(network, {}).get("IPAddress") or engine("GET", "/info")["Swarm"]["NodeAddr"]
        routed = [forward.port for forward in self._version.forwards if forward.service == name]
        if closed := [port for port in routed if not _accepts(address, port)]:
            return f"does not listen on port {closed[0]}"
        if (
            routed
            or "Health" in container["State"]
            or any(_accepts(address, p) for p in tcp_ports(container["Config"]))
        ):
            return ""
        published = [port for port in self._version.services[name].get("ports", []) if port.get("protocol") != "udp"]
        age = time.time() - rfc3339.seconds(container["State"]["StartedAt"])
        return "" if age > (SETTLE_TIME_WITH_PORTS if published else SETTLE_TIME) else "starting"


def tcp_ports(config: dict[str, Any]) -> list[int]:
    """Return the exposed TCP ports in the `Config` of an image or container."""
    ports = [port.partition("/") for port in config.get("ExposedPorts") or ()]
    return sorted(int(number) for number, _, protocol in ports if protocol != "udp" and number.isdigit())


def plain_volumes(version: AppVersion) -> dict[str, tuple[str, str]]:
    """Return {name: (its directory, its place in the app's folder)} of the app's volumes that Docker itself stores.

    They are from `docker compose` or a stack. Docker would silently ignore our options for them.
    """
    found = {}
    for volume in version.compose["volumes"].values():
        existing = engine("GET", f"/volumes/{quote(volume['name'])}") if APP_LABEL in volume.get("labels", {}) else None
        if existing and not existing["Options"]:
            found[volume["name"]] = (existing["Mountpoint"], volume["driver_opts"]["device"])
    return found


def remove(app: App, version: AppVersion | None) -> None:
    """Remove all of an app from this node but its data, which is a plain folder afterwards."""
    _replicate(app, "")
    app.remove(version)


def _replicate(app: App, mode: str) -> None:
    """Move the app's folder into the pool or out of it, as the mode of a version requires. That stops the app."""
    if mode and not replicas.live_volume(app.name):
        app.report(f"moving the data of {app.name} into the pool")
        replicas.call("", "enable", app.name, mode=mode)
    elif replicas.live_volume(app.name) and not mode:
        app.report(f"moving the data of {app.name} out of the pool")
        replicas.call("", "disable", app.name)


def _switch(app: App, old: AppVersion | None, new: AppVersion, replaced: Collection[str]) -> None:
    """Prepare the node for another version. `replaced`: the paths of the files that were just replaced."""
    _replicate(app, new.replicate)
    for name, (directory, target) in plain_volumes(new).items():
        if service_data.has_content(directory):
            if service_data.has_content(target):
                raise StepError(f"both volume {name} and {target} have data", "remove the one that is outdated")
            files.remove_tree(f"{target}.new")
            os.makedirs(os.path.dirname(target), exist_ok=True)
            if app.run(["cp", "--archive", "--reflink=auto", directory, f"{target}.new"], f"the copy of {name}")[0]:
                raise StepError(f"cannot copy volume {name} to {target}", "check the free space")
            os.sync()
            os.rename(f"{target}.new", target)
        engine("DELETE", f"/volumes/{quote(name)}")
    for path in new.paths():
        is_own = service_data.within(path, app.folder)
        if not os.path.lexists(path) and path not in new.files and (app.contains(path) or not is_own):
            os.makedirs(path)
    if old and any(new.compose["networks"].get(key, entry) != entry for key, entry in old.compose["networks"].items()):
        app.remove_containers(old)  # Compose before 2.31 keeps a network whose settings have changed
    elif old and (users := [name for name in old.services if {*old.mounted_by(name)} & {*replaced}]):
        app.stop(old, users)  # a running container keeps the old file
    app.remember(version=new.id)


def _install_files(app: App, version: AppVersion) -> list[str]:
    incoming = f"{app.folder}/{INCOMING}"
    previous = f"{app.folder}/{PREVIOUS}"
    sent = app.memory()["sent"]
    os.makedirs(app.folder, 0o700, exist_ok=True)
    os.chmod(app.folder, 0o700)  # it has the project's secrets
    files.remove_tree(previous)
    paths = [path for path in version.files if os.path.lexists(f"{incoming}/{naming.staged_name(path)}")]
    for path in paths:
        if not app.contains(os.path.dirname(path)):
            raise StepError(f"a link on the way to {path} leaves the app's folder", "replace it with a directory")
        if os.path.lexists(path):
            os.makedirs(previous, exist_ok=True)
            os.rename(path, f"{previous}/{naming.staged_name(path)}")
        os.makedirs(os.path.dirname(path), exist_ok=True)
        os.rename(f"{incoming}/{naming.staged_name(path)}", path)
    files.remove_tree(incoming)
    app.remember(sent=sent | {path: version.files[path].digest for path in paths})
    return paths


def _revert_files(app: App, version: AppVersion) -> list[str]:
    kept = {path: f"{app.folder}/{PREVIOUS}/{naming.staged_name(path)}" for path in version.files}
    paths = [path for path in kept if os.path.lexists(kept[path]) and app.contains(os.path.dirname(path))]
    for path in paths:
        files.remove_tree(path)
        os.rename(kept[path], path)
    app.remember(sent=app.memory()["sent"] | {path: version.files[path].digest for path in paths})
    return paths


def _roll_back(
    app: App, failed: AppVersion, previous: AppVersion | None, stopped: list[str], timeout: float, rewind: bool
) -> str:
    try:
        if not previous:
            remove(app, failed)
            return f"its containers were removed; its data is kept: `rpiomega rm {app.name} --volumes` deletes it"
        app.report(f"the deployment of {app.name} failed: rolling back")
        note = _rewind(app, failed) if rewind else ""
        _switch(app, failed, previous, _revert_files(app, previous))
        app.remember(stopped=stopped)
        start(app, previous, timeout)
    except Failure as error:
        return f"the rollback failed too: {error}"
    return f"rolled back: the previous version is running{note}"


def _rewind(app: App, running: AppVersion) -> str:
    """Return to the data of the checkpoint; return the end of a sentence that says so."""
    app.stop(running)
    return f", with the data from before; the later data is kept in {replicas.call('', 'rewind', app.name)}"


def _logs(app: App, version: AppVersion) -> dict[str, list[str]]:
    """Return the last log lines of the failing services; if none is failing, of all that are not finished."""
    states = app.state(version).services
    names = [name for name, state in states.items() if state.state in FAILING and state.error != "not started"]
    names = names or [name for name, state in states.items() if state.state != FINISHED]
    logs = {}
    for container in app.containers():
        if (name := container["Labels"][SERVICE_LABEL]) in names:
            result = process.run(["docker", "logs", f"--tail={LOG_LINES}", container["Id"]], 15)
            if lines := (result.stdout + result.stderr).splitlines()[-LOG_LINES:]:
                logs[name] = [line[:LOG_LINE_LENGTH] for line in lines]
    return logs


def _accepts(address: str, port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection((address, port), 1):
        return True
    return False
