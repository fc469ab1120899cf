"""Post alerts to this node's Alertmanager, where no Prometheus can. Standard library only."""

from __future__ import annotations

import datetime
from typing import Any

from omega.system import local_api

TIMEOUT = 10.0  # seconds
ALERT_LIFETIME = 3600.0  # seconds, unless an alert is sent again

Alert = dict[str, Any]  # of Alertmanager's API


def send(url: str, alerts: list[Alert], lifetime: float) -> None:
    """Keep alerts firing for `lifetime` seconds; 0 resolves them. Raise OSError."""
    if not alerts:
        return
    now = datetime.datetime.now(datetime.timezone.utc)
    start = now - datetime.timedelta(seconds=1)  # Alertmanager keeps the first start
    end = now + datetime.timedelta(seconds=lifetime)
    times = {"startsAt": start.isoformat(), "endsAt": end.isoformat()}
    body = [{"labels": alert["labels"], "annotations": alert["annotations"], **times} for alert in alerts]
    _request(url, "POST", body)


def active(url: str) -> list[Alert]:
    """Return the alerts that are firing. Raise OSError."""
    return _request(url, "GET", None)


def _request(url: str, method: str, body: list[Alert] | None) -> list[Alert]:
    response = local_api.request(url, method, "/api/v2/alerts", TIMEOUT, body)
    if response.status != 200:
        raise OSError(f"Alertmanager: {response.message}")
    return response.data
