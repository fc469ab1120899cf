"""Gives the master a receiver of alerts, and checks on the monitoring node that alerts are delivered."""

from __future__ import annotations

import collections
import datetime
import os
import re
import time
from dataclasses import dataclass, field
from typing import Any

from omega.agent.board import Board
from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.health.monitoring import prometheus, silence
from omega.system import layout, local_api, process
from omega.system.errors import Failure
from omega.system.schema import Name

UNIT, PROMETHEUS_UNIT = "rpiomega-alertmanager", "rpiomega-prometheus"
ALERTMANAGER = "http://127.0.0.1:9093"  # monitoring.alertmanager in salt/rpiomega/defaults.yaml
LOG_HINT = f"on the monitoring node: sudo journalctl -u {UNIT}"
STARTED = "ActiveEnterTimestampMonotonic"  # a unit's property, in microseconds
REQUEST_TIMEOUT = 10.0  # seconds
DELIVERY_TIMEOUT = 60.0  # seconds; Alertmanager abandons a notification after its group_interval, 30 s
ERROR_WINDOW = 75.0  # seconds; Alertmanager logs an undelivered notification again in each group_interval
# Seconds after its start until Prometheus has scraped a node, and until it has loaded its history on a slow board.
FIRST_SCRAPE, START_TIME = 75.0, 300.0
NO_SAMPLES_HINT = "wait 10 minutes for an automatic repair; see `rpiomega help monitoring troubleshooting`"
MAX_ERROR = 500  # characters
LIFETIME = datetime.timedelta(minutes=5)
COUNTER = re.compile(r"^alertmanager_(notification\w*)_total\{.*\} (\S+)$", re.MULTILINE)
# The first attempt is logged with the key `receiver`, and a final error as "RECEIVER/INTEGRATION[0]: ...".
LOGGED_ERROR = re.compile(r'(?:receiver=(\w+) .*err="|err="(\w+)/\w+\[\d+\]: (?:notify retry [^:]*: )?)(.*)"')


@dataclass(frozen=True)
class MonitoringHealth:
    """The problems of the monitoring itself.

    :param stopped: the units that should run, but do not
    :param errors: receiver -> why it is not accepting an alert
    :param stale: why a running Prometheus has no fresh samples, or ""
    """

    stopped: list[Name] = field(default_factory=list)
    errors: dict[Name, str] = field(default_factory=dict)
    stale: str = ""


@dataclass
class ReceiverSecret(Step[None]):
    """Writes the secret of a receiver to the master's file `name`, which omega.cluster.secrets.alerts reads."""

    step_name = "receiver_secret"

    name: str
    secret: str = field(repr=False)

    def _file(self) -> File:
        return File(f"{layout.SECRETS}/monitoring/{self.name}", f"{self.secret}\n", 0o600)

    def check(self) -> Diff:
        file = self._file()
        return Diff([f"write {file.path}"] if file.diff(self.board) else [])  # the file's diff has the secret

    def apply(self) -> None:
        os.makedirs(self.board.path(layout.SECRETS), mode=0o700, exist_ok=True)
        self._file().apply(self.board)


def read_monitoring_health(board: Board, has_prometheus: bool, has_alertmanager: bool) -> MonitoringHealth:
    """Return the problems that no alert can report. The arguments say which of the two programs should run."""
    units = []
    if has_prometheus:
        units.append(PROMETHEUS_UNIT)
    if has_alertmanager:
        units.append(UNIT)
    states = board.units(units, ["ActiveState", STARTED])
    stopped = [unit for unit in units if states[unit].get("ActiveState") not in ("active", "reloading")]
    is_recording = has_prometheus and PROMETHEUS_UNIT not in stopped
    return MonitoringHealth(
        stopped=stopped,
        errors=_logged_errors(board, time.time() - ERROR_WINDOW) if has_alertmanager else {},
        stale=_stale(int(states[PROMETHEUS_UNIT][STARTED]) / 1e6) if is_recording else "",
    )


def await_samples(board: Board) -> None:
    """Raise Failure unless Prometheus records samples, without which no rule can start an alert."""

    def probe() -> tuple[bool, str]:
        return not (problem := _sample_problem()[0]), problem

    board.wait("Prometheus to record samples", probe, FIRST_SCRAPE, NO_SAMPLES_HINT)


