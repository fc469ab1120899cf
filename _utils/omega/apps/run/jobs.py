"""
What the start, the stop and the report of an app do for its scheduled jobs. It starts no process.

A supervisor's container cannot control systemd. So `schedule` only leaves a request, which `job_timers` carries out.
The timers start `job_runner`, which holds a lock for as long as its job runs.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
import time
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from omega.apps.model.naming import APP_LABEL
from omega.apps.model.state import JOB_FAILED, JOB_RUNNING, JobResult
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api
from omega.system import files, layout, systemctl
from omega.system.polling import TimedOut

if TYPE_CHECKING:
    from omega.apps.run.runtime import App

JOB_LABEL = "rpiomega.job"  # on the one-off container of a job: its name
RELEASE_GRACE = 60.0  # seconds for which a release lets a job go on
END_TIMEOUT = 45.0  # seconds for a runner to end its job
SCHEDULING_TIME = 120.0  # seconds after which missing timers are a failure
NO_RESULT = "it was interrupted, as by a power cut, a failover or a restore"
NO_TIMER = "its node has no timer for it; see `journalctl -u rpiomega-jobs` there, or run `rpiomega apply`"


def requests_folder() -> str:
    """Return the directory with an empty file for each app whose timers are outdated; salt/apps/jobs.sls watches it."""
    return f"{layout.APP_RUNTIME}.jobs"


def wanted_file(app: App) -> str:
    """Return the file with {job: its calendar events}. It exists while an app with schedules is started here."""
    return f"{app.runtime}/timers.wanted"


def active_file(app: App) -> str:
    """Return the copy of the `wanted_file` whose timers systemd has started."""
    return f"{app.runtime}/timers.active"


def lock_file(app: App, job: str) -> str:
    """Return the file that a runner locks. Its content is not empty until the job is known to have ended."""
    return f"{app.runtime}/job-{job}.lock"


def end_file(lock: str) -> str:
    """Return the file that tells the holder of a `lock_file` to end its job, and why. The next holder removes it."""
    return f"{lock}.end"


def log_file(app: str, job: str) -> str:
    """Return the file with the output of a job's last runs on this node. It may contain secrets."""
    return f"{layout.APP_VERSIONS}/{app}/job-{job}.log"


def schedule(app: App, version: AppVersion | None) -> None:
    """Request the timers of a version; for None, their removal. Raise OSError."""
    jobs = version.jobs if version else {}
    calendars = {name: job.calendars() for name, job in jobs.items() if job.schedules}
    if calendars:
        files.write(wanted_file(app), json.dumps(calendars, sort_keys=True), 0o600)
    elif os.path.exists(wanted_file(app)):
        files.remove(wanted_file(app))
    else:
        return
    os.makedirs(requests_folder(), 0o700, exist_ok=True)
    with open(f"{requests_folder()}/{app.name}", "wb"):
        pass


def end_all(app: App, cause: str, grace: float = 0.0) -> None:
    """End the app's running jobs, after `grace` seconds. The caller holds the app's lock, so none starts meanwhile."""
    locks = glob.glob(lock_file(app, "*"))
    if not locks:
        return

    def are_idle() -> bool:
        return not any(map(files.locked, locks))

    if grace:
        _wait(app, are_idle, grace)
    for lock in filter(files.locked, locks):
        files.write(end_file(lock), cause)
    _wait(app, are_idle, END_TIMEOUT)
    for container in containers(app):  # its runner was killed, or hangs
        remove_container(container)


def _wait(app: App, are_idle: Callable[[], bool], timeout: float) -> None:
    with contextlib.suppress(TimedOut):
        app.wait(f"the running jobs of {app.name}", are_idle, timeout)


def containers(app: App, job: str = "") -> list[dict[str, Any]]:
    """Return the one-off containers of a job; by default those of all."""
    found = docker_api.containers(f"{APP_LABEL}={app.name}", "com.docker.compose.oneoff=True")
    return [item for item in found if JOB_LABEL in item["Labels"] and job in ("", item["Labels"][JOB_LABEL])]


def remove_container(container: dict[str, Any]) -> None:
    """Kill and remove one of the `containers`."""
    try:
        docker_api.engine("DELETE", f"/containers/{container['Id']}?force=true")
    except docker_api.AppError as error:
        if "already in progress" not in error.message:  # Docker removes it when it has ended
            raise


def results(app: App, version: AppVersion) -> dict[str, JobResult]:
    """Return the last result of each job of a version."""
    jobs = version.jobs
    if not jobs:
        return {}
    # A runner records its result before it unlocks, and locks before it records its start.
    running = {name for name in jobs if files.locked(lock_file(app, name))}
    recorded = app.data_state().jobs
    running |= {name for name in jobs if files.locked(lock_file(app, name))}
    lacks_timers = _lacks_timers(app)
    found = {}
    for name, job in jobs.items():
        result = recorded.get(name, JobResult())
        if result.state == JOB_RUNNING and name not in running:
            result = replace(result, state=JOB_FAILED, error=NO_RESULT)
        elif lacks_timers and job.schedules:
            result = replace(result, state=JOB_FAILED, error=NO_TIMER)
        found[name] = result
    return found


def _lacks_timers(app: App) -> bool:
    if not systemctl.is_booted() or files.read(wanted_file(app)) == files.read(active_file(app)):
        return False
    try:
        return time.time() - os.path.getmtime(wanted_file(app)) > SCHEDULING_TIME
    except FileNotFoundError:
        return False
