"""The events of the page: what happened on the nodes in the last days."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from omega.health.monitoring.history import ALERT_DAYS, PastAlert
from omega.system.events import BOOTED, Event
from rpiomega.health.dashboard.snapshot import DashboardSnapshot
from rpiomega.output import report

DAYS, MAX_ENTRIES = ALERT_DAYS, 60
# Seconds within which the same event of several nodes is one entry. Their backups start at different times.
SAME_OCCASION, SAME_POWER_CUT = 3600, 120


@dataclass(frozen=True)
class TimelineEntry:
    """An event, and the nodes that had it."""

    event: Event
    nodes: list[str]


def entries(snapshot: DashboardSnapshot) -> list[TimelineEntry]:
    """Return the entries of the last DAYS days, the newest first."""
    now = snapshot.cluster.now
    result = list[TimelineEntry]()
    recent = [item for item in _events(snapshot) if -SAME_OCCASION < now - item[1].time < DAYS * 86400]
    for node, event in sorted(recent, key=lambda item: -item[1].time):
        same = next((entry for entry in reversed(result) if entry.event.text == event.text), None)
        is_boot = event.text == BOOTED
        if same and same.event.time - event.time < (SAME_POWER_CUT if is_boot else SAME_OCCASION):
            if node not in same.nodes:
                same.nodes.append(node)
                continue
            if is_boot:  # it is both in the node's record and in its uptime
                continue
        result.append(TimelineEntry(event, [node]))
    return result[:MAX_ENTRIES]


def _events(snapshot: DashboardSnapshot) -> Iterator[tuple[str, Event]]:
    cluster = snapshot.cluster
    for node, facts in cluster.facts.items():
        yield from ((node, event) for event in facts.log)
        if facts.usage.uptime is not None:
            yield node, Event(cluster.now - facts.usage.uptime, BOOTED)
    for node, backup in cluster.backups.items():
        for run in backup.state.get("history") or []:
            yield node, Event(run["ended"], "Backed up") if run["ok"] else Event(run["ended"], "Backup failed", "error")
        if proven := backup.state.get("proven"):
            yield node, Event(proven, "Restore drill passed")
    for alert in snapshot.history.alerts:
        yield alert.labels.get("node", ""), _alert(alert)


def _alert(alert: PastAlert) -> Event:
    subject = f" of {alert.labels['service']}" if "service" in alert.labels else ""
    severity = "error" if alert.labels.get("severity") == "critical" else "warning"
    return Event(alert.since, f"Alert {alert.name}{subject}, for {report.short_age(alert.seconds)}", severity)
