"""Nodes go out of service: for a maintenance while clients ask their services, then for good with `reset`."""

import json

import pytest
from lab_cluster import Cluster

from rpiomega_lab import archives, engine, pi, remote, smoke

pytestmark = pytest.mark.long
CREATE = "sudo docker service create --quiet --detach --no-resolve-image --network life --stop-grace-period 1s"
SERVE = "hostname > /www/index.html; exec httpd -f -p 8080 -h /www"
ASK = """
while :; do
    wget -q -T 3 -O /dev/null http://{}:8080/ && echo ok $(cut -d' ' -f1 /proc/uptime) || echo FAILED
    usleep 20000
done"""
# `one` has a single task, and never on the master, where the clients are.
REPLICAS = {"web": "3", "one": "1 --constraint node.hostname!={}"}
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


@pytest.fixture(scope="module")
def cluster(restore_lab):
    cluster = Cluster(restore_lab("plain"))
    cluster.wait_healthy()  # no node may leave until Consul has promoted all three servers
    smoke.load(cluster.lab)
    cluster.on_master("sudo docker network create --driver overlay life")
    return cluster


@pytest.fixture
def asked_services(cluster):
    """The services of REPLICAS, each with a client on the master."""
    lab = cluster.lab
    health = "--health-cmd 'wget -q -O /dev/null http://127.0.0.1:8080/' --health-interval 1s"
    master = lab.node_names()[0]
    for name, replicas in REPLICAS.items():
        for command in (
            f"{CREATE} --name {name} --replicas {replicas.format(master)} --endpoint-mode dnsrr "
            f"--update-order start-first {health} {archives.SMOKE} sh -c {remote.quote(SERVE)}",
            f"{CREATE} --name ask-{name} --endpoint-mode dnsrr --constraint node.hostname=={master} {archives.SMOKE} "
            f"sh -c {remote.quote(ASK.format(name))}",
        ):
            remote.run(lab, master, command)
    yield
    remote.run(lab, master, f"sudo docker service rm {' '.join(f'{name} ask-{name}' for name in REPLICAS)}")


class Asked:
    """What the client of a service has seen since it was last looked at."""

    def __init__(self, lab, name):
        self.lab, self.name, self.lines = lab, name, 0

    def look(self):
        """Return (requests that were answered, failed, longest pause between two answers in seconds)."""
        command = f"sudo docker service logs --raw ask-{self.name}"
        lines = remote.run(self.lab, self.lab.node_names()[0], command).splitlines()
        new, self.lines = lines[self.lines :], len(lines)
        times = [float(line.split()[1]) for line in new if line.startswith("ok")]
        pause = max((later - one for one, later in zip(times, times[1:])), default=0.0)
        return len(times), new.count("FAILED"), round(pause, 2)


def test_a_node_goes_and_comes_back_while_a_service_is_asked(cluster, asked_services, wait):
    lab, rpiomega = cluster.lab, cluster.must

    def tasks(name):
        command = (
            f"sudo docker service ps -f desired-state=running --format '{{{{.Node}}}} {{{{.CurrentState}}}}' {name}"
        )
        return [line.split()[0] for line in remote.run(lab, master, command).splitlines() if "Running" in line]

    master = lab.node_names()[0]
    wait("the services to run", 180, lambda: len(tasks("web")) == 3 and len(tasks("one")) == 1)
    asked = {name: Asked(lab, name) for name in REPLICAS}
    for client in asked.values():
        wait("the client to be answered", 60, lambda client=client: client.look()[0])
    (node,) = tasks("one")
    assert json.loads(rpiomega("maintenance", node, "--dry-run", "--json"))["moves"] == ["one", "web"]
    rpiomega("maintenance", node, "--for", "2h", "--reason", "a new fan")
    assert node not in tasks("web") + tasks("one")
    assert "maintenance since" in rpiomega("status")
    remote.run(lab, master, f"sudo salt {master} state.apply swarm", 600)
    seen = json.loads(rpiomega("maintenance", node, "--json"))
    assert seen["record"]["state"] == "drained", "an apply gave it back to service"
    rpiomega("maintenance", node, "--end")
    rpiomega("rebalance", "--dry-run")
    rpiomega("rebalance")
    assert json.loads(rpiomega("rebalance", "--json"))["moves"] == {}
    assert sorted(tasks("web")) == sorted(lab.node_names())
    moved = {name: client.look() for name, client in asked.items()}
    print("maintenance and rebalance (answered, failed, longest pause):", moved)
    assert all(answered > 100 and not errors for answered, errors, _ in moved.values())
    again = remote.run(lab, master, f"sudo salt --out=json {master} state.apply swarm", 600)
    assert [one["changes"] for one in json.loads(again)[master].values() if one["changes"]] == []


def on(docker, cluster, node, script):
    return engine.run(pi.find(docker, cluster.lab, node), script)


def unlisted(docker, cluster, node, output):
    """Return the leftovers on a board that the output of `reset` does not list."""
    listed = [line.strip().partition(": ")[0] for line in output.splitlines() if line.startswith("  /")]
    return [
        line for line in on(docker, cluster, node, LEFTOVERS).splitlines() if not line.startswith((*listed, *NETWORK))
    ]


def status(cluster):
    return json.loads(cluster.rpiomega("status", "--json").stdout)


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
