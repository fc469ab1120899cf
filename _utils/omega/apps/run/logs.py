"""The last lines that the containers of an app have logged. They may contain secrets."""

from __future__ import annotations

import re

from omega.apps.model.naming import SERVICE_LABEL
from omega.apps.run.runtime import App
from omega.system import process

LINES = 20
LINE_LENGTH = 500
TIMEOUT = 15  # seconds
_COLOR = re.compile(r"\x1b\[[0-9;]*m")


def last_lines(app: str, services: list[str], since: float = 0.0) -> dict[str, list[str]]:
    """Return {service: its last lines} for those of these services that have logged any since a Unix time."""
    logs = {}
    for container in App(app).containers():
        name = container["Labels"][SERVICE_LABEL]
        if name not in services:
            continue
        result = process.run(["docker", "logs", f"--tail={LINES}", f"--since={since:f}", container["Id"]], TIMEOUT)
        if result.returncode:  # the container was removed meanwhile; Docker's complaint is not the app's log
            continue
        if lines := (result.stdout + result.stderr).splitlines()[-LINES:]:
            logs[name] = [_COLOR.sub("", line)[:LINE_LENGTH] for line in lines]
    return logs
