"""What `rpiomega ps` says about the services of an app, and about its sealed copy."""

from __future__ import annotations

import time
from typing import Any

from omega.apps.model import naming
from omega.apps.model.state import FINISHED, NOT_STARTED, RUNNING, STOPPED, AppState, ServiceState
from omega.apps.records.in_progress import DeploymentProgress
from omega.apps.sealed.copies import CopyState
from rpiomega.output import report


def copy_row(copy: CopyState, node: str, urls: list[str]) -> dict[str, Any]:
    """Return the row of a sealed copy."""
    app = copy.term.app
    state = AppState(services=copy.services)
    now = time.time()
    backup = time.strftime("%Y-%m-%d %H:%M", time.localtime(copy.term.backup_time))
    status = f"sealed copy of {backup}, ends in {report.age(copy.term.expires - now)}"
    return {
        "name": app + naming.TRY_SUFFIX,
        "kind": "copy",
        "stack": app,
        "running": state.count_running(copy.services),
        "desired": state.count_desired(copy.services),
        "nodes": [node],
        "urls": urls,
        "public": [],
        "ports": [],
        "data": [],
        "services": {key: service.state for key, service in copy.services.items()},
        "status": "; ".join(filter(None, [status, describe_services(copy.services, now)])),
    }


def describe_deployment(progress: DeploymentProgress, app: AppState, now: float) -> str:
    """Describe a first deployment, in which a service that has not started yet is no problem."""
    started = {name: state for name, state in app.services.items() if state.error != NOT_STARTED}
    return f"deploying for {report.age(now - progress.started)}: {describe_services(started, now) or progress.phase}"


def describe_services(services: dict[str, ServiceState], now: float) -> str:
    """Describe the services of an app that neither run nor have finished."""
    if {state.state for state in services.values()} - {FINISHED} == {STOPPED}:
        return STOPPED
    descriptions = []
    for name, state in services.items():
        if state.state in (RUNNING, FINISHED):
            continue
        description = f"{name}: {state.state}"
        if state.since:
            description += f" for {report.age(now - state.since)}"
        if state.error:
            description += f": {state.error}"
        descriptions.append(description)
    return "; ".join(descriptions)
