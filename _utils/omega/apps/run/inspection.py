"""What this node reports of its apps: for `status`, `ps`, the dashboard and the metrics. Changes nothing."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import Any

from omega.apps.address import claims
from omega.apps.images import image_versions, tag_history
from omega.apps.model.naming import SERVICE_LABEL
from omega.apps.model.state import DOWN, NOT_STARTED, RUNNING, UNHEALTHY, AppState, ServiceState
from omega.apps.model.version import AppVersion
from omega.apps.run import assignment, docker_api, gate, jobs, journal, requirements, runtime, sockets, start_failure
from omega.apps.run.runtime import App
from omega.system import files, formats


def states() -> dict[str, AppState]:
    """Return the state of each app of which this node has a version, if only in the journal of its arrival."""
    found = {}
    for name in sorted({*runtime.app_names(), *journal.apps()}):
        app = App(name)
        try:
            if version := _version_of(app):
                found[name] = state(app, version)
        except (formats.NewerFormat, journal.DamagedJournal) as error:
            found[name] = AppState(problem=error.message, hint=error.hint)
    return found


def _version_of(app: App) -> AppVersion | None:
    if version := app.installed_unless_damaged():
        return version
    entry = journal.read(app.name)
    return entry.version if entry else None


def state(app: App, version: AppVersion) -> AppState:
    """Return the state of an app and its services, also while one of its mounts hangs."""
    fault = requirements.worst_fault(requirements.current(app.name), requirements.QUICK_TIMEOUT)
    if not fault:
        return _full_state(app, version)
    result = _state_without_data(app, version) if fault.blocks_data else _full_state(app, version)
    if result.problem:
        return replace(result, fault=fault.kind)
    return replace(result, problem=fault.message, hint=fault.hint, fault=fault.kind)


def _state_without_data(app: App, version: AppVersion) -> AppState:
    """Use only the list of containers. Docker does not describe a container while it waits for one of its mounts."""
    services = dict.fromkeys(version.services, ServiceState(DOWN, NOT_STARTED))
    for container in app.containers():
        name = container["Labels"][SERVICE_LABEL]
        if name in services and container["State"] in ("running", "paused"):
            services[name] = ServiceState(UNHEALTHY, "it cannot use its data")
    return AppState(
        version.id,
        services,
        release=_release(version),
        phase=journal.phase(app.name),
        address=version.address,
        is_replicated=bool(version.replicate),
        is_assigned=assignment.is_remembered(app.name),
    )


def _full_state(app: App, version: AppVersion) -> AppState:
    found = app.containers()
    data = app.data_state()
    result = AppState(
        version.id,
        _with_host_ports(version, app.service_states(version, found), found),
        is_busy=app.is_locked() or any(item["State"] == "paused" for item in found),
        release=_release(version),
        deployed=data.deployed,
        phase=journal.phase(app.name),
        is_outdated=tag_history.is_outdated(version),
        address=version.address,
        is_replicated=bool(version.replicate),
        is_assigned=assignment.is_remembered(app.name),
        jobs=jobs.results(app, version),
        imported=data.imported,
    )
    entry = journal.read(app.name)
    if entry and (unusable := journal.unusable_data(app.name)):
        return replace(result, problem=unusable.message, hint=unusable.hint, moving_to=entry.target)
    pull_lock = f"{app.runtime}/pulling"
    if files.locked(pull_lock):
        return replace(result, pulling=os.path.getmtime(pull_lock))
    if unassigned := claims.problem(app.name):
        running = [name for name, service in result.services.items() if service.state == RUNNING]
        unreachable = dict.fromkeys(running, ServiceState(UNHEALTHY, "it lacks its address"))
        return replace(result, services=result.services | unreachable, problem=unassigned.message, hint=unassigned.hint)
    if not any(state.state == DOWN for state in result.services.values()):
        return result
    if failure := gate.missing_requirement(app, version) or start_failure.read(app.name):
        return replace(result, problem=failure.message, hint=failure.hint)
    return result


def _release(version: AppVersion) -> str:
    """Return the name and version of the image of the service that has a route, or else a port."""
    routed = [forward.service for forward in version.forwards]
    main = min(version.services, key=lambda name: (name not in routed, not version.services[name].get("ports")))
    pin = version.services[main]["image"]
    number = image_versions.of(pin, (docker_api.image(pin) or {}).get("Config") or {})
    return image_versions.describe(pin.partition("@")[0], number)


def _with_host_ports(
    version: AppVersion, states: dict[str, ServiceState], found: list[dict[str, Any]]
) -> dict[str, ServiceState]:
    """Return `states` with the listening TCP ports of the services on the host network, which publish none."""
    result = dict(states)
    for container in found:
        name = container["Labels"][SERVICE_LABEL]
        if name in states and version.services[name].get("network_mode") == "host":
            ports = [f"{port}/tcp" for port in sockets.listening_ports(container["Id"])]
            result[name] = replace(states[name], ports=ports)
    return result
