"""The collector of the rpiomega_* metrics, on files and API responses as a node has them."""

import json
import os
import re
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from omega.agent import api
from omega.agent.board import Board
from omega.apps.model import naming
from omega.apps.model.state import UNHEALTHY, AppState, JobResult, ServiceState
from omega.apps.run.urls import Answer
from omega.backup import state as backup_state
from omega.backup import status as backup_status
from omega.board import security_updates
from omega.health.monitoring import backup_alerts, certificates, collector
from omega.health.monitoring.settings import MonitoringSettings
from omega.system import dockerd, mounts, process

ROOT = Path(__file__).resolve().parents[3]
PINNED = "node.labels.rpiomega.volume.db==here"


def mount_root(options):
    Path(mounts.MOUNTINFO).write_text(f"25 1 179:2 / / rw,noatime shared:1 - ext4 /dev/mmcblk0p2 {options}\n")


@pytest.fixture
def board(tmp_path, monkeypatch):
    """A board without sensors and without Docker."""
    monkeypatch.setattr(mounts, "MOUNTINFO", str(tmp_path / "mountinfo"))
    monkeypatch.setattr(certificates, "PATTERNS", {})
    monkeypatch.setattr(dockerd, "is_running", lambda: False)
    monkeypatch.setattr(collector, "_url_probes", collector.UrlProbes())
    mount_root("rw,errors=remount-ro")
    return Board(str(tmp_path))


def metrics(board, node="a", **settings):
    """Return {series without the prefix: value}. Every metric must be in the reference."""
    text, _ = collector.collect(board, MonitoringSettings(node, output="", **settings))
    documented = (ROOT / "docs/how-to/monitoring.md").read_text()
    assert [name for name in re.findall(r"^\w+", text, re.MULTILINE) if f"`{name}`" not in documented] == []
    samples = (line.split(" ") for line in text.splitlines())
    return {series.removeprefix("rpiomega_").removesuffix("{}"): float(value) for series, value in samples}


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def test_a_missing_sensor_has_no_series(board):
    assert metrics(board) == {"reboot_required": 0, "root_read_only": 0}


def test_failed_security_updates_alert_also_without_prometheus(board):
    assert backup_alerts.failing_rules(metrics(board), 0) == []
    write(Path(board.path(security_updates.STAMPS)) / "upgrade-stamp.rpiomega-failed", "")
    assert backup_alerts.failing_rules(metrics(board), 0) == ["SecurityUpdatesFailed"]
    assert metrics(board)[backup_alerts.RULES["SecurityUpdatesFailed"].episode] > 0


def test_the_firmware_reports_current_and_past_conditions(board, monkeypatch):
    monkeypatch.setattr(board, "has", lambda program: True)
    monkeypatch.setattr(process, "run", lambda *_, **__: process.Result(0, "throttled=0x50004\n"))
    assert {series for series, value in metrics(board).items() if value} == {
        'throttled{condition="throttled"}',
        'throttled_since_boot{condition="throttled"}',
        'throttled_since_boot{condition="under_voltage"}',
    }


def test_without_vcgencmd_the_kernel_reports_under_voltage(board):
    write(Path(board.root) / "sys/class/hwmon/hwmon1/name", "rpi_volt\n")
    write(Path(board.root) / "sys/class/hwmon/hwmon1/in0_lcrit_alarm", "1\n")
    assert metrics(board)['throttled{condition="under_voltage"}'] == 1


@pytest.mark.parametrize(("options", "flags"), [("ro", os.ST_RDONLY), ("rw,emergency_ro", 0)])
def test_a_root_that_refuses_writes_is_read_only(board, monkeypatch, options, flags):
    monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(f_flag=flags))
    mount_root(options)
    assert metrics(board)["root_read_only"] == 1


def test_written_bytes_are_those_of_the_whole_card(board):
    card, number = Path(board.root) / "sys/devices/mmcblk0", Path("/").stat().st_dev
    write(card / "stat", "1 2 3 4 5 6 1000 8\n")
    write(card / "mmcblk0p2/partition", "2\n")
    link = Path(board.root) / f"sys/dev/block/{os.major(number)}:{os.minor(number)}"
    link.parent.mkdir(parents=True)
    link.symlink_to(card / "mmcblk0p2")
    assert metrics(board)["root_written_bytes_total"] == 512_000


def test_an_absent_disk_is_not_a_failure_of_each_node(board):
    drill = {"ok": False, "disk_unavailable": True}
    targets = {"disk": {"ok": False, "unavailable": True}}
    backup_state.update(board.path(backup_status.STATE), last={"ok": False}, drill=drill, targets=targets)
    found = metrics(board, backup_max_age=100, backup_disk="/mnt/absent")
    assert {series for series, value in found.items() if value == 1} == {"backup_disk_failed", "backup_missed_disk"}


