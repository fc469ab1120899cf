"""`rpiomega rebuild` after an expired certificate and a damaged Raft log, on one board and on three managers."""

import itertools
import json
import re
import signal
import subprocess
import time

import aging
import commands
import ledger
import pytest
from lab_cluster import Cluster, reboot

from rpiomega_lab import household

pytestmark = pytest.mark.long
PLAIN, REPLICATED = 8090, 8091  # the apps' ports
KINDS = ("service", "secret", "network", "label")  # of BY_HAND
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
STACK = """\
name: shop
services:
  db:
    image: python:3-slim
    command: sleep infinity
    init: true
    volumes: [data:/data]
    deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}
volumes: {{data: {{}}}}
"""
BY_HAND = """
docker service create --detach --name by-hand --replicas 0 python:3-slim
echo text | docker secret create by-hand -
docker network create --driver overlay by-hand
docker node update --label-add by-hand=yes $(hostname)
salt-call swarm.end_maintenance  # the job that runs every five minutes
"""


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


def longest_outage(writer, since):
    """Return the longest time without a write after the monotonic time `since`, in seconds."""
    times = [since, *(write.time for write in writer.writes if write.time > since), time.monotonic()]
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def wait_for_hint(cluster, command):
    """Wait until `status` or `doctor` reports damage, and all its errors lead to a rebuild."""

    def is_unanimous():
        findings = json.loads(cluster.rpiomega(command, "--json").stdout)["findings"]
        print(findings)
        hints = {finding["hint"] for finding in findings if finding["severity"] == "error"}
        return hints == {"rpiomega rebuild"} and "damaged" in [finding["check"] for finding in findings]

    cluster.wait(f"{command} to lead to a rebuild", is_unanimous, timeout=60)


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
    cluster.wait("a write", lambda: writer.writes)
    damage(cluster, node)
    reboot(cluster.lab, node)
    booted = time.monotonic()
    cluster.wait("the app to start by itself", lambda: writer.writes[-1].time > booted)
    wait_for_hint(cluster, "status")
    wait_for_hint(cluster, "doctor")
    assert "rpiomega rebuild" in cluster.rpiomega("apply", timeout=120).stdout
    started = time.monotonic()

    output = cluster.must("rebuild", "--yes")

    outage = longest_outage(writer, started)
    print(f"the app was down for {outage:.0f} s")
    assert outage < cluster.lab.timeout(30)
    cluster.must("status")
    assert set(re.findall(r"(?m)^  (\w+) ([\w-]+)", output)) == {(kind, "by-hand") for kind in KINDS}
    kept = re.search(r"/var/lib/rpiomega/before-rebuild/\w+", output)[0]
    cluster.on(node, f"test -d {kept}/swarm/raft -a -d {kept}/consul/raft")
    assert days_left(cluster, node) > 3600
    assert_has_all_writes(cluster, writer, node)


def test_an_interrupted_rebuild_is_reported_and_repeated_and_a_stack_keeps_its_volume(one_board):
    cluster = one_board
    file = cluster.lab.folder / "shop.yaml"
    file.write_text(STACK.format(node=cluster.master))
    cluster.must("deploy", str(file), "--kind=stack")
    cluster.must("exec", "shop", "db", "--", "sh", "-c", "echo kept > /data/note")

    environment = cluster.environment | {"PYTHONUNBUFFERED": "1"}
    with subprocess.Popen(cluster.command("rebuild", "--yes"), stdout=subprocess.PIPE, env=environment) as run:
        next(line for line in run.stdout if b"the old state is in" in line)
        run.send_signal(signal.SIGKILL)
    reboot(cluster.lab, cluster.master)
    wait_for_hint(cluster, "status")

    cluster.must("rebuild", "--yes")

    cluster.must("status")
    assert cluster.must("exec", "shop", "db", "--", "cat", "/data/note").strip() == "kept"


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
        cluster.on(node, aging.STOP_DOCKER)
    for node in cluster.names:
        cluster.on(node, "systemctl start docker")
    cluster.wait("the hint", lambda: "hint: rpiomega rebuild" in cluster.rpiomega("status").stdout)

    cluster.must("rebuild", "--yes")

    cluster.wait_for_status()
    (row,) = commands.parsed(cluster.rpiomega("ps", "diary", "--json"))
    assert row["nodes"] == [third]
    assert_has_all_writes(cluster, plain, second)
    assert_has_all_writes(cluster, replicated, third)
    assert cluster.consul_kv("get mine/key").strip() == "value"
    assert min(days_left(cluster, node) for node in cluster.names) > 3600
