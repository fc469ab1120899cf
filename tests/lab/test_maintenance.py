"""Maintenance, rebalance and `volume move` on one lab with the household stack, while clients ask other services."""

import json
import os
import signal
import subprocess

import pytest
from lab_cluster import Cluster, failed

from rpiomega_lab import archives, household, remote, smoke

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
# It counts on from what the volume has, and serves it. The first start makes files of all kinds.
WRITE = """
cd /www
[ -e kept ] || {
    mkdir -p new/sub && dd if=/dev/urandom of=new/random bs=1M count=40
    dd if=/dev/zero of=new/sparse bs=1 seek=99M count=1
    ln -s random new/link && ln new/random new/sub/hard && mkfifo new/pipe && echo x >new/sub/own
    chown 999:998 new/sub/own new/sub && chmod 4750 new/sub/own && chown -h 7:7 new/link && mv new kept
}
echo $NODE >node
httpd -p 8080 -h /www
i=$(wc -l <log || echo 0)
while :; do i=$((i+1)); echo $i >>log; usleep 50000; done
"""
BEAT = "while :; do cut -d. -f1 /proc/uptime >>/data/beat; usleep 200000; done"
ASK_NODE = "while :; do wget -q -T 3 -O - http://site:8080/node || echo none; sleep 1; done"
FILES = """
find . -type d -printf '%p %U:%G %m %T@\\n' | sort
find . ! -type d -printf '%p %y %U:%G %m %s %n %l %T@\\n' | sort
find . -type f | sort | xargs sha256sum
"""
VOLUMES = "/var/lib/docker/volumes"


@pytest.fixture(scope="module")
def cluster(make_lab):
    cluster = Cluster(make_lab("maintenance", 3)).set_up()
    cluster.deploy()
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
    household.check(lab)
    rpiomega("rebalance", "--dry-run")
    rpiomega("rebalance")
    assert json.loads(rpiomega("rebalance", "--json"))["moves"] == {}
    assert sorted(tasks("web")) == sorted(lab.node_names())
    moved = {name: client.look() for name, client in asked.items()}
    print("maintenance and rebalance (answered, failed, longest pause):", moved)
    assert all(answered > 100 and not errors for answered, errors, _ in moved.values())
    again = remote.run(lab, master, f"sudo salt --out=json {master} state.apply swarm", 600)
    assert [one["changes"] for one in json.loads(again)[master].values() if one["changes"]] == []

    # The engine's own drain, for comparison: the clients do see a pause.
    (node,) = tasks("one")
    for client in asked.values():
        client.look()
    later = Asked(lab, "one")
    remote.run(lab, master, f"sudo docker node update --availability drain {node}")
    wait("the services to run elsewhere", 180, lambda: len(tasks("one")) == 1 and node not in tasks("one"))
    later.look()
    wait("the client to be answered again", 60, lambda: later.look()[0])
    remote.run(lab, master, f"sudo docker node update --availability active {node}")
    drained = {name: client.look() for name, client in asked.items()}
    print("docker node update --availability drain:", drained)
    assert drained["one"][2] > 2 * moved["one"][2]
    household.check(lab)


@pytest.fixture
def writing_services(cluster):
    """Two services that write to volumes of the second node, and a client of one of them on the master."""
    master, old, _ = cluster.names
    there = f"--endpoint-mode dnsrr --constraint node.hostname=={old}"
    image = f"{archives.SMOKE} sh -c"
    for command in (
        f"{CREATE} --name site {there} --env 'NODE={{{{.Node.Hostname}}}}' --mount source=site,target=/www {image} "
        f"{remote.quote(WRITE)}",
        f"{CREATE} --name beat {there} --mount source=beat,target=/data {image} {remote.quote(BEAT)}",
        f"{CREATE} --name client --endpoint-mode dnsrr --constraint node.hostname=={master} {image} "
        f"{remote.quote(ASK_NODE)}",
    ):
        cluster.on_master(command)


def test_a_volume_moves_while_others_go_on(cluster, writing_services, wait):
    lab = cluster.lab
    master, old, new = lab.node_names()
    command = cluster.command("volume", "move", "site", "--to", new, "--yes")

    def root(node, script):
        return remote.run(lab, node, f"sudo sh -c {remote.quote(script)}", 300)

    def counted(node):
        """How far the service has counted, if it has left out nothing and written nothing twice."""
        lines = root(node, f"cat {VOLUMES}/site/_data/log || true").split()
        assert lines == [str(number) for number in range(1, len(lines) + 1)]
        return len(lines)

    def answered():
        return root(master, "docker service logs --raw --tail 1 client").strip()

    wait("the service to write", 180, lambda: counted(old) > 20)
    wait("the client to be answered", 60, lambda: answered() == old)
    beat = root(master, "docker service ps -q --no-trunc beat")

    unbuffered = {**os.environ, "PYTHONUNBUFFERED": "1"}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=unbuffered) as process:
        for line in process.stdout:
            print(line, end="")
            if line.startswith("stopped site"):
                process.send_signal(signal.SIGINT)
        assert process.wait(120) == 130
    wait("the service to answer after the interruption", 60, lambda: answered() in (old, new))

    done = subprocess.run(command, capture_output=True, text=True, timeout=900, check=False)
    print(done.stdout, done.stderr)
    assert done.returncode == 0, done.stderr
    wait("the service to answer from the new node", 60, lambda: answered() == new)
    had = len(root(old, f"cat {VOLUMES}/site.moved/_data/log").split())
    wait("the service to go on there", 60, lambda: counted(new) > had)
    before, after = (
        root(node, f"cd {VOLUMES}/{name}/_data/kept\n{FILES}") for node, name in ((old, "site.moved"), (new, "site"))
    )
    assert before == after
    assert "sparse" in after and int(root(new, f"du -k {VOLUMES}/site/_data/kept/sparse").split()[0]) < 1000

    assert root(master, "docker service ps -q --no-trunc beat") == beat, "another service was restarted"
    beats = [int(line) for line in root(old, f"cat {VOLUMES}/beat/_data/beat").split()]
    assert max(later - one for one, later in zip(beats, beats[1:])) < 10, "another service was paused"
    again = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert (again.returncode, "nothing to do" in again.stdout) == (0, True)


def test_the_volume_of_a_stacks_database_moves_and_an_apply_leaves_it_there(cluster):
    new = cluster.others(cluster.node_of("db"))[-1]
    cluster.must("volume", "move", "household_db", "--to", new, "--yes")
    household.check(cluster.lab)
    assert failed(cluster.apply("swarm")) == {}
    assert cluster.node_of("db") == new
    household.check(cluster.lab)
