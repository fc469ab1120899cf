"""The doctor's findings for facts that no test machine has: other boards, weak power, slow cards, wrong clocks."""

import errno
import io
import os
import socket
import time
from dataclasses import replace
from types import SimpleNamespace

import claims
import pytest
from rich.console import Console

from omega.agent.board import Board
from omega.backup.status import BackupState
from omega.health.facts import examination, storage
from omega.health.facts import ports as board_ports
from omega.health.facts.model import NodeFacts
from omega.health.facts.ports import Endpoint
from omega.health.facts.power import PowerFacts, read_power
from omega.system import files, layout, mounts, schema
from rpiomega.health.doctor import ports, report, run, system
from rpiomega.health.doctor.evaluate import evaluate
from rpiomega.output.finding import Finding
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Settings, SshError
from rpiomega.site.backup import Backup
from rpiomega.site.monitoring import Monitoring
from rpiomega.site.schema import Site


def site(nodes=3, managers=3, swarm=True):
    """Return a site whose first nodes are managers."""
    entries = {}
    for number in range(1, nodes + 1):
        roles = ["manager"] if number <= managers else ["worker"]
        entries[f"n{number}"] = {
            "name": f"n{number}",
            "address": f"192.168.1.{number}",
            "roles": ["master", *roles] if number == 1 else roles,
        }
    return Site.model_validate({"cluster": "test", "nodes": entries, "swarm": {"enabled": swarm}})


def healthy(name="n1", address=None):
    """Return the facts of a healthy Pi 4, as JSON."""
    return {
        "container": False,
        "machine_id": f"id-{name}",
        "host_keys": {"ssh-ed25519": f"SHA256:{name}"},
        "addresses": [{"device": "eth0", "address": address or f"192.168.1.{name[1]}", "prefix": 24, "dynamic": False}],
        "boot": {"memory_cgroup": True, "machine": "aarch64", "userland": "arm64"},
        "usage": {"memory_total": 3792 << 20},
        "power": {"throttled": 0, "celsius": 48.3},
        "clock": {"synchronised": True, "offset": 0.1},
        "file_systems": {
            "/": {"free_mb": 20000, "total_mb": 30000, "inodes": 90, "read_only": False},
            "/boot/firmware": {"free_mb": 400, "total_mb": 500, "inodes": None, "read_only": False},
            "/mnt/data": {"free_mb": 51_000, "total_mb": 500_000, "inodes": 0, "read_only": True, "is_system": False},
        },
        "pool": {"used": 0.8},
        "certificates": {"consul": time.time() + 15 * 86400},
        "latency": {"median_ms": 8.1, "slowest_ms": 40.0},
        "dns_error": "",
        "vxlan_error": "",
        "has_ipvs": True,
        "firewall": {"configured": False, "loaded": False, "nodes": [], "docker_rules_missing": False},
        "services": {"docker": True, "salt-minion": True, "salt-master": False},
        "conflicting_software": [],
        "unsafe_master_settings": [],
    }


def decoded(**facts):
    return schema.decode(dict[str, NodeFacts], facts, "facts")


def test_a_healthy_board_has_no_findings():
    assert list(evaluate(site(), decoded(n1=healthy(), n2=healthy("n2")))) == []


