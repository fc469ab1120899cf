"""The state `alerts` and `rpiomega alerts test`, with a real Alertmanager that reads the rendered configuration."""

import contextlib
import http.server
import itertools
import json
import os
import socket
import subprocess
import threading
import time
import types
from unittest import mock

import pytest
import yaml
from alerts_minion import NODES, Minion, alertmanager_command

from omega.agent.board import Board
from omega.agent.call import Call
from omega.apps.records import update_notices
from omega.apps.run import replicas
from omega.backup import status as backup_status
from omega.board.site import nodes as site_nodes
from omega.health.monitoring import collector, watchdog
from omega.health.monitoring.alertmanager import active
from omega.health.monitoring.alerts import deliver_test_alert
from omega.health.monitoring.backup_alerts import BackupAlerts
from omega.health.monitoring.settings import BackupAlertSettings, DeputySettings, MonitoringSettings
from omega.system import dockerd, files, formats, local_api, process
from omega.system.errors import Failure
from omega.system.polling import until

SECRET = "s3cret-t0pic"
DAY = 86400
EMAIL = {"to": "me@example.org", "server": "127.0.0.1", "port": 1, "user": "me", "password": "smtp"}


class Receiver(http.server.BaseHTTPRequestHandler):
    """Accepts the paths below /ok. The response to any other quotes the path and query, as that of Express does."""

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.requests.append((self.path.split("/")[2], body["commonLabels"]["alertname"]))
        self.send_response(200 if self.path.startswith("/ok/") else 404)
        self.end_headers()
        self.wfile.write(f"no such topic: {self.path.partition('&template')[0]}".encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def receiver():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.requests, server.url = [], f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def alertmanager(tmp_path, machine_grains, monkeypatch):
    """`alertmanager(monitoring, secrets)` starts Alertmanager as its unit does, and returns the step that tests it."""
    log = tmp_path / "journal"

    def start(monitoring, secrets):
        minion = Minion(tmp_path, machine_grains, monitoring, secrets)
        assert SECRET not in json.dumps(minion.chunks)
        with socket.create_server(("127.0.0.1", 0)) as free:
            listen = f"127.0.0.1:{free.getsockname()[1]}"
        command = [*alertmanager_command(), f"--config.file={minion.write('alertmanager.yml')}"]
        command += [f"--web.listen-address={listen}", "--cluster.listen-address=", f"--storage.path={tmp_path}"]
        redact = ["sed", "-uEf", minion.write("redact.sed")]
        sed = stack.enter_context(
            subprocess.Popen(redact, stdin=subprocess.PIPE, stdout=stack.enter_context(log.open("w")))
        )
        stack.callback(stack.enter_context(subprocess.Popen(command, stderr=sed.stdin)).terminate)
        until(lambda: local_api.request(f"http://{listen}", "GET", "/-/ready", 5), 30, retry_on=ConnectionError)
        board = Board()
        monkeypatch.setattr(process, "logged", lambda _journalctl: process.Result(0, log.read_text()))
        return Call.of(deliver_test_alert, "omega", f"http://{listen}").on(board)

    with contextlib.ExitStack() as stack:
        yield start
    assert SECRET not in log.read_text()


def test_each_receiver_gets_the_test_alert_once(alertmanager, receiver):
    secrets = {name: f"{receiver.url}/ok/{name}/{SECRET}" for name in ("ntfy", "webhook", "heartbeat")}
    step = alertmanager({"alerts": {"ntfy": "a", "webhook": "b"}, "heartbeat": "c"}, secrets)
    assert sorted(step.result()) == sorted(secrets)
    assert sorted(receiver.requests) == [(name, "Test") for name in sorted(secrets)]
    assert local_api.request(step.request.arguments["address"], "GET", "/api/v2/alerts?silenced=false", 5).data == []


def test_a_notice_arrives_once_and_is_never_resolved(alertmanager, receiver, monkeypatch):
    secrets = {name: f"{receiver.url}/ok/{name}/{SECRET}" for name in ("ntfy", "heartbeat")}
    alerts = {"ntfy": "a", "email": EMAIL}
    address = alertmanager({"alerts": alerts, "heartbeat": "c"}, secrets).request.arguments["address"]
    monkeypatch.setattr(update_notices, "ALERTMANAGER", address)
    for _ in range(2):  # as after a power cut of the master
        update_notices.send(update_notices.of_updates({"shop": "1.0 -> 1.1"}, 1.0), "omega")
    assert until(lambda: receiver.requests, 30) == [("ntfy", "Notice")]

    (alert,) = local_api.request(address, "GET", "/api/v2/alerts", 5).data
    config = yaml.safe_load(local_api.request(address, "GET", "/api/v2/status", 5).data["config"]["original"])
    for entry in config["receivers"]:
        name = entry.pop("name")
        is_resolved = name != "heartbeat" and {"name": name} not in alert["receivers"]
        assert all(settings["send_resolved"] == is_resolved for (settings,) in entry.values())


@pytest.mark.parametrize(("url", "response"), [("{}/wrong/x", "no such topic"), ("http://127.0.0.1:1", "refused")])
def test_a_wrong_url_fails_with_the_response_and_without_the_url(alertmanager, receiver, url, response):
    secrets = {"ntfy": f"{url.format(receiver.url)}/{SECRET}?auth={SECRET}", "webhook": f"{receiver.url}/ok/webhook"}
    with pytest.raises(Failure, match=f"^ntfy .*{response}") as raised:
        alertmanager({"alerts": {"ntfy": "a", "webhook": "b"}}, secrets).result()
    assert SECRET not in str(raised.value)


def test_alertmanager_accepts_the_settings_of_email_and_telegram(alertmanager):
    alerts = {"email": EMAIL, "telegram": {"token": "bot", "chat": -100123}}
    step = alertmanager({"alerts": alerts}, {"email": f'{SECRET}: "#', "telegram": f"1:{SECRET}"})
    receivers = local_api.request(step.request.arguments["address"], "GET", "/api/v2/receivers", 5).data
    assert {"email", "telegram"} < {each["name"] for each in receivers}


@pytest.fixture
def booted(monkeypatch):
    """The watchdog's node has just booted."""
    monkeypatch.setattr(watchdog, "events", types.SimpleNamespace(uptime=lambda: 60, record=lambda *_: None))


@pytest.mark.parametrize(
    ("log", "is_set_aside"),
    [
        ('level=error err="opening storage failed: index header: invalid size"', True),
        ('level=error err="opening storage failed: mkdir wal: no space left on device"', False),
        ('level=error msg="Error loading config"', False),
    ],
)
def test_only_a_damaged_history_is_set_aside_if_prometheus_does_not_start(
    booted, monkeypatch, tmp_path, log, is_set_aside
):
    (history := tmp_path / "history").mkdir()
    monkeypatch.setattr(
        watchdog, "process", types.SimpleNamespace(run=lambda *argv: subprocess.CompletedProcess(argv, 0, log))
    )
    monkeypatch.setattr(
        watchdog, "prometheus", types.SimpleNamespace(query=mock.Mock(side_effect=ConnectionError), FRESH_SAMPLES="")
    )
    monkeypatch.setattr(watchdog, "systemctl", mock.Mock())
    monkeypatch.setattr(watchdog, "NOTIFICATION_LOG", str(tmp_path / "nflog"))
    repair = watchdog.Repair(str(history))
    repair.step(0)
    assert history.exists()
    repair.step(watchdog.REPAIR_AFTER)
    assert [path.name for path in tmp_path.iterdir()] == ["history.unusable" if is_set_aside else "history"]


@pytest.fixture
def deputy(booted, monkeypatch, alertmanager, receiver, tmp_path):
    """`deputy(state, seconds)` lets the deputy watch pi1 while that is "ok", "broken" or "off"; returns its alerts."""
    address = alertmanager({"alerts": {"webhook": "url"}}, {"webhook": f"{receiver.url}/ok/webhook"}).request.arguments[
        "address"
    ]
    settings = DeputySettings(cluster="omega", node="pi1", address="pi1", port=1, alertmanager=address)
    watcher, clock = watchdog.Deputy(settings, tmp_path / "rpiomega.prom"), itertools.count(step=15)

    def watch(state, seconds):
        monkeypatch.setattr(watchdog, "has_fresh_samples", lambda _: state == "ok")
        monkeypatch.setattr(watchdog, "is_up", lambda *_: state != "off")
        for _ in range(seconds // 15):
            watcher.step(next(clock))
        return [alert["labels"]["alertname"] for alert in active(address)]

    return watch


def test_the_deputy_sends_one_alert_for_a_dead_monitoring_node_and_none_for_a_reboot(deputy, receiver):
    assert deputy("off", 300) == [], "both have just been switched on"
    assert deputy("ok", 15) == deputy("off", 105) == deputy("broken", 300) == deputy("ok", 15) == []
    assert deputy("off", 150) == deputy("off", 900) == deputy("broken", 900) == ["NodeDown"]
    assert until(lambda: receiver.requests, 30) == [("webhook", "NodeDown")]
    assert deputy("ok", 15) == [] and deputy("broken", 630) == ["MonitoringDown"]


def test_the_deputy_reports_only_a_failover_that_prometheus_has_missed(deputy, monkeypatch):
    state = replicas.ReplicaState(2, "pi3", "pi1", failover_age=70, loss=replicas.Loss("pi1", 1000, 1060))
    monkeypatch.setattr(replicas, "read_status", lambda: replicas.PoolState(apps={"shop": state}))
    assert deputy("ok", 15) == deputy("off", 30) == []
    assert deputy("off", 60) == ["FailedOver"]


def test_the_deputy_respects_a_silence_and_a_maintenance(deputy, tmp_path):
    (tmp_path / "silence-pi1.prom").touch()
    assert deputy("ok", 15) == deputy("off", 300) == []
    os.utime(tmp_path / "silence-pi1.prom", (0, 0))
    assert deputy("off", 300) == deputy("ok", 15) == []
    with_leader, maintenance = (
        'rpiomega_quorum_voters{raft="swarm"} 3',
        'rpiomega_maintenance{maintenance_node="pi1"} 1',
    )
    for metrics, alerts in ((f"{with_leader}\n{maintenance}", []), ("", []), (with_leader, ["NodeDown"])):
        (tmp_path / "rpiomega.prom").write_text(metrics)
        assert deputy("off", 300) == alerts


@pytest.fixture
def small_board(alertmanager, receiver, tmp_path, monkeypatch):
    """`small_board(state, seconds)`: the alerts of a board without Prometheus, so long after a restart."""
    secrets = {name: f"{receiver.url}/ok/{name}/{SECRET}" for name in ("ntfy", "heartbeat")}
    step = alertmanager({"history": False, "alerts": {"ntfy": "a"}, "heartbeat": "b"}, secrets)
    settings = BackupAlertSettings("omega", step.request.arguments["address"])
    limits = MonitoringSettings("pi1", "", backup_max_age=DAY, drill_max_age=14 * DAY)
    board = Board(str(tmp_path))
    monkeypatch.setattr(dockerd, "is_running", lambda: False)

    def watch(state, seconds=0):
        files.write(board.path(backup_status.STATE), formats.BACKUP_STATE.dumps(state) if state else "damaged")
        (tmp_path / "rpiomega.prom").write_text(collector.collect(board, limits)[0])
        watcher = BackupAlerts(settings, "pi1", tmp_path / "rpiomega.prom")
        for now in (0, seconds / 2, seconds):
            watcher.step(now)
        return sorted({alert["labels"]["alertname"] for alert in active(settings.alertmanager)} - {"Heartbeat"})

    return watch


def test_a_board_without_prometheus_reports_its_backups_and_drills(small_board, receiver):
    now = time.time()
    good = {"last": {"ok": True}, "success": now, "drill": {"ok": True}, "proven": now}
    failed = good | {"last": {"ok": False}, "drill": {"ok": False}}
    assert small_board(good, DAY) == []
    assert small_board(failed) == small_board(failed, DAY) == ["BackupFailed", "DrillFailed"]
    until(lambda: len(receiver.requests) >= 3, 30)
    assert sorted(receiver.requests) == [("heartbeat", "Heartbeat"), ("ntfy", "BackupFailed"), ("ntfy", "DrillFailed")]
    assert small_board(good) == []

    without_disk = good | {"last": {"ok": False}, "targets": {"disk": {"unavailable": True}}}
    assert small_board(without_disk, 120) == small_board(without_disk) == ["BackupDiskFailed"]
    assert small_board(good | {"vanished": {"disk": 2}}) == ["BackupsVanished"]
    old = good | {"success": now - 2 * DAY, "proven": now - 15 * DAY}
    assert small_board(old, 3600) == [], "it has been off, and catches up"
    assert small_board(old, 7200) == ["BackupOverdue", "DrillOverdue"]
    assert small_board(good) == []
    assert small_board(None, DAY) == [], "as before the first backup"
    assert small_board(None, 3 * DAY) == ["BackupOverdue"]


def test_only_the_first_other_manager_is_the_deputy(tmp_path, machine_grains):
    monitoring = {"alerts": {"ntfy": "url"}}
    states = {
        name: {chunk["__id__"] for chunk in Minion(tmp_path / name, machine_grains, monitoring, {}, name).chunks}
        for name in ("pi2", "pi3")
    }
    assert "alerts.alertmanager" in states["pi2"] - states["pi3"] and "alerts.rules" not in states["pi2"]
    assert site_nodes.monitoring_deputy({"nodes": NODES, "monitoring": monitoring}) == "pi2"


def test_an_unusable_secret_fails_the_state_and_changes_nothing(tmp_path, machine_grains):
    (chunk,) = Minion(tmp_path, machine_grains, {"heartbeat": "url"}, {"problem": "url: missing"}).chunks
    assert (chunk["fun"], chunk["comment"]) == ("fail_without_changes", "url: missing")


@pytest.mark.parametrize("monitoring", [{}, {"node": "pi2", "heartbeat": "url"}])
def test_a_node_that_no_longer_sends_alerts_removes_alertmanager(tmp_path, machine_grains, monkeypatch, monitoring):
    isdir = os.path.isdir
    monkeypatch.setattr(os.path, "isdir", lambda path: path == "/etc/rpiomega/alerts" or isdir(path))
    assert {chunk["__sls__"] for chunk in Minion(tmp_path, machine_grains, monitoring, None).chunks} == {"alerts.clean"}
