"""
Watch the monitoring itself, because Prometheus cannot report its own failure. A thread beside collector.py.

On the monitoring node, `Repair` sets a history aside that keeps Prometheus from working. On one other manager, `Deputy`
sends an alert through its own Alertmanager when Prometheus has no fresh samples, and reports the failovers of that
time. A single board without Prometheus runs `BackupAlerts` instead. Standard library only.
"""

from __future__ import annotations

import math
import socket
import time
from dataclasses import dataclass
from pathlib import Path

from omega.apps.run import replicas
from omega.health.monitoring import alertmanager, prometheus
from omega.health.monitoring.alertmanager import ALERT_LIFETIME
from omega.health.monitoring.backup_alerts import BackupAlerts
from omega.health.monitoring.settings import DeputySettings, MonitoringSettings
from omega.system import events, files, process, systemctl

INTERVAL = 15.0  # seconds, like all times here
TIMEOUT = 5.0
UNIT = "rpiomega-prometheus"
ALERTMANAGER_UNIT = "rpiomega-alertmanager"
NOTIFICATION_LOG = "/var/lib/private/rpiomega-alertmanager/nflog"
REPAIR_AFTER = 240.0  # a board without a clock is behind until it has reached a time server
FUTURE = 10 * 365 * 86400
BOOT_TIME = SILENCE = 600.0  # as in salt/alerts/files/rules.yml.jinja
FAILOVER_LIFETIME = 900.0  # likewise


@dataclass(frozen=True)
class AlertRule:
    """An alert of the deputy. `pending`: how long its condition must hold."""

    pending: float
    summary: str
    hint: str


# Slow boards need minutes to load a history.
ALERTS = {
    "NodeDown": AlertRule(120.0, "{node} is down, and with it the monitoring", "check its power and network"),
    "MonitoringDown": AlertRule(600.0, "The monitoring on {node} does not work", "rpiomega status"),
}


def has_fresh_samples(address: str = "") -> bool:
    """Return whether Prometheus answers, and stores what it scrapes."""
    try:
        return bool(prometheus.query(prometheus.FRESH_SAMPLES, address))
    except ConnectionError:
        return False


class Repair:
    """Watches the Prometheus of this node, whose history is in the directory `history`."""

    def __init__(self, history: str):
        self.history = history
        self.since = math.inf

    def step(self, now: float) -> None:
        """Check once. `now`: the monotonic time."""
        self.since = math.inf if has_fresh_samples() else min(self.since, now)
        if now - self.since >= REPAIR_AFTER and (cause := self.cause()):
            self.set_aside(cause)
            self.since = math.inf

    def cause(self) -> str:
        """Return what is wrong with the history, or "" if the problem is another, such as a full card."""
        try:
            # Prometheus rejects every sample that is older than its newest.
            future = prometheus.query(f"group(count_over_time(up[{FUTURE}s]))", time=time.time() + 60 + FUTURE)
            return "has samples from the future, because the clock was wrong" if future else ""
        except ConnectionError:
            log = process.run(["journalctl", f"--unit={UNIT}", "--since=-2min", "--output=cat"], 60).stdout
            is_card = any(error in log for error in ("no space left", "read-only file system", "input/output error"))
            return "is damaged" if "opening storage failed" in log and not is_card else ""

    def set_aside(self, cause: str) -> None:
        """Restart Prometheus with an empty history. Only the last unusable one is kept."""
        try:
            systemctl.run("stop", UNIT, ALERTMANAGER_UNIT)
            kept = f"{self.history}.unusable"
            files.remove_tree(kept)
            Path(self.history).rename(kept)
            files.remove(NOTIFICATION_LOG)  # its entries from the future would hold back the heartbeat
            events.record(f"The monitoring's history {cause}; it is now in {kept}", "warning")
        finally:
            for unit in (UNIT, ALERTMANAGER_UNIT):  # the second does not exist without receivers
                systemctl.run("start", unit)


