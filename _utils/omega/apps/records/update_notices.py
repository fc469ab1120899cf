"""One-time messages to the receivers of the alerts. salt/alerts neither repeats nor resolves the alert `Notice`."""

from __future__ import annotations

import datetime
from dataclasses import dataclass

from omega.system import local_api
from omega.system.errors import Failure

ALERTMANAGER = "http://127.0.0.1:9093"  # monitoring.alertmanager in salt/rpiomega/defaults.yaml
TIMEOUT = 30.0  # seconds
LIFETIME = datetime.timedelta(days=3)  # for so long Alertmanager retries a receiver that is unreachable
MAX_DETAILS = 1500  # characters; Telegram and ntfy accept about 4,000 bytes
MAX_LINE = 700  # characters
MAX_NAMES = 5  # in a title


@dataclass(frozen=True)
class Notice:
    """A message. `time`: the Unix time of its creation; `hint`: what to do next; `severity`: as of an event."""

    time: float
    summary: str
    details: str
    hint: str
    severity: str = "warning"


def of_updates(changes: dict[str, str], now: float) -> Notice:
    """Return the notice for {updated app: its changes}."""
    apps = ", ".join(changes) if len(changes) <= MAX_NAMES else f"{len(changes)} apps"
    details = "\n".join(text if text.startswith(f"{app} ") else f"{app}: {text}" for app, text in changes.items())
    return Notice(now, f"Updated {apps}", details, "nothing; if an app misbehaves: rpiomega rollback APP", "ok")


def plain_line(text: str) -> str:
    """Return a text that may come from a worker as one short line of printable characters."""
    return "".join(character if character.isprintable() else " " for character in text[:MAX_LINE])


def send(notice: Notice, cluster: str) -> None:
    """Hand a notice to this node's Alertmanager, which ignores a repetition of the same labels. Raise Failure."""
    severity = {"ok": "info", "error": "critical"}.get(notice.severity, "warning")
    alert = {
        "labels": {"alertname": "Notice", "cluster": cluster, "severity": severity, "since": f"{notice.time:.6f}"},
        "annotations": {"summary": notice.summary, "details": notice.details[:MAX_DETAILS], "next": notice.hint},
        "endsAt": (datetime.datetime.now(datetime.timezone.utc) + LIFETIME).isoformat(),
    }
    try:
        response = local_api.request(ALERTMANAGER, "POST", "/api/v2/alerts", TIMEOUT, [alert])
    except ConnectionError as error:
        raise Failure(f"Alertmanager does not respond: {error}", "rpiomega alerts test") from None
    if response.status != 200:
        raise Failure(f"Alertmanager refused a message: {response.message}", "rpiomega alerts test")
