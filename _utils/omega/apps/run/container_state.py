"""Converts a container of the Engine API to the state of its service."""

from __future__ import annotations

from typing import Any

from omega.apps.model.state import (
    DOWN,
    NOT_STARTED,
    RESTARTING,
    RUNNING,
    STARTING,
    UNHEALTHY,
    ServiceState,
)
from omega.apps.run import docker_api, requirements
from omega.system import rfc3339

DEFAULT_RETRIES = 3  # of Docker's health checks


def state_of(container: dict[str, Any]) -> ServiceState:
    """Return the state of a container, as `/containers/json` lists it. Raise AppError."""
    ports = {
        f"{port['IP']}:".removeprefix("0.0.0.0:").removeprefix(":::") + f"{port['PublicPort']}/{port['Type']}"
        for port in container["Ports"] or []
        if port.get("PublicPort")
    }
    health = health_of(container)
    if container["State"] in ("paused", "running"):
        error = "its health check fails" if health == UNHEALTHY else ""
        return ServiceState(health, error, ports=sorted(ports))
    return _state_without_process(container)


def health_of(container: dict[str, Any]) -> str:
    """Return RUNNING, STARTING or UNHEALTHY. After a pause, Docker reports the last until the next probe."""
    if "(health: starting)" in container["Status"]:
        return STARTING
    if container["State"] != "running" or "(unhealthy)" not in container["Status"]:
        return RUNNING
    details = docker_api.engine("GET", f"/containers/{container['Id']}/json") or {}
    health = details.get("State", {}).get("Health")
    retries = (details.get("Config", {}).get("Healthcheck") or {}).get("Retries") or DEFAULT_RETRIES
    if not health or health["FailingStreak"] >= retries:
        return UNHEALTHY
    return RUNNING if any(probe["ExitCode"] == 0 for probe in health["Log"] or ()) else STARTING


def _state_without_process(container: dict[str, Any]) -> ServiceState:
    details = (docker_api.engine("GET", f"/containers/{container['Id']}/json") or {}).get("State")
    if details and (failure := requirements.volume_failure(details["Error"])):
        return ServiceState(DOWN, failure.message)
    if container["State"] == "created" or not details:
        return ServiceState(DOWN, (details or {}).get("Error") or NOT_STARTED)
    if details["Running"] and not details["Restarting"]:  # the request has waited for its restart
        return ServiceState(RESTARTING, "it has just been restarted")
    error = details["Error"] or ("out of memory" if details["OOMKilled"] else f"exit code {details['ExitCode']}")
    return ServiceState(RESTARTING if details["Restarting"] else DOWN, error, rfc3339.seconds(details["FinishedAt"]))
