"""`rpiomega upgrade` on three managers and a worker, under constant requests: each node gets other packages of Docker
Engine and a reboot, and the upgrade is interrupted once and resumed.

The saved cluster has the newest packages, so it moves to older ones, which contain the same programs. The journey moves
to newer ones.
"""

import json
import re
import signal
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.request

import pytest
from lab_cluster import OLDER, Cluster

from rpiomega_lab import archives, household, remote, sitefile, smoke

pytestmark = pytest.mark.long
NODES = 4
# The host port and the number of replicas of each service. Both services use the update order start-first.
SERVICES = {"web": (8098, 2), "one": (8099, 1)}
# The Raft ports of a swarm manager and of a Consul server.
VOTERS = {"swarm": 2377, "Consul": 8300}


@pytest.fixture(scope="module")
def cluster(restore_lab):
    """A cluster with the household, and the services that must stay available."""
    cluster = Cluster(restore_lab("workers"))
    cluster.edit_site(firewall={"trusted": [cluster.lab.address(1)]})  # this machine probes the ports in VOTERS
    cluster.must("apply")
    cluster.deploy()
    smoke.load(cluster.lab)
    for name, (port, tasks) in SERVICES.items():
        cluster.on_master(
            f"sudo docker service create --quiet --detach --name {name} --replicas {tasks} --update-order start-first "
            f"--publish mode=host,published={port},target=8080 --no-resolve-image {archives.SMOKE} "
            "sh -c 'hostname > /www/index.html; trap \"sleep 2; exit\" TERM; httpd -f -p 8080 -h /www & wait'"
        )
    cluster.wait_for_first_backups(household.APP)  # `upgrade` refuses a node on which a backup runs
    return cluster


def engines(cluster):
    return set(remote.run_everywhere(cluster.lab, "dpkg-query -W -f '${Version}' docker-ce").values())


class Client(threading.Thread):
    """Sends requests to a service continuously, first to the node that responded last."""

    def __init__(self, addresses, port, ended):
        super().__init__(daemon=True)
        self.addresses, self.port, self.ended = list(addresses), port, ended
        self.answered, self.failed, self.longest = 0, [], 0.0

    def run(self):
        last = time.monotonic()
        while not self.ended.wait(0.02):
            address = next((candidate for candidate in self.addresses if self.responds(candidate)), None)
            if address is None:
                self.failed.append(time.strftime("%H:%M:%S"))
                continue
            self.addresses.sort(key=lambda other: other != address)
            now = time.monotonic()
            self.answered, self.longest, last = self.answered + 1, max(self.longest, now - last), now

    def responds(self, address):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{address}:{self.port}/", timeout=2) as response:
                return bool(response.read())
        except (urllib.error.URLError, OSError):
            return False


class Monitor:
    """Sends requests to the services and probes the voters ten times a second; counts the failures."""

    def __init__(self, lab):
        addresses = [lab.node_address(name) for name in lab.node_names()]
        self.managers = addresses[: sitefile.MANAGERS]
        self.samples, self.max_down = 0, dict.fromkeys(VOTERS, 0)
        self.ended = threading.Event()
        self.clients = {name: Client(addresses, port, self.ended) for name, (port, _) in SERVICES.items()}
        self.threads = [threading.Thread(target=self.sample, daemon=True), *self.clients.values()]

    def __enter__(self):
        self.started = time.monotonic()
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.seconds = time.monotonic() - self.started
        self.ended.set()
        for thread in self.threads:
            thread.join(10)

    def __str__(self):
        clients = [
            f"{name}: {client.answered} requests answered, {len(client.failed)} failed, "
            f"longest pause {client.longest:.2f} s"
            for name, client in self.clients.items()
        ]
        return "\n".join([f"{self.seconds:.0f} s", *clients, f"{self.samples} samples, voters down: {self.max_down}"])

    @property
    def failed(self):
        return {name: client.failed for name, client in self.clients.items() if client.failed}

    def sample(self):
        while not self.ended.wait(0.1):
            self.samples += 1
            for cluster, port in VOTERS.items():
                down = sum(not self.listens(address, port) for address in self.managers)
                self.max_down[cluster] = max(self.max_down[cluster], down)

    def listens(self, address, port):
        try:
            socket.create_connection((address, port), 1).close()
        except OSError:
            return False
        return True


def planned(text):
    """Return the steps that a dry run prints, as (action, node)."""
    return re.findall(r"^(\w+) +(rpiomega-\S+)", text, re.MULTILINE)