FAULTS = [
    ("power throttled", 0x1, "throttled", "error"),
    ("power throttled", 0x50000, "throttled", "warning"),
    ("power celsius", 82.0, "temperature", "warning"),
    ("boot memory_cgroup", False, "memory-cgroup", "error"),
    ("boot userland", "armhf", "userland", "warning"),
    ("usage memory_total", 425 << 20, "memory", "warning"),
    ("file_systems / free_mb", 1500, "space", "warning"),
    ("file_systems / free_mb", 300, "space", "error"),
    ("file_systems /mnt/data free_mb", 40_000, "space", "warning"),
    ("pool problem", "the pool is read-only", "pool", "error"),
    ("pool used", 0.9, "pool-full", "warning"),
    ("certificates consul", time.time() + 13 * 86400, "certificate", "warning"),
    ("certificates consul", time.time(), "certificate", "error"),
    ("file_systems /boot/firmware free_mb", 3, "space", "warning"),
    ("file_systems / inodes", 1, "inodes", "error"),
    ("file_systems / read_only", True, "read-only", "error"),
    ("app_faults", {"shop": {"kind": "disk", "state": "absent", "message": "m", "hint": "h"}}, "app-needs", "error"),
    ("latency median_ms", 180.0, "latency", "warning"),
    ("latency median_ms", 900.0, "latency", "error"),
    ("latency slowest_ms", 2600.0, "latency", "warning"),
    ("latency error", "No space left on device", "latency", "error"),
    ("clock offset", -12.0, "clock-offset", "warning"),
    ("clock offset", -90_000.0, "clock-offset", "error"),
    ("clock synchronised", False, "clock-sync", "warning"),
    ("machine_id", "id-n2", "clone", "error"),
    ("host_keys", {"ssh-ed25519": "SHA256:n2"}, "clone", "error"),
    ("addresses", [], "address", "warning"),
    ("dns_error", "cannot resolve mirror.example.org", "dns", "error"),
    ("vxlan_error", "Unknown device type", "vxlan", "error"),
    ("has_ipvs", False, "ipvs", "warning"),
    ("firewall configured", True, "firewall", "error"),
    ("firewall loaded", True, "firewall", "warning"),
    ("firewall docker_rules_missing", True, "docker-rules", "error"),
    ("services docker", False, "docker", "error"),
    ("conflicting_software", ["k3s"], "conflict", "warning"),
    ("unsafe_master_settings", ["auto_accept"], "master-config", "error"),
]


@pytest.mark.parametrize(("path", "value", "check", "severity"), FAULTS, ids=[path for path, *_ in FAULTS])
def test_each_fault_causes_exactly_its_finding(path, value, check, severity):
    section = facts = healthy()
    *parents, key = path.split()
    for parent in parents:
        section = section[parent]
    section[key] = value
    (finding,) = [item for item in evaluate(site(), decoded(n1=facts, n2=healthy("n2"))) if item.node == "n1"]
    assert (finding.check, finding.severity) == (check, severity)
    assert finding.message and finding.hint


@pytest.mark.parametrize(
    ("monitoring", "nodes", "checks"), [({}, 3, ["monitoring-memory"]), ({"node": "n2"}, 3, []), ({}, 1, [])]
)
def test_a_master_with_1_gb_should_leave_monitoring_to_another_node(monitoring, nodes, checks):
    cluster = site(nodes).model_copy(update={"monitoring": Monitoring(**monitoring)})
    assert [
        finding.check for finding in evaluate(cluster, decoded(n1={**healthy(), "usage": {"memory_total": 905 << 20}}))
    ] == checks


@pytest.mark.parametrize(("memory_mb", "small"), [(425, ["n1"]), (856, [])])
def test_512_mb_is_enough_only_for_a_worker_and_1_gb_for_the_master(memory_mb, small):
    facts = decoded(**{name: {**healthy(name), "usage": {"memory_total": memory_mb << 20}} for name in ("n1", "n2")})
    assert [finding.node for finding in evaluate(site(managers=0), facts) if finding.check == "memory"] == small


def test_a_finding_of_several_nodes_has_one_command_for_all():
    out = io.StringIO()
    findings = [Finding(name, "x", "error", "message", f"rpiomega bootstrap {name}") for name in ("n1", "n2")]
    report.text(Console(file=out), run.Diagnosis(findings, {}, {}), 1.0)
    assert "hint: rpiomega bootstrap n1 n2\n" in out.getvalue()


@pytest.mark.parametrize(
    ("pools", "warned"),
    [([], False), (["172.30.0.0/16"], False), (["10.0.0.0/12"], True), (["10.0.30.0/16"], True)],
)
def test_a_home_network_inside_the_swarms_pool_is_reported(pools, warned):
    node = {"name": "n1", "address": "10.0.0.7", "roles": ["master", "manager"]}
    given = {"cluster": "test", "nodes": {"n1": node}, "swarm": {"default_addr_pool": pools}}
    findings = evaluate(Site.model_validate(given), decoded(n1=healthy("n1", "10.0.0.7")))
    assert ("subnet" in [finding.check for finding in findings]) == warned