def test_a_failed_backup_keeps_the_time_of_the_last_success(board):
    def backup_metrics():
        found = metrics(board, backup_max_age=100)
        return {series: value for series, value in found.items() if series.startswith(("backup", "drill"))}

    assert backup_metrics() == {"backup_max_age_seconds": 100}
    for ok, ended in ((True, 1000), (False, 2000)):
        backup_state.record_result(board.path(backup_status.STATE), {"ok": ok, "ended": ended, "groups": []})
    assert backup_metrics() == {
        "backup_max_age_seconds": 100,
        "backup_last_success_timestamp_seconds": 1000,
        "backup_failed": 1,
    }


def test_the_first_certificate_to_expire_counts(board, tmp_path):
    for days in (9, 2):
        command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN=x -keyout /dev/null -days {days}"
        pem = subprocess.run(command.split(), capture_output=True, text=True, check=True).stdout
        write(tmp_path / f"{days}.local.yml", json.dumps({"tls": {"certificates": [{"certFile": pem}]}}))
    certificates.PATTERNS.update(local=f"{tmp_path}/*.local.yml", acme=f"{tmp_path}/acme.yml")
    found = metrics(board)
    assert round((found['certificate_expiry_timestamp_seconds{certificate="local"}'] - time.time()) / 86400) == 2
    assert not any("acme" in series for series in found)


def node(name, state="ready", **labels):
    return {
        "ID": name,
        "Description": {"Hostname": name},
        "Spec": {"Labels": labels},
        "Status": {"State": state},
        "ManagerStatus": {"Reachability": "reachable"},
    }


def service(name, *constraints):
    spec = {"Name": name, "Mode": {"Replicated": {}}, "TaskTemplate": {"Placement": {"Constraints": constraints}}}
    return {"ID": name, "Spec": spec, "ServiceStatus": {"DesiredTasks": 1}}


def task(name, node_id):
    running = {"DesiredState": "running", "Status": {"State": "running"}}
    return {"ServiceID": name, "NodeID": node_id, "CreatedAt": "", **running}


@pytest.fixture
def manager(board, monkeypatch):
    """manager(responses) returns the metrics of a manager whose third peer is dead. A response may be an error."""
    monkeypatch.setattr(dockerd, "is_running", lambda: True)
    monkeypatch.setattr(collector.inspection, "states", dict)
    monkeypatch.setattr(collector.oom_kills, "read", list)
    defaults = {
        "/v1/operator/raft/configuration": {"Servers": [{"Address": f"{n}:8300", "Voter": True} for n in "abc"]},
        "/v1/agent/members": [{"Name": n, "Tags": {}, "Addr": n, "Status": 4 if n == "c" else 1} for n in "abcd"],
        "/nodes": [node("a"), node("b"), node("c", "down", **{"rpiomega.volume.db": "here"})],
        "/services": [service("db", PINNED), service("web")],
        "/tasks": [task("db", "c"), task("web", "a")],
    }

    def manager(responses, **settings):
        def get(_board, path, *_):
            response = (defaults | responses)[path.partition("?")[0]]
            return (None, str(response)) if isinstance(response, OSError) else (response, "")

        monkeypatch.setattr(api, "docker", get)
        monkeypatch.setattr(api, "consul", get)
        return metrics(board, manager=True, **settings)

    return manager


def test_a_dead_manager_takes_the_margins_and_its_pinned_service(manager):
    found = manager({})
    assert found['quorum_margin{raft="swarm"}'] == found['quorum_margin{raft="consul"}'] == 0
    assert {series: value for series, value in found.items() if series.startswith("service")} == {
        'service_desired_tasks{service="db",pinned_node="c"}': 1,
        'service_running_tasks{service="db",pinned_node="c"}': 0,
        'service_desired_tasks{service="web"}': 1,
        'service_running_tasks{service="web"}': 1,
    }


def test_an_app_whose_supervisor_was_scaled_to_zero_is_down_as_in_status(manager):
    app = service("shop_supervisor") | {"ServiceStatus": {"DesiredTasks": 0}}
    app["Spec"]["Labels"] = {naming.SUPERVISOR_LABEL: "shop", naming.SERVICES_LABEL: "web"}
    found = manager({"/services": [app]})
    assert (found['service_running_tasks{service="shop"}'], found['service_desired_tasks{service="shop"}']) == (0, 1)


def test_a_failing_source_hides_no_other(manager):
    found = manager({"/v1/agent/members": OSError("timed out")})
    assert 'quorum_margin{raft="consul"}' not in found
    assert found['quorum_voters{raft="swarm"}'] == 3


