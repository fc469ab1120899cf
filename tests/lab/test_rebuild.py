"""`rpiomega rebuild` after an expired certificate and a damaged Raft log, on one board and on three managers."""

import itertools
import json
import re

import aging
import commands
import ledger
import pytest
from lab_cluster import Cluster, reboot

from rpiomega_lab import household

pytestmark = pytest.mark.long
PLAIN, REPLICATED = 8090, 8091  # the apps' ports
APP = """\
name: {name}
services:
  main:
    image: {image}
    init: true
    ports: ["{port}:8000"]
    volumes: [data:/data]
volumes: {{data: {{}}}}
"""
BY_HAND = "docker service create --detach --quiet --name by-hand --network host python:3-slim sleep infinity"


def deploy(cluster, name, port, *options):
    repository = ledger.Repository(cluster.lab, name)
    repository.publish()
    file = cluster.lab.folder / f"{name}.yaml"
    file.write_text(APP.format(name=name, image=repository.image, port=port))
    cluster.must("deploy", str(file), *options)


def assert_has_all_writes(cluster, writer, node):
    writer.stop()
    acknowledged = {write.name for write in writer.writes}
    (stored,) = cluster.wait("the app", lambda: household.request("GET", f"{writer.urls[node]}/entries", 5))["stores"]
    assert acknowledged
    assert acknowledged <= set(stored)
    assert {write.node for write in writer.writes} == {node}
    times = [write.time for write in writer.writes]
    print(f"the longest gap between two writes: {max(b - a for a, b in itertools.pairwise(times)):.0f} s")


def wait_for_damage(cluster, command):
    """Return the hints of all errors, once `status` or `doctor` reports the damage."""

    def hints():
        findings = json.loads(cluster.rpiomega(command, "--json").stdout)["findings"]
        print(findings)
        if "damaged" not in [finding["check"] for finding in findings]:
            return None
        return {finding["hint"] for finding in findings if finding["severity"] == "error"}

    return cluster.wait(f"{command} to report the damage", hints)


def days_left(cluster, node):
    script = f"openssl x509 -noout -enddate -in {aging.SWARM}/certificates/swarm-node.crt | cut -d= -f2"
    return int(cluster.on(node, f'echo $((($(date -d "$({script})" +%s) - $(date +%s)) / 86400))'))


@pytest.fixture(scope="module")
def one_board(restore_lab):
    cluster = Cluster(restore_lab("single"))
    deploy(cluster, "notes", PLAIN)
    return cluster


@pytest.mark.parametrize("damage", [aging.expire_swarm_certificate, aging.damage_swarm_log, aging.damage_consul_log])
def test_on_one_board_the_hint_leads_to_a_clean_status_with_all_writes(one_board, damage):
    cluster = one_board
    node = cluster.master
    writer = ledger.Writer(cluster.lab, [node], PLAIN)
    cluster.on(node, BY_HAND)
    cluster.wait("its task", lambda: cluster.on(node, "docker ps -q --filter name=by-hand") and writer.writes)
    damage(cluster, node)
    reboot(cluster.lab, node)
    assert wait_for_damage(cluster, "status") == {"rpiomega rebuild"}
    assert wait_for_damage(cluster, "doctor") == {"rpiomega rebuild"}

    output = cluster.must("rebuild", "--yes")

    cluster.must("status")
    assert "service by-hand" in output
    kept = re.search(r"/var/lib/rpiomega/before-rebuild/\w+", output)[0]
    cluster.on(node, f"test -d {kept}/swarm/raft -a -d {kept}/consul/raft")
    assert days_left(cluster, node) > 3600
    assert_has_all_writes(cluster, writer, node)


def test_three_managers_keep_the_primary_of_a_replicated_app(restore_lab):
    cluster = Cluster(restore_lab("managers"))
    _, second, third = cluster.names
    cluster.edit_site(replication={"size": "1G"})
    cluster.must("apply")
    deploy(cluster, "notes", PLAIN, "--node", second)
    deploy(cluster, "diary", REPLICATED, "--node", second, "--replicate=auto")
    cluster.must("move", "diary", "--to", third, "--yes")
    cluster.consul_kv("put mine/key value")
    plain = ledger.Writer(cluster.lab, cluster.names, PLAIN)
    replicated = ledger.Writer(cluster.lab, cluster.names, REPLICATED)
    cluster.wait("writes", lambda: plain.writes and replicated.writes)
    for node in cluster.names:
        aging.expire_swarm_certificate(cluster, node)
    for node in cluster.names:
        cluster.on(node, "systemctl start docker")
    assert "rpiomega rebuild" in wait_for_damage(cluster, "status")

    cluster.must("rebuild", "--yes")

    cluster.wait_for_status()
    (row,) = commands.parsed(cluster.rpiomega("ps", "diary", "--json"))
    assert row["nodes"] == [third]
    assert_has_all_writes(cluster, plain, second)
    assert_has_all_writes(cluster, replicated, third)
    assert cluster.consul_kv("get mine/key").strip() == "value"
    assert min(days_left(cluster, node) for node in cluster.names) > 3600