def test_the_throttling_mask_is_decoded():
    assert system.throttling_conditions(0) == ([], [])
    assert system.throttling_conditions(0x50005) == (["under-voltage", "throttled"], [])
    assert system.throttling_conditions(0xE0008) == (["soft-temperature-limit"], ["frequency-capped", "throttled"])


def test_the_sensors_are_those_of_the_alerts(tmp_path, monkeypatch):
    sensors = {"thermal/thermal_zone0/temp": "50000", "thermal/thermal_zone1/temp": "85000"}
    sensors |= {"hwmon/hwmon1/name": "rpi_volt", "hwmon/hwmon1/in0_lcrit_alarm": "1"}
    for name, text in sensors.items():
        files.write(f"{tmp_path}/sys/class/{name}", text)
    monkeypatch.setattr(Board, "has", lambda board, command: False)
    assert read_power(Board(str(tmp_path))) == PowerFacts(throttled=1, celsius=85)


def test_each_local_disk_is_measured_once_and_no_share(tmp_path, monkeypatch):
    lines = [
        ("/", "8:1", "ext4"),
        ("/mnt/data", "8:2", "xfs"),
        ("/srv/again", "8:2", "xfs"),
        ("/mnt/nas", "0:9", "nfs4"),
    ]
    lines += [(layout.POOL, "0:7", "btrfs"), (f"{layout.APP_DATA}/shop", "0:7", "btrfs"), ("/run", "0:8", "tmpfs")]
    table = "".join(f"1 1 {device} / {point} rw - {kind} source rw\n" for point, device, kind in lines)
    (tmp_path / "mountinfo").write_text(table)
    monkeypatch.setattr(mounts, "MOUNTINFO", str(tmp_path / "mountinfo"))
    monkeypatch.setattr(storage, "_measure", lambda path: storage.FileSystem(1, 2, None, False))
    assert [path for path, state in storage.file_systems(Board()).items() if not state.is_system] == ["/mnt/data"]


def test_the_backups_have_the_findings_of_status(pool, tmp_path, monkeypatch):
    def query(_function, request):
        backup = BackupState(configured=True) if request.has_backups else None
        return replace(decoded(n1=healthy())["n1"], backup=backup)

    monkeypatch.setattr(run.reach, "board", lambda *_, **__: SimpleNamespace(connect=lambda wait: None))
    monkeypatch.setattr(run, "Node", lambda *_: SimpleNamespace(query=query))
    session = Session(log_dir=tmp_path)
    session.site = site(1).model_copy(update={"backup": Backup(bucket="backups")})
    session.pool = pool(Settings("pi"))
    assert [finding.check for finding in run.diagnose(session, ["n1"]).findings] == ["backup-never"]


def needed(found):
    return {(need.source, need.target, need.protocol, need.port) for need in found}


def test_ports_follow_the_roles():
    found = needed(ports.required_connections(site(4, 3)))
    assert {source for source, target, _, port in found if port == 4505} == {"n2", "n3", "n4"}
    assert {target for source, target, _, port in found if port == 2377 and source == "n4"} == {"n1", "n2", "n3"}
    assert not [1 for source, target, _, port in found if port == 2377 and target == "n4"]
    assert ("n4", "n3", "udp", 4789) in found and ("n3", "n4", "udp", 4789) in found
    assert {source for source, _, _, port in found if port == 8302} == {"n1", "n2", "n3"}
    assert not [1 for source, target, *_ in found if source == target]


def test_two_managers_mean_one_consul_server_and_no_swarm_means_no_swarm_ports():
    assert site(3, 2).consul_servers == ["n1"]
    assert {need.port for need in ports.required_connections(site(3, 2, swarm=False))} == {4505, 4506, 8300, 8301}


def test_only_examined_nodes_are_probed_at_their_current_address():
    steps = ports.plan(site(), decoded(n1=healthy(), n2=healthy("n2", "192.168.1.77")))
    assert {(endpoint.node, endpoint.address) for endpoint in steps["n1"].outbound} == {("n2", "192.168.1.77")}
    assert steps["n1"].outbound == steps["n2"].inbound