def silence_alerts(board: Board, names: list[str]) -> None:
    """Run `omega.health.monitoring.silence.command` for some nodes."""
    process.must(["sh", "-c", silence.command(names)], "rpiomega apply")


def _stale(started: float) -> str:
    """Return the `_sample_problem`, unless it is normal so soon after the monotonic time `started`."""
    problem, grace = _sample_problem()
    return problem if time.monotonic() - started > grace else ""


def _sample_problem() -> tuple[str, float]:
    """Return why Prometheus has no fresh samples or "", and for how many seconds after its start that is normal."""
    try:
        return "" if prometheus.query(prometheus.FRESH_SAMPLES) else "Prometheus stores no samples", FIRST_SCRAPE
    except ConnectionError as error:
        return f"Prometheus does not answer ({error})", START_TIME


def deliver_test_alert(board: Board, cluster: str, address: str = ALERTMANAGER) -> list[Name]:
    """Return the names of the receivers once all have accepted the alert. Fail with the response of any other."""
    names = [item["name"] for item in _request(address, "/api/v2/receivers").data]
    receivers = [name for name in names if name != "discard" and not name.endswith("_notices")]
    before = _counters(address)
    started = time.time()
    now = datetime.datetime.now(datetime.timezone.utc)
    labels = {"alertname": "Test", "cluster": cluster, "since": f"{started:.3f}"}
    annotations = {"summary": "Test alert", "next": "nothing, your alerts work"}
    alert = {"labels": labels, "annotations": annotations, "endsAt": (now + LIFETIME).isoformat()}
    _request(address, "/api/v2/alerts", [alert])

    def delivered() -> tuple[bool, str]:
        # Alertmanager has no API for the result of a notification: only counters, and its log.
        counts = _counters(address) - before
        if counts["notification_requests_failed"]:
            _raise_logged_errors(board, started)
            return False, "a receiver has failed"
        finished = counts["notification_requests"]
        return finished >= max(len(receivers), counts["notifications"]), f"{finished} of {len(receivers)}"

    try:
        board.wait("the receivers to accept the alert", delivered, DELIVERY_TIMEOUT, LOG_HINT)
    finally:
        # Prevents retries, and a second message when the alert ends.
        mute = {
            "matchers": [{"name": name, "value": value, "isRegex": False} for name, value in labels.items()],
            "startsAt": now.isoformat(),
            "endsAt": (now + 2 * LIFETIME).isoformat(),
            "createdBy": "rpiomega",
            "comment": "The test is over.",
        }
        _request(address, "/api/v2/silences", mute)
    return receivers


def _counters(address: str) -> collections.Counter[str]:
    """Return the numbers of started `notifications`, and of finished and failed `notification_requests`."""
    counters: collections.Counter[str] = collections.Counter()
    for name, value in COUNTER.findall(_request(address, "/metrics").text):
        counters[name] += int(float(value))
    return counters


def _raise_logged_errors(board: Board, since: float) -> None:
    """Raise Failure if Alertmanager has logged errors of receivers since a Unix time."""
    if errors := _logged_errors(board, since):
        cause = "; ".join(f"{name} did not accept the alert: {text}" for name, text in errors.items())
        hint = "correct its settings, or its file in the master's /etc/rpiomega/secrets/monitoring"
        raise Failure(cause, f"{hint}; after an edit of the site file, rpiomega apply")


def _request(address: str, path: str, body: Any = None) -> local_api.Response:
    try:
        response = local_api.request(address, "POST" if body else "GET", path, REQUEST_TIMEOUT, body)
    except ConnectionError as error:
        raise Failure(f"Alertmanager does not respond: {error}", "rpiomega apply") from None
    if response.status != 200:
        raise Failure(f"Alertmanager refused {path}: {response.message}", LOG_HINT)
    return response


def _logged_errors(board: Board, since: float) -> dict[str, str]:
    """Return receiver -> its last error since a Unix time. Alertmanager's log has no secrets (salt/alerts)."""
    log = process.logged(["journalctl", f"--unit={UNIT}", f"--since=@{since:.6f}", "--output=cat"]).stdout
    unescaped = log.replace('\\"', '"').replace("\\n", " ")
    return {first or final: text.strip()[:MAX_ERROR] for first, final, text in LOGGED_ERROR.findall(unescaped)}
