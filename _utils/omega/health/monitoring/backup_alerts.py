"""
The alerts about backups, drills and apt on a single board without Prometheus (``monitoring.history: false``).

They have the metrics, names and receivers of their twins in salt/alerts/files/rules.yml.jinja. Standard library only.
"""

from __future__ import annotations

import math
import re
import time
from dataclasses import dataclass
from pathlib import Path

from omega.board import security_updates
from omega.health.monitoring import alertmanager
from omega.health.monitoring.alertmanager import Alert
from omega.health.monitoring.settings import BackupAlertSettings

HEARTBEAT_LIFETIME = 120.0  # seconds, like all times here
OVERDUE_PENDING = 7200.0  # a node that was off starts its missed backup or drill within an hour of its boot
BACKUP_SUCCESS, DRILL_SUCCESS = "backup_last_success_timestamp_seconds", "drill_last_success_timestamp_seconds"
UPDATES_FAILED = "security_updates_failed_timestamp_seconds"
_SAMPLE = re.compile(r"^rpiomega_(\w+)\{\} (\S+)$", re.MULTILINE)


@dataclass(frozen=True)
class BackupRule:
    """An alert, in whose `summary` {node} stands for the node's name.

    :param episode: the metric that tells one occurrence from the next. Without it in a label, Alertmanager would drop
        an alert as a duplicate if a reboot has made it miss the end of the previous one
    :param pending: how long the condition must hold
    """

    summary: str
    hint: str
    episode: str = BACKUP_SUCCESS
    pending: float = 0.0
    severity: str = "warning"


STATUS = "rpiomega backup status"
RULES = {
    "BackupFailed": BackupRule("The backup of {node} has failed", STATUS),
    "BackupDiskFailed": BackupRule("The backup disk of {node} is absent, full or failing", STATUS, pending=120.0),
    "BackupsVanished": BackupRule(
        "Backups of {node} have vanished", STATUS, "backup_vanished_snapshots", severity="critical"
    ),
    "BackupOverdue": BackupRule("The backup of {node} is overdue", "rpiomega backup now", pending=OVERDUE_PENDING),
    "DrillFailed": BackupRule("The restore drill of {node} has failed", STATUS, DRILL_SUCCESS),
    "DrillOverdue": BackupRule(
        "The restore drill of {node} is overdue", "rpiomega backup drill", DRILL_SUCCESS, OVERDUE_PENDING
    ),
    "SecurityUpdatesFailed": BackupRule(
        "The security updates of {node} have failed", f"on the board, {security_updates.HINT}", UPDATES_FAILED
    ),
}


def failing_rules(metrics: dict[str, float], watched: float) -> list[str]:
    """Return the names of the RULES whose condition holds, without mere consequences.

    :param watched: for how long the metrics have been watched. That is the age of the last backup if there is none, or
        if its record cannot be read
    """
    now = time.time()
    holds = {
        "BackupFailed": metrics.get("backup_failed"),
        "BackupDiskFailed": metrics.get("backup_disk_failed") or metrics.get("backup_missed_disk"),
        "BackupsVanished": metrics.get("backup_vanished_snapshots"),
        "DrillFailed": metrics.get("drill_failed"),
        "SecurityUpdatesFailed": metrics.get(UPDATES_FAILED),
    }
    has_cause = holds["BackupFailed"] or holds["BackupDiskFailed"]
    if "backup_max_age_seconds" in metrics and not has_cause:
        holds["BackupOverdue"] = now - metrics.get(BACKUP_SUCCESS, now - watched) > metrics["backup_max_age_seconds"]
    if "drill_max_age_seconds" in metrics and DRILL_SUCCESS in metrics and not (has_cause or holds["DrillFailed"]):
        holds["DrillOverdue"] = now - metrics[DRILL_SUCCESS] > metrics["drill_max_age_seconds"]
    return [name for name in holds if holds[name]]


class BackupAlerts:
    """Watches the node `node`. `metrics`: the path of its collector's file."""

    def __init__(self, settings: BackupAlertSettings, node: str, metrics: str):
        self.cluster = settings.cluster
        self.url = settings.alertmanager
        self.node = node
        self.metrics = Path(metrics)
        self.started = math.inf
        self.since: dict[str, float] = {}  # name of an alert -> since when its condition holds

    def step(self, now: float) -> None:
        """Check once. `now`: the monotonic time. Raise OSError."""
        metrics = {name: float(value) for name, value in _SAMPLE.findall(self.metrics.read_text(encoding="utf-8"))}
        self.started = min(self.started, now)
        self.since = {name: self.since.get(name, now) for name in failing_rules(metrics, now - self.started)}
        # Alertmanager has the state, so a restart of this program neither repeats an alert nor loses its end.
        active = {alert["labels"]["alertname"]: alert for alert in alertmanager.active(self.url)}
        firing = []
        for name, since in self.since.items():
            if name in active:
                firing.append(active[name])
            elif now - since >= RULES[name].pending:
                firing.append(self._alert(name, metrics))
        ended = [alert for name, alert in active.items() if name in RULES and name not in self.since]
        heartbeat = {"labels": {"alertname": "Heartbeat", "cluster": self.cluster}, "annotations": {}}
        alertmanager.send(self.url, firing, alertmanager.ALERT_LIFETIME)
        alertmanager.send(self.url, ended, 0)
        alertmanager.send(self.url, [heartbeat], HEARTBEAT_LIFETIME)

    def _alert(self, name: str, metrics: dict[str, float]) -> Alert:
        rule = RULES[name]
        labels = {
            "alertname": name,
            "cluster": self.cluster,
            "node": self.node,
            "severity": rule.severity,
            "episode": f"{metrics.get(rule.episode, 0):.0f}",
        }
        return {"labels": labels, "annotations": {"summary": rule.summary.format(node=self.node), "next": rule.hint}}