class Deputy:
    """Watches the monitoring node. `metrics`: the path of the collector's file."""

    def __init__(self, settings: DeputySettings, metrics: str):
        self.settings = settings
        self.metrics = Path(metrics)
        self.since: dict[str, float] = {}  # name of an alert -> since when its condition holds
        self.has_worked = False
        self.is_silenced = False
        self.is_in_maintenance = False

    def step(self, now: float) -> None:
        """Check once. `now`: the monotonic time."""
        failing = self.failing_rules()
        self.since = {name: self.since.get(name, now) for name in failing}
        works = not failing
        if works:
            self.has_worked = True
        is_planned = self.is_planned(self.settings.node, works)
        may_be_booting = not self.has_worked and (events.uptime() or 0) <= BOOT_TIME
        # Alertmanager has the state, so a restart of this program neither repeats an alert nor loses its end.
        firing = alertmanager.active(self.settings.alertmanager)
        active = [alert for alert in firing if alert["labels"]["alertname"] in ALERTS]
        due = [name for name, since in self.since.items() if now - since >= ALERTS[name].pending]
        if active:
            alertmanager.send(self.settings.alertmanager, active, lifetime=0 if works else ALERT_LIFETIME)
        elif due and not is_planned and not may_be_booting:
            self.fire(due[0])
        if failing:
            self.report_failovers(now - min(self.since.values()) + 2 * INTERVAL)

    def report_failovers(self, seconds: float) -> None:
        """Send the alert FailedOver for each failover of the last `seconds`, which Prometheus has missed."""
        pool = replicas.read_status() or replicas.PoolState()
        for app, state in pool.apps.items():
            # With a margin to the end of the alert, after which it would be sent again.
            if state.failover_age is None or state.failover_age > min(seconds, FAILOVER_LIFETIME / 2):
                continue
            labels = {
                "alertname": "FailedOver",
                "cluster": self.settings.cluster,
                "node": state.primary,
                "service": app,
                "severity": "warning",
                "epoch": str(state.epoch),
            }
            annotations = {"summary": f"{app} has failed over to {state.primary}", "next": "rpiomega status"}
            if state.loss:
                annotations |= {"details": f"Its {state.loss.describe()}.", "next": state.loss.hint(app)}
            alertmanager.send(
                self.settings.alertmanager,
                [{"labels": labels, "annotations": annotations}],
                FAILOVER_LIFETIME - state.failover_age,
            )

    def failing_rules(self) -> list[str]:
        """Return the names of the alerts whose condition holds now."""
        if has_fresh_samples(f"http://{self.settings.address}:{self.settings.port}"):
            return []
        if is_up(self.settings.address, self.settings.port):
            return ["MonitoringDown"]
        return ["NodeDown", "MonitoringDown"]

    def fire(self, name: str) -> None:
        """Record and send a new alert."""
        rule = ALERTS[name]
        summary = rule.summary.format(node=self.settings.node)
        labels = {
            "alertname": name,
            "cluster": self.settings.cluster,
            "node": self.settings.node,
            "severity": "critical",
            "since": f"{time.time():.0f}",
        }
        events.record(f"Alert: {summary}", "error")
        alertmanager.send(
            self.settings.alertmanager,
            [{"labels": labels, "annotations": {"summary": summary, "next": rule.hint}}],
            ALERT_LIFETIME,
        )

    def is_planned(self, node: str, works: bool) -> bool:
        """Return whether a node is in maintenance, or was silenced (`silence`) and has not returned."""
        metrics = files.read(str(self.metrics)) or ""
        silence = self.metrics.with_name(f"silence-{node}.prom")
        if 'rpiomega_quorum_voters{raft="swarm"}' in metrics:  # without a leader, the last answer holds
            self.is_in_maintenance = f'maintenance_node="{node}"' in metrics
        is_recent = silence.exists() and time.time() - silence.stat().st_mtime < SILENCE
        self.is_silenced = is_recent or (self.is_silenced and not works)
        return self.is_silenced or self.is_in_maintenance


def is_up(address: str, port: int) -> bool:
    """Return whether a node accepts or refuses a connection."""
    try:
        socket.create_connection((address, port), TIMEOUT).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return True


def run(settings: MonitoringSettings) -> None:
    """Do this node's part forever, if it has one. Log only changes."""
    watcher: Repair | Deputy | BackupAlerts
    if settings.history:
        watcher = Repair(settings.history)
    elif settings.deputy:
        watcher = Deputy(settings.deputy, settings.output)
    elif settings.backup_alerts:
        watcher = BackupAlerts(settings.backup_alerts, settings.node, settings.output)
    else:
        return
    last_error = ""
    while True:
        started = time.monotonic()
        error = ""
        try:
            watcher.step(started)
        except Exception as failure:  # noqa: BLE001 - nothing may end the thread
            error = f"{type(failure).__name__}: {failure}"
        if error != last_error:
            last_error = error
            print(f"watchdog: {error or 'works again'}", flush=True)
        time.sleep(max(started + INTERVAL - time.monotonic(), 1))