def test_a_swarm_without_a_leader_has_a_negative_margin_and_no_services(manager):
    found = manager({"/nodes": OSError("rpc error: code = Unknown desc = The swarm does not have a leader.")})
    assert found['quorum_margin{raft="swarm"}'] < 0
    assert not any(series.startswith("service") for series in found)


def test_a_hostname_cannot_forge_or_break_a_managers_metrics(manager):
    name = 'x"} 1\nrpiomega_forged{a="' + "a" * 1000
    found = manager({"/nodes": [node(name, **{"rpiomega.maintenance": name})]})
    (series,) = (series for series in found if series.startswith("maintenance"))
    assert re.fullmatch(r'maintenance\{maintenance_node="\w{1,200}"\}', series)


@pytest.mark.parametrize(("leader", "expected"), [("a", {'service_answers{service="shop"}': 0}), ("b", {})])
def test_only_the_leader_requests_the_urls_and_an_app_has_its_own_name(manager, monkeypatch, leader, expected):
    nodes, app = [node("a"), node("b")], service("shop_supervisor")
    nodes["ab".index(leader)]["ManagerStatus"]["Leader"] = True
    app["Spec"]["Labels"] = {"rpiomega.supervisor": "shop", "traefik.http.routers.shop.rule": "Host(`shop.local`)"}
    monkeypatch.setattr("omega.apps.run.urls.request", lambda *_: Answer(False, "status 503"))
    responses = {"/nodes": nodes, "/services": [app], "/tasks": [task("shop_supervisor", "b")]}
    found = manager(responses, node="a", ingress="10.0.0.20")
    assert {series: value for series, value in found.items() if "answers" in series} == expected


@pytest.mark.parametrize(
    ("proxy_labels", "expected"),
    [
        ({naming.SERVICES_LABEL: "nginx"}, ["192.0.2.2"]),
        ({naming.SERVICES_LABEL: "nginx", naming.ADDRESS_LABEL: "192.0.2.80"}, ["192.0.2.80"]),
        ({}, []),  # not an app
    ],
)
def test_a_proxied_url_is_requested_at_its_proxy_also_without_an_ingress(manager, monkeypatch, proxy_labels, expected):
    nodes, app, proxy = [node("a"), node("b")], service("shop"), service("front")
    nodes[0]["ManagerStatus"]["Leader"] = True
    nodes[1]["ManagerStatus"]["Addr"] = "192.0.2.2:2377"
    app["Spec"]["Labels"] = {"rpiomega.proxied": "front=https://shop.example.org,gone=https://old.example.org"}
    proxy["Spec"]["Labels"] = proxy_labels
    addresses = []

    def request(_url, address, _is_own_proxy):
        addresses.append(address)
        return Answer(False, "status 502")

    monkeypatch.setattr("omega.apps.run.urls.request", request)
    found = manager({"/nodes": nodes, "/services": [app, proxy], "/tasks": [task("shop", "a"), task("front", "b")]})
    assert addresses == expected
    assert found.get('service_answers{service="shop"}') == (0 if expected else None)


@pytest.mark.parametrize("runs_here", [True, False])
def test_a_job_counts_as_failed_until_it_succeeds_and_only_on_the_apps_node(board, monkeypatch, tmp_path, runs_here):
    jobs = {"a": JobResult("failed"), "b": JobResult("running", error="exit code 1"), "c": JobResult("succeeded")}
    monkeypatch.setattr(collector.inspection, "states", lambda: {"shop": AppState(jobs=jobs)})
    monkeypatch.setattr(collector.naming, "gate_of", lambda _: tmp_path if runs_here else tmp_path / "closed")
    found = {labels["app_job"]: value for _, labels, value in collector.apps(board, None) if "app_job" in labels}
    assert found == ({"a": True, "b": True, "c": False} if runs_here else {})


@pytest.mark.parametrize(("phase", "can_alert"), [("starting", False), ("resuming", True), ("", True)])
def test_a_slow_new_version_starts_no_alert(board, monkeypatch, tmp_path, phase, can_alert):
    app = AppState(services={"web": ServiceState(UNHEALTHY)}, phase=phase)
    replica = collector.replicas.ReplicaState(2, "a", "b", leased=True, copy_age=900, failover_age=60)
    pool = SimpleNamespace(problem="", used=0.1, apps={"shop": replica})
    monkeypatch.setattr(collector.inspection, "states", lambda: {"shop": app})
    monkeypatch.setattr(collector.naming, "gate_of", lambda _: tmp_path)
    monkeypatch.setattr(collector.journal, "phase", lambda _: phase)
    monkeypatch.setattr(collector.replicas, "read_status", lambda: pool)
    names = {
        name for name, _, _ in (*collector.apps(board, None), *collector.replication(board, SimpleNamespace(node="a")))
    }
    assert "replication_failover_age_seconds" in names
    assert ("app_failing_services" in names) == ("replication_copy_age_seconds" in names) == can_alert
