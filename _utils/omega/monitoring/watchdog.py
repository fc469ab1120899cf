"""
Watch the monitoring itself, because Prometheus cannot report its own failure. A thread beside collector.py.

On the monitoring node, `Repair` sets a history aside that keeps Prometheus from working. On one other manager, `Deputy`
sends an alert through its own Alertmanager when Prometheus has no fresh samples. Standard library only.
"""

import datetime
import math
import socket
import time
from pathlib import Path

from omega.core import events, files, local_api, process, prometheus

INTERVAL, TIMEOUT = 15.0, 5.0  # seconds, like all times here
UNIT, ALERTMANAGER_UNIT = "rpiomega-prometheus", "rpiomega-alertmanager"
NOTIFICATION_LOG = "/var/lib/private/rpiomega-alertmanager/nflog"
REPAIR_AFTER = 240.0  # a board without a clock is behind until it has reached a time server
FUTURE = 10 * 365 * 86400
BOOT_TIME = SILENCE = 600.0  # as in salt/alerts/files/rules.yml.jinja
ALERT_LIFETIME = 3600.0  # unless it is sent again
# Name -> (how long its condition must hold, summary, next step). Slow boards need minutes to load a history.
ALERTS = {
    "NodeDown": (120.0, "{node} is down, and with it the monitoring", "check its power and network"),
    "MonitoringDown": (600.0, "The monitoring on {node} does not work", "rpiomega status"),
}


def has_fresh_samples(address=""):
    """Return whether Prometheus answers, and stores what it scrapes."""
    try:
        return bool(prometheus.query(prometheus.FRESH_SAMPLES, address))
    except ConnectionError:
        return False


class Repair:
    """Watches the Prometheus of this node, whose history is in the directory `history`."""

    def __init__(self, history):
        self.history = history
        self.since = math.inf

    def step(self, now):
        """Check once. `now`: the monotonic time."""
        self.since = math.inf if has_fresh_samples() else min(self.since, now)
        if now - self.since >= REPAIR_AFTER and (cause := self.cause()):
            self.set_aside(cause)
            self.since = math.inf

    def cause(self):
        """Return what is wrong with the history, or "" if the problem is another, such as a full card."""
        try:
            # Prometheus rejects every sample that is older than its newest.
            future = prometheus.query(f"group(count_over_time(up[{FUTURE}s]))", time=time.time() + 60 + FUTURE)
            return "has samples from the future, because the clock was wrong" if future else ""
        except ConnectionError:
            log = process.run(["journalctl", f"--unit={UNIT}", "--since=-2min", "--output=cat"], 60).stdout
            is_card = any(error in log for error in ("no space left", "read-only file system", "input/output error"))
            return "is damaged" if "opening storage failed" in log and not is_card else ""

    def set_aside(self, cause):
        """Restart Prometheus with an empty history. Only the last unusable one is kept."""
        process.run(["systemctl", "stop", UNIT, ALERTMANAGER_UNIT], 300)
        try:
            files.remove_tree(kept := f"{self.history}.unusable")
            Path(self.history).rename(kept)
            files.remove(NOTIFICATION_LOG)  # its entries from the future would hold back the heartbeat
            events.record(f"The monitoring's history {cause}; it is now in {kept}", "warning")
        finally:
            for unit in (UNIT, ALERTMANAGER_UNIT):  # the second does not exist without receivers
                process.run(["systemctl", "start", unit], 300)


class Deputy:
    """Watches the monitoring node. `settings`: see salt/monitoring/exporter.sls; `metrics`: the collector's file."""

    def __init__(self, settings, metrics):
        self.settings = settings
        self.metrics = Path(metrics)
        self.since = {}  # name of an alert -> since when its condition holds
        self.has_worked = self.is_silenced = self.is_in_maintenance = False

    def step(self, now):
        """Check once. `now`: the monotonic time."""
        node, address, port = (self.settings[key] for key in ("node", "address", "port"))
        works = has_fresh_samples(f"http://{address}:{port}")
        failing = [] if works else ["MonitoringDown"] if is_up(address, port) else ALERTS
        self.since = {name: self.since.get(name, now) for name in failing}
        self.has_worked |= works
        is_excused = self.is_planned(node, works) or not (self.has_worked or (events.uptime() or 0) > BOOT_TIME)
        # Alertmanager has the state, so a restart of this program neither repeats an alert nor loses its end.
        active = [alert for alert in self.request() if alert["labels"]["alertname"] in ALERTS]
        due = [name for name, since in self.since.items() if now - since >= ALERTS[name][0]]
        if not active and due and not is_excused:
            summary, hint = (text.format(node=node) for text in ALERTS[due[0]][1:])
            labels = {"alertname": due[0], "node": node, "severity": "critical", "since": f"{time.time():.0f}"}
            labels["cluster"] = self.settings["cluster"]
            active = [{"labels": labels, "annotations": {"summary": summary, "next": hint}}]
            events.record(f"Alert: {summary}", "error")
        if active:
            start, end = (
                datetime.datetime.fromtimestamp(time.time() + offset, datetime.timezone.utc).isoformat()
                for offset in (-1, 0 if works else ALERT_LIFETIME)
            )
            times = {"startsAt": start, "endsAt": end}  # Alertmanager keeps the first start
            self.request([{key: alert[key] for key in ("labels", "annotations")} | times for alert in active])

    def is_planned(self, node, works):
        """Return whether a node is in maintenance, or was silenced (omega.core.silence) and has not returned."""
        metrics = files.read(str(self.metrics)) or ""
        silence = self.metrics.with_name(f"silence-{node}.prom")
        if 'rpiomega_quorum_voters{raft="swarm"}' in metrics:  # without a leader, the last answer holds
            self.is_in_maintenance = f'maintenance_node="{node}"' in metrics
        is_recent = silence.exists() and time.time() - silence.stat().st_mtime < SILENCE
        self.is_silenced = is_recent or (self.is_silenced and not works)
        return self.is_silenced or self.is_in_maintenance

    def request(self, alerts=None):
        """Post alerts to this node's Alertmanager, or return those that it has. Raise OSError."""
        method = "POST" if alerts else "GET"
        response = local_api.request(self.settings["alertmanager"], method, "/api/v2/alerts", 2 * TIMEOUT, alerts)
        if response.status != 200:
            raise OSError(f"Alertmanager: {response.message}")
        return response.data


def is_up(address, port):
    """Return whether a node accepts or refuses a connection."""
    try:
        socket.create_connection((address, port), TIMEOUT).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return True


def run(settings):
    """Do this node's part forever, if it has one. Log only changes."""
    if "history" in settings:
        watcher = Repair(settings["history"])
    elif "deputy" in settings:
        watcher = Deputy(settings["deputy"], settings["output"])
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
            print(f"watchdog: {(last_error := error) or 'works again'}", flush=True)
        time.sleep(max(started + INTERVAL - time.monotonic(), 1))
