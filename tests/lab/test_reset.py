"""A cluster is switched off and on again, resets one board, is reset as a whole, and is bootstrapped again."""

import json

import pytest
from lab_cluster import Cluster

from rpiomega_lab import engine, pi, smoke

pytestmark = pytest.mark.long
# Prints rpiomega's files and units, Salt's keys and programs, and the cluster's host names.
LEFTOVERS = r"""
find /etc /opt /srv /usr/local /var/lib/rpiomega -xdev ! -type d -path '*rpiomega*' 2>/dev/null
ls -d /etc/salt/pki /opt/saltstack /run/rpiomega-agent 2>/dev/null
command -v salt-call dockerd
grep -l '^# rpiomega' /etc/hosts
systemctl list-units --no-legend --plain --state=active 'rpiomega-*' 'salt-*' 'docker*'
true
"""
# The static address is kept; `reset` lists it without its files.
NETWORK = ("/etc/NetworkManager/", "/etc/netplan/", "/etc/systemd/network/")
SERVICES_BACK = 120


def on(docker, cluster, node, script):
    return engine.run(pi.find(docker, cluster.lab, node), script)


def unlisted(docker, cluster, node, output):
    """Return the leftovers on a board that the output of `reset` does not list."""
    listed = [line.strip().partition(": ")[0] for line in output.splitlines() if line.startswith("  /")]
    return [
        line for line in on(docker, cluster, node, LEFTOVERS).splitlines() if not line.startswith((*listed, *NETWORK))
    ]


@pytest.fixture(scope="module")
def cluster(make_lab):
    cluster = Cluster(make_lab("reset", 3)).set_up()
    cluster.wait_healthy()  # no node may leave until Consul has promoted all three servers
    return cluster


def status(cluster):
    return json.loads(cluster.rpiomega("status", "--json").stdout)


def test_a_cluster_that_was_switched_off_comes_back_in_any_order(docker, cluster, wait):
    lab = cluster.lab
    nodes = {name: pi.find(docker, lab, name) for name in lab.node_names()}
    with smoke.service(lab):
        smoke.answers(lab)
        before = status(cluster)
        refused = cluster.rpiomega("shutdown", "--yes", "rpiomega-2", "rpiomega-3")
        assert refused.returncode == 1
        assert "would lose its quorum" in refused.stderr
        done = cluster.rpiomega("shutdown", "--yes")
        assert done.returncode == 0, done.stdout + done.stderr
        assert "3 nodes off" in done.stdout
        assert f"services: {smoke.NAME}" in done.stdout
        for name in ("rpiomega-3", "rpiomega-master", "rpiomega-2"):
            assert nodes[name].wait(timeout=60)["StatusCode"] == 0, name
            nodes[name].start()
        smoke.answers(lab, SERVICES_BACK)
        after = wait(
            "the cluster to be whole", SERVICES_BACK, lambda: (seen := status(cluster))["findings"] == [] and seen
        )
        assert after["swarm"]["cluster_id"] == before["swarm"]["cluster_id"]


def test_one_board_is_reset_and_keeps_its_volume(docker, cluster):
    node, file = "rpiomega-3", "/var/lib/docker/volumes/db/_data/row"
    on(docker, cluster, node, f"docker volume create db && echo precious > {file}")
    assert "volumes: db" in cluster.must("reset", node, "--dry-run", timeout=600)
    assert status(cluster)["swarm"]["voters"] == 3
    output = cluster.must("reset", node, "--yes", timeout=900)
    assert unlisted(docker, cluster, node, output) == []
    assert on(docker, cluster, node, "command -v dockerd || true").strip() == ""
    cluster.must("reset", node, "--yes", timeout=600)
    assert cluster.on(node, f"cat {file}").strip() == "precious"  # over SSH: the owner is not locked out
    assert status(cluster)["swarm"]["voters"] == 2


def test_the_whole_cluster_is_reset_and_bootstrapped_again(docker, cluster):
    on(docker, cluster, "rpiomega-2", "docker volume create scratch")
    output = cluster.must("reset", "--all", "--yes", "--delete-data", timeout=1200)
    for node in cluster.names:
        if node != "rpiomega-3":  # the test above has reset it
            assert unlisted(docker, cluster, node, output) == [], node
    assert on(docker, cluster, "rpiomega-2", "ls /var/lib/docker/volumes 2>/dev/null || true").strip() == ""
    cluster.must("reset", "--all", "--yes", timeout=600)
    cluster.set_up()
    assert status(cluster)["swarm"]["voters"] == 3
    assert "db" in cluster.on("rpiomega-3", "docker volume ls --quiet").split()
