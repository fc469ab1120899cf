"""Rows R11 and up: a board that does not die cleanly. The lab and the checks are those of test_replication.py."""

import time

import pytest
import replica_lab
from replicated import await_protection, record

from rpiomega_lab import ingress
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