def test_a_board_that_our_firewall_does_not_admit_yet_is_not_probed():
    member = healthy()
    member["firewall"].update(loaded=True, nodes=["192.168.1.1", "192.168.1.2"])
    steps = ports.plan(site(), decoded(n1=member, n2=healthy("n2"), n3=healthy("n3")))
    targets = {name: {endpoint.node for endpoint in step.outbound} for name, step in steps.items()}
    assert targets == {"n1": {"n2"}, "n2": {"n1", "n3"}, "n3": {"n2"}}


@pytest.mark.parametrize(
    ("result", "command"),
    [
        ("rejected", "on n2: sudo ufw allow 4789/udp"),
        ("dropped", "on n2: sudo ufw allow 4789/udp"),
        (os.strerror(errno.EHOSTUNREACH), "on n1: ping 192.168.1.2"),
    ],
)
def test_a_blocked_port_has_the_hint_for_its_cause(result, command):
    (finding,) = ports.evaluate({"n1": {Endpoint("n2", "192.168.1.2", "udp", 4789): result}})
    assert (finding.node, command in finding.hint) == ("n1", True)


@pytest.mark.skipif(os.geteuid() != 0, reason="a raw socket needs root")
def test_a_udp_port_is_open_although_its_service_ignores_the_probe(monkeypatch):
    endpoint = Endpoint("n1", "127.0.0.1", "udp", claims.free_port())
    assert board_ports.probe(endpoint) == "rejected"
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as service:
        service.bind(("", endpoint.port))
        with board_ports.answering(endpoint.address, [endpoint]):
            assert board_ports.probe(endpoint) == "open"
        monkeypatch.setattr(board_ports, "TIMEOUT", 0.1)
        assert board_ports.probe(endpoint) == "dropped"


@pytest.mark.skipif(os.geteuid() != 0, reason="a raw socket needs root")
@pytest.mark.parametrize(("address", "failed"), [("127.0.0.3", []), ("192.0.2.99", ["n1", "n2"])])
def test_nodes_probe_each_other_and_a_failing_node_blames_no_firewall(sshd, pool, tmp_path, address, failed):
    sshd.start()
    session = Session(log_dir=tmp_path)
    session.site, session.pool = site(2), pool(sshd.settings())
    remotes = {name: session.pool.remote(["127.0.0.1"]) for name in session.site.nodes}
    for remote in remotes.values():
        remote.connect(0)
    facts = decoded(n1=healthy("n1", "127.0.0.2"), n2=healthy("n2", address))
    probes, errors = run._probe_ports(session, remotes, facts)
    assert sorted(errors) == failed
    assert {result for results in probes.values() for result in results.values()} == (set() if failed else {"open"})


@pytest.mark.parametrize("kind", ["unreachable", "busy"])
def test_a_node_that_was_not_examined_is_reported_with_its_log(pool, tmp_path, monkeypatch, kind):
    def board(*_, **__):
        raise SshError(kind, "no login", "wait")

    monkeypatch.setattr(run.reach, "board", board)
    session = Session(log_dir=tmp_path)
    session.site = site(1)
    session.pool = pool(Settings("pi"))
    (finding,) = run.diagnose(session, ["n1"]).findings
    (log,) = tmp_path.rglob("n1.log")
    assert (finding.check, f" {log})" in finding.hint) == (kind, True)


@pytest.mark.parametrize(("proxy", "fails"), [("", True), ("http://127.0.0.1:3142", False)])
def test_dns_is_tested_with_the_host_that_apt_connects_to(tmp_path, proxy, fails):
    (tmp_path / "etc/apt").mkdir(parents=True)
    (tmp_path / "etc/apt/sources.list").write_text("deb http://mirror.invalid/debian trixie main\n")
    assert ("mirror.invalid" in examination.dns_error(Board(str(tmp_path)), proxy)) == fails


@pytest.mark.parametrize("address", [{}, {"address": "$(reboot)", "dynamic": False}])
def test_only_an_ip_address_is_passed_to_other_nodes(address):
    with pytest.raises(ValueError, match="addresses"):
        decoded(n1={**healthy(), "addresses": [address]})