def executed(text):
    """Return the steps on nodes that a run has completed, as (action, node)."""
    return re.findall(r"^(\w+) (\S+): done \(", text, re.MULTILINE)


def open_ports(cluster, name):
    """Return the published ports of a node that are open to the master, {port: service}."""
    call = f"upgrade.probe_ports {name} {cluster.lab.node_address(name)}"
    return json.loads(cluster.on_master(f"sudo salt-call --out=json --log-level=error {call}"))["local"]["open"]


def running(cluster):
    """Return whether all tasks of the services run."""
    output = cluster.on_master("sudo docker service ls --format '{{.Name}} {{.Replicas}}'").splitlines()
    return {f"{name} {tasks}/{tasks}" for name, (_, tasks) in SERVICES.items()} <= set(output)


def test_every_node_is_upgraded_without_a_failed_request(cluster, wait):
    lab = cluster.lab
    wait("all tasks", 120, lambda: running(cluster))
    cluster.edit_site(docker={"version": OLDER, "allow_downgrade": True})
    remote.run_everywhere(lab, "sudo touch /run/reboot-required")
    before = boots(cluster)
    dry_run = cluster.rpiomega("upgrade", "--dry-run")
    assert dry_run.returncode == 0, dry_run.stderr
    steps = planned(dry_run.stdout)
    assert [node for action, node in steps if action == "install"] == list(dict.fromkeys(node for _, node in steps))
    assert len({node for _, node in steps}) == NODES
    assert dry_run.stdout.count("clock, engine, swarm, Consul, published ports") == NODES
    ports = {port: name for node in lab.node_names() for port, name in open_ports(cluster, node).items()}
    assert ports.pop(str(household.PORT)) == "front_web"
    assert {str(port): name for name, (port, _) in SERVICES.items()}.items() <= ports.items()
    assert not any(OLDER in version for version in engines(cluster))
    with Monitor(lab) as monitor:
        command = cluster.command("upgrade")
        run = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        first = ""
        for line in run.stdout:
            first += line
            # Not on the master: the workstation reboots that, so it would stay drained until the next run.
            finished = [action for action, node in executed(line) if node != cluster.master]
            if "drain" in finished:
                other = cluster.rpiomega("upgrade", "docker")
                assert other.returncode == 1
                assert "docker,consul,b2,os" in other.stderr, "the error describes the running upgrade"
            if "install" in finished:
                run.send_signal(signal.SIGINT)
                break
        first += run.communicate(timeout=300)[0]
        assert run.returncode == 130, first
        assert "Drain" not in cluster.on_master("sudo docker node ls --format '{{.Availability}}'")
        again = cluster.rpiomega("upgrade", "--dry-run")
        remaining = planned(again.stdout)
        second = cluster.rpiomega("upgrade", timeout=1800)
        assert second.returncode == 0, second.stdout + second.stderr
    print(f"{first}{second.stdout}{monitor}")
    assert executed(second.stdout) == remaining
    assert {node for _, node in executed(first + second.stdout)} == set(lab.node_names())
    assert all(OLDER in version for version in engines(cluster))
    assert rebooted(cluster, before) == lab.node_names()
    assert cluster.on_master("sudo docker node ls --format '{{.Availability}}'").split() == ["Active"] * NODES
    assert monitor.failed == {}
    assert max(monitor.max_down.values()) <= 1
    household.check(lab)
    assert cluster.rpiomega("upgrade", "--dry-run").stdout.splitlines()[-1] == "nothing to do"


def boots(cluster):
    return remote.run_everywhere(cluster.lab, "cut -d' ' -f22 /proc/1/stat; cat /proc/sys/kernel/random/boot_id")


def rebooted(cluster, before):
    now = boots(cluster)
    return [name for name in cluster.lab.node_names() if now[name] != before[name]]


def test_salt_call_upgrades_without_the_workstation(cluster):
    lab, before = cluster.lab, boots(cluster)
    node = lab.node_names()[1]
    remote.run(lab, node, "sudo touch /run/reboot-required")
    output = remote.run(lab, cluster.master, "sudo salt-call --out=json --log-level=quiet upgrade.run os", 1200)
    result = json.loads(output)["local"]
    assert result["status"] == "completed", result
    assert ("undrain", node) in [(step["action"], step["node"]) for step in result["steps"]]
    assert rebooted(cluster, before) == [node]
    assert (
        cluster.on_master("sudo docker node ls --format '{{.Status}} {{.Availability}}'").split()
        == ["Ready", "Active"] * NODES
    )
