"""
Gives systemd a timer for each scheduled job of the apps that have asked for it with `jobs.schedule`, and ends.

salt/apps/jobs.sls runs this module. The timers are in /run, so after a boot only an app that starts here has any. They
hold nothing of a job but its name and its calendar events.
"""

from __future__ import annotations

import glob
import json
import os
import sys
import time

from omega.apps.run import jobs
from omega.apps.run.runtime import App
from omega.system import files, systemctl
from omega.system.errors import Failure

UNIT_FOLDER = "/run/systemd/system"
TIMER = """\
# Written by omega.apps.run.job_timers.
[Unit]
Description=The schedule of the job {job} of {app}

[Timer]
AccuracySec=1s
"""


def unit_of(app: str, job: str, kind: str) -> str:
    """Return the name of a job's ``timer`` or ``service``. An app's name has no dot."""
    return f"rpiomega-job@{app}.{job}.{kind}"


def timer_text(app: str, job: str, calendars: list[str]) -> str:
    """Return the unit file of a job's timer. Without a time zone, its events are in that of the node."""
    return TIMER.format(app=app, job=job) + "".join(f"OnCalendar={event}\n" for event in calendars)


def update(app: App) -> None:
    """Make an app's timers those of its `jobs.wanted_file`. A job that runs goes on. Raise Failure or OSError."""
    text = files.read(jobs.wanted_file(app))
    calendars = json.loads(text or "{}")
    wanted = {unit_of(app.name, job, "timer"): timer_text(app.name, job, calendars[job]) for job in calendars}
    paths = glob.glob(f"{UNIT_FOLDER}/{unit_of(app.name, '*', 'timer')}")
    present = {os.path.basename(path): files.read(path) for path in paths}

    if wanted != present or text != files.read(jobs.active_file(app)):
        files.remove(jobs.active_file(app))
        if outdated := sorted(unit for unit in present if present[unit] != wanted.get(unit)):
            systemctl.must("stop", *outdated)
        for unit in outdated:
            files.remove(f"{UNIT_FOLDER}/{unit}")
        for unit, content in wanted.items():
            files.write(f"{UNIT_FOLDER}/{unit}", content)
        systemctl.daemon_reload()
    if text is None:
        return
    systemctl.must("start", *sorted(wanted))
    files.write(jobs.active_file(app), text, 0o600)
    if missed := _missed(app):
        systemctl.must("start", "--no-block", *(unit_of(app.name, job, "service") for job in missed))


def _missed(app: App) -> list[str]:
    """Return the jobs that catch up, and were due since their last run. That may have been on another node."""
    version = app.installed()
    if not version:
        return []
    last = app.data_state().jobs
    now = time.time()
    candidates = {name: job for name, job in version.jobs.items() if job.catch_up and name in last}
    return [name for name, job in candidates.items() if job.was_due(last[name].started, now)]


def main() -> None:
    """Carry out all requests. Each is removed first, so that a new one is not lost, and a bad one causes no loop."""
    has_failed = False
    while names := sorted(os.listdir(jobs.requests_folder())):
        for name in names:
            files.remove(f"{jobs.requests_folder()}/{name}")
            try:
                update(App(name))
            except (Failure, OSError) as error:
                print(f"{name}: {error}", flush=True)
                has_failed = True
    sys.exit(int(has_failed))


if __name__ == "__main__":
    main()
