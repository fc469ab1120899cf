"""Rows R11 and up: a board that does not die cleanly. The lab and the checks are those of test_replication.py."""

import json
import time

import pytest
import replica_lab
from replicated import TIMING, await_protection, record

from rpiomega_lab import diary, ingress
from rpiomega_lab.diary import APP

cluster = replica_lab.cluster
group = replica_lab.group
client = replica_lab.client


def kept_snapshots(cluster):
    listed = json.loads(cluster.rpiomega("kept", "ls", APP, "--json").stdout)
    return [item for item in listed if item["reason"] == "failover"]


def ingress_holders(cluster):
    show = f"ip address show to {cluster.lab.address(ingress.HOST)}"
    return [node for node in cluster.managers if cluster.run(node, show).out]


@pytest.mark.parametrize("role", ["leader", "ingress"])
def test_r11_dockerd_hangs_on_the_primary(fault, cluster, client, role):
    node = cluster.leading() if role == "leader" else ingress_holders(cluster)[0]
    if record(cluster).primary != node:
        cluster.rpiomega("move", APP, "--to", node, "--yes")
    client.await_write()
    roles = await_protection(cluster)
    fault.begins(f"SIGSTOP for dockerd on the primary, which is also the {role}")
    fault.hang(node, "dockerd")
    replica_lab.fail_over(fault, cluster, client, roles, time.monotonic())
    (holder,) = ingress_holders(cluster)
    assert holder != node


def test_r12_the_switch_is_off_for_50_seconds(fault, cluster, client):
    roles = record(cluster)
    list_supervisors = f"docker ps --quiet --filter label=rpiomega.supervisor={APP}"
    supervisor = cluster.run(roles.primary, list_supervisors).out
    fault.begins("no manager reaches another node for 50 s")
    for node in cluster.managers:
        fault.partition(node, [other for other in cluster.names if other != node], "in")
    cluster.wait("the end of the outage", 60, lambda: fault.since() > 50)
    assert fault.heal() == []
    back = time.monotonic()
    cluster.wait("the app's containers", 60, lambda: replica_lab.containers(cluster, roles.primary))
    assert cluster.run(roles.primary, list_supervisors).out == supervisor
    fault.recovers("HTTPS", lambda: replica_lab.runs_on(client, roles.primary, back) and replica_lab.answers(cluster))
    fault.measured["from the switch to HTTPS, s"] = round(time.monotonic() - back)
    cluster.wait_healthy(120)
    assert record(cluster).epoch == roles.epoch
    assert client.missing() == []


def test_r13_a_consul_snapshot_and_a_kept_snapshot_are_restored(fault, cluster, client):
    roles = record(cluster)
    path = f"/root/r13-{roles.token}.snap"
    cluster.run(cluster.master, f"salt-call consul.snapshot_save path={path}", 120)
    fault.begins("a failover, then the restore of an earlier Consul snapshot, then of the kept snapshot")
    replica_lab.fail_over(fault, cluster, client, roles, replica_lab.cut(fault, cluster, roles.primary))
    fault.power_on(roles.primary)
    cluster.wait_healthy(240)
    cluster.wait_salt(cluster.names)
    await_protection(cluster)

    running = replica_lab.containers(cluster, roles.standby)
    cluster.run(cluster.master, f"salt-call consul.snapshot_restore path={path} force=True && rm {path}", 120)
    cluster.must_apply()
    assert await_protection(cluster).primary == roles.standby
    assert replica_lab.containers(cluster, roles.standby) == running

    (kept,) = kept_snapshots(cluster)
    began = time.monotonic()
    cluster.rpiomega("kept", "restore", APP, kept["name"], "--yes")
    assert {write.node for write in client.missing() if write.time < began} == {roles.standby}
    _, former = kept_snapshots(cluster)
    cluster.rpiomega("kept", "restore", APP, former["name"], "--yes")
    cluster.rpiomega("kept", "rm", APP, former["name"], "--yes")
    assert roles.standby not in {write.node for write in client.missing()}


@pytest.mark.parametrize("role", ["primary", "standby"])
def test_r14_the_last_manager_runs_the_app(fault, cluster, client, role):
    survivor = getattr(record(cluster), role)
    others = [node for node in cluster.managers if node != survivor]
    start = ("start", APP, "--without-quorum", "--yes")
    assert cluster.rpiomega(*start, check=False).returncode == 1
    fault.begins(f"a power cut of all managers, after which only the {role} boots")
    replica_lab.cut(fault, cluster, *cluster.managers)
    fault.power_on(survivor)
    cluster.wait("the hint", 120, lambda: start[2] in cluster.findings().get("replica-down", {}).get("hint", ""))
    since = time.monotonic()
    cluster.rpiomega(*start)
    fault.recovers("HTTPS", lambda: replica_lab.runs_on(client, survivor, since) and replica_lab.answers(cluster))

    for node in others:
        fault.power_on(node)
    cluster.wait_healthy(240)
    assert await_protection(cluster).primary == survivor
    assert {write.node for write in client.writes if write.time > since} == {survivor}
    assert survivor not in {write.node for write in client.missing()}
    cluster.wait("HTTPS through the swarm", 60, lambda: replica_lab.answers(cluster))


