"""Rows R11 and up: a board that does not die cleanly. The lab and the checks are those of test_replication.py."""

import json
import time

import pytest
import replica_lab
from replicated import await_protection, record

from rpiomega_lab import diary, ingress
from rpiomega_lab.diary import APP

cluster = replica_lab.cluster
group = replica_lab.group
client = replica_lab.client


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
    fault.begins("no manager reaches another node for 50 s")
    for node in cluster.managers:
        fault.partition(node, [other for other in cluster.names if other != node], "in")
    cluster.wait("the end of the outage", 60, lambda: fault.since() > 50)
    assert fault.heal() == []
    back = time.monotonic()
    fault.recovers("HTTPS", lambda: replica_lab.runs_on(client, roles.primary, back) and replica_lab.answers(cluster))
    fault.measured["from the switch to HTTPS, s"] = round(time.monotonic() - back)
    cluster.wait_healthy(120)
    assert record(cluster).epoch == roles.epoch
    assert client.missing() == []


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
            cluster.run(node, "mv /var/lib/card.away /var/lib/card.img", check=False)

    def starts():
        return cluster.run(worker, "docker exec album-main-1 cat /data/log", check=False).out.count("start")

    fault.begins("the disks of the primary and of a worker are unplugged")
    fault.touched.update(nodes)
    fault.undo_later("the disks", plug_in)
    for node in nodes:
        cluster.run(node, f"mv /var/lib/card.img /var/lib/card.away; {diary.SHUT_DOWN_CARD}")
    replica_lab.fail_over(fault, cluster, client, roles, time.monotonic())
    for command in (["status"], ["doctor", worker]):
        findings = json.loads(cluster.rpiomega(*command, "--json", check=False).stdout)["findings"]
        assert any(finding["node"] == worker and diary.CARD in finding["message"] for finding in findings)
    assert starts() == 0

    plug_in()
    cluster.wait("the worker's app", 120, lambda: starts() == 2)
    cluster.wait("the pool", 120, lambda: "pool" not in cluster.findings())
