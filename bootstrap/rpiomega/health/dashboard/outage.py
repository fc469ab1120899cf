"""What the page of an unavailable app says. It reads only this manager's files, so it waits for no election."""

from __future__ import annotations

import json

from omega.apps.run import replicas
from omega.system import files, layout


def forecast(host: str) -> str:
    """Return `ReplicaState.forecast` of the app with a host name; "" if there is no such replicated app."""
    try:
        apps = json.loads(files.read(layout.APPS_BY_HOST) or "{}")
        pool = replicas.read_status_file()
    except (OSError, ValueError):
        return ""
    return pool.apps.get(apps.get(host), replicas.ReplicaState()).forecast