PLAIN_APP = """\
name: album
services:
  main:
    image: eclipse-mosquitto:2
    entrypoint: [sh, -c, "echo start >> /data/log; sync /data/log; exec sleep infinity"]
    init: true
    volumes: [/data]
"""


def test_r15_the_disk_with_app_data_fails_and_returns(fault, cluster, client, tmp_path):
    (worker,) = cluster.workers
    (tmp_path / "compose.yaml").write_text(PLAIN_APP)
    fault.undo_later("the app", lambda: cluster.rpiomega("rm", "album", "--volumes", "--yes", check=False))
    cluster.rpiomega("deploy", str(tmp_path / "compose.yaml"), "--node", worker)
    roles = await_protection(cluster)
    nodes = (roles.primary, worker)

    def plug_in():
        for node in nodes:
            cluster.run(node, f"mv {diary.CARD_IMAGE}.away {diary.CARD_IMAGE}", check=False)

    def starts():
        return cluster.run(worker, "docker exec album-main-1 cat /data/log", check=False).out.count("start")

    fault.begins("the disks of the primary and of a worker are unplugged")
    fault.touched.update(nodes)
    fault.undo_later("the disks", plug_in)
    for node in nodes:
        cluster.run(node, f"mv {diary.CARD_IMAGE} {diary.CARD_IMAGE}.away; {diary.SHUT_DOWN_CARD}")
    replica_lab.fail_over(fault, cluster, client, roles, time.monotonic())
    for command in (["status"], ["doctor", worker]):
        findings = json.loads(cluster.rpiomega(*command, "--json", check=False).stdout)["findings"]
        assert any(finding["node"] == worker and diary.CARD in finding["message"] for finding in findings)
    assert starts() == 0

    plug_in()
    cluster.wait("the worker's app", 120, lambda: starts() == 2)
    cluster.wait("the pool", 120, lambda: "pool" not in cluster.findings())


def test_r16_consul_is_down_on_the_primary(fault, cluster, client):
    roles = record(cluster)
    before = replica_lab.containers(cluster, roles.primary)
    fault.begins("Consul is stopped on the primary; then `move`, and a restart of the replication daemon")
    fault.stop_consul(roles.primary)
    assert cluster.rpiomega("move", APP, "--to", roles.standby, "--yes", check=False).returncode
    cluster.run(roles.primary, "systemctl restart rpiomega-replication")
    cluster.stays("the containers", TIMING.lease + 5, lambda: replica_lab.containers(cluster, roles.primary) == before)
    since = time.monotonic()
    fault.recovers("a write", lambda: replica_lab.runs_on(client, roles.primary, since))


def test_r17_the_daemon_hangs_on_the_primary(fault, cluster, client):
    roles = record(cluster)
    fault.begins("SIGSTOP for the replication daemon of the primary")
    fault.hang(roles.primary, "replication")
    fenced = time.monotonic() + TIMING.lease + 2
    fault.recovers("the app on the same node", lambda: replica_lab.runs_on(client, roles.primary, fenced))
    assert record(cluster).epoch == roles.epoch
    assert client.missing() == []


def test_r17_the_fence_and_the_daemon_hang_on_the_standby(fault, cluster, client):
    roles = record(cluster)
    fault.begins("a power cut of the primary, and SIGSTOP for the fence and the replication daemon of the standby")
    since = replica_lab.cut(fault, cluster, roles.primary)
    fault.hang(roles.standby, "fence")
    fault.hang(roles.standby, "replication")
    replica_lab.fail_over(fault, cluster, client, roles, since)


def test_r18_docker_cannot_start_the_app_on_the_primary(fault, cluster, client):
    roles = record(cluster)
    take_port = f"import signal, socket; port = socket.socket(); port.bind(('', {diary.PORT})); signal.pause()"
    fault.begins("another program takes the app's port on the primary, where the app then starts again")
    fault.touched.add(roles.primary)
    fault.undo_later("the port", lambda: cluster.run(roles.primary, "systemctl stop port-holder", check=False))
    cluster.run(roles.primary, f"docker kill {APP}-api-1 && docker wait {APP}-api-1")
    cluster.run(roles.primary, f'systemd-run --collect --unit port-holder python3 -c "{take_port}"')
    cluster.run(roles.primary, f"docker kill $(docker ps --quiet --filter label=rpiomega.supervisor={APP})")
    replica_lab.fail_over(fault, cluster, client, roles, time.monotonic())
    assert client.missing() == []
