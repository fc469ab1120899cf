"""What root in a container, and root on a cloud node, can reach. docs/security.md has the threat model.

The tests are steps, in their order.
"""

import contextlib
import json
import socket
import subprocess

import commands
import intruder
import port_scan
import pytest
import yaml
from lab_cluster import Cluster
from port_scan import container, inside, interfaces

from omega.board.network import address_ranges, wireguard
from rpiomega_lab import demo, ingress, remote
from rpiomega_lab.cloud import instances

pytestmark = pytest.mark.long
MASTER, CLOUD = "rpiomega-master", "cloud-1"
SERVER = {"image": "python:3-slim", "command": "python -m http.server 8000", "init": True}
ON_MASTER = {"endpoint_mode": "dnsrr", "placement": {"constraints": [f"node.hostname == {MASTER}"]}}
GLOBAL = {"endpoint_mode": "dnsrr", "mode": "global"}
# As in most published stacks.
PUBLIC = {"networks": {"traefik-public": {"external": True}}}
PROJECTS = {
    "vault": ({}, {}),
    "blog": ({}, {}),
    "wiki": ({"deploy": ON_MASTER, "networks": ["traefik-public"]}, PUBLIC),
    "forum": ({"deploy": GLOBAL | {"labels": {"rpiomega.remote": "allow"}}, "networks": ["traefik-public"]}, PUBLIC),
    "home": ({"deploy": GLOBAL}, {}),
}
# An app, and a stack at home and in the cloud: (node, container).
ATTACKERS = [(MASTER, "blog-web"), (MASTER, "forum_web"), (CLOUD, "forum_web")]
VICTIMS = ("vault-web", "vault_supervisor", "wiki_web")


@pytest.fixture(scope="module")
def cluster(restore_lab):
    """A master and a worker with routed apps and stacks. The cloud node joins after the ingress and most of them."""
    cluster = Cluster(restore_lab("pair"))
    cluster.extend(cloud=True)
    for name, (service, top) in PROJECTS.items():
        route = {"x-ingress": {"name": name, "port": 8000}} if name != "home" else {}
        path = cluster.lab.folder / f"{name}.yaml"
        path.write_text(yaml.safe_dump({"name": name, "services": {"web": SERVER | service | route}, **top}))
        cluster.must("deploy", str(path), *["--node", MASTER] * (not service))
    cluster.must("ca", "--out", str(cluster.lab.ca_file))
    add_cloud_node(cluster)
    return cluster


def add_cloud_node(cluster):
    cluster.edit_site(nodes={CLOUD: demo.cloud_nodes()[CLOUD]})
    cluster.must("cloud", "up")
    cluster.wait("a task in the cloud", lambda: container(cluster, CLOUD, "forum_web"))


@contextlib.contextmanager
def watching(cluster, prefix, *arguments, stop=""):
    """Run a command of intruder.py on the master during a block; the list that this yields then gets its output."""
    script, seen = port_scan.intruder_script(prefix, *arguments), []
    command = remote.argv(cluster.lab, MASTER, remote.quote("sudo", "sh", "-c", script))
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline() == "ready\n"
        try:
            yield seen
        finally:
            cluster.on(MASTER, stop or "true", check=False)
        seen += process.stdout.read().split()
    assert stop or process.returncode == 0


@pytest.mark.parametrize(("node", "attacker"), ATTACKERS)
def test_a_container_reaches_no_port_of_another_app(cluster, node, attacker):
    assert port_scan.servers_reached(cluster, node, attacker, MASTER, *VICTIMS) == set()


@pytest.mark.parametrize("attacker", ["blog-web", "forum_web"])
def test_forged_arp_packets_attract_no_request_of_another_app(cluster, attacker):
    victims = [address for name in (*VICTIMS, "rpiomega-ingress") for address in interfaces(cluster, MASTER, name)]
    prefix, stop = f"docker exec -i {container(cluster, MASTER, attacker)}", "pkill -f '^python3 - intercept'"
    with watching(cluster, prefix, "intercept", *victims, stop=stop) as seen:
        for name in ("vault.local", "wiki.local"):
            ingress.get(cluster.lab.address(ingress.HOST), name, cluster.lab.ca_file)
    assert seen == []


def test_an_app_cannot_route_packets_through_its_supervisor(cluster):
    (own,) = interfaces(cluster, MASTER, "blog-web")
    shared = {address.rpartition(".")[0]: address for address in interfaces(cluster, MASTER, "vault_supervisor")}
    gateways = {
        address.rpartition(".")[0]: item for address, item in interfaces(cluster, MASTER, "blog_supervisor").items()
    }
    (target,) = [address for subnet, address in shared.items() if subnet in gateways and subnet.startswith("172.27.")]
    end = f"echo -n end | {inside(cluster, MASTER, 'blog_supervisor')} bash -c 'cat >/dev/udp/{target}/{intruder.PORT}'"
    with watching(cluster, inside(cluster, MASTER, "vault_supervisor"), "listen") as seen:
        arguments = "send", gateways[own.rpartition(".")[0]], f"{own},{target},routed"
        port_scan.intrude(cluster, MASTER, "blog-web", *arguments)
        cluster.on(MASTER, end)
    assert seen == []


@pytest.mark.parametrize(("node", "attacker"), ATTACKERS)
def test_a_container_reaches_no_port_of_the_cluster(cluster, node, attacker):
    at_home = {"22/tcp"} if node == MASTER else set()
    web = {"80/tcp", "443/tcp"} if node == MASTER else set()
    # A stack's task shares Traefik's bridge, and so reaches the dashboard's login also without the ingress.
    dashboard = {"5495/tcp"} if node == MASTER and attacker == "forum_web" else set()
    for address, more in ((cluster.lab.node_address(MASTER), dashboard), (cluster.lab.address(ingress.HOST), web)):
        assert port_scan.open_ports_from(cluster, node, attacker, MASTER, address) == at_home | more
    worker = cluster.names[1]
    assert port_scan.open_ports_from(cluster, node, attacker, worker, cluster.lab.node_address(worker)) <= {"22/tcp"}
    assert port_scan.open_ports_from(cluster, node, attacker, node, "172.17.0.1") <= {"22/tcp"}


def test_the_host_network_carries_no_consul_token(cluster):
    with watching(cluster, "", "sniff") as seen:
        cluster.on(MASTER, "salt-call --retcode-passthrough consul.servers")
        cluster.on(MASTER, f"bash -c 'echo -n end >/dev/udp/127.0.0.1/{intruder.PORT}'")
    assert seen == []
    assert port_scan.intrude(cluster, MASTER, "", "scan", "127.0.0.1:8500").split() == []


def test_another_nodes_container_reaches_no_port_at_the_ingress_address(cluster):
    found = port_scan.open_ports_from(cluster, cluster.names[1], "forum_web", MASTER, cluster.lab.address(ingress.HOST))
    assert found == {"22/tcp", "80/tcp", "443/tcp"}


def test_a_container_cannot_forge_its_source_address(cluster):
    (own,) = interfaces(cluster, MASTER, "blog-web")
    bridge = cluster.on(MASTER, f"ip -j route get {own} | grep -o 'br-[0-9a-f]*'")
    mac, here = cluster.on(MASTER, f"cat /sys/class/net/{bridge}/address"), cluster.lab.address(1)
    cluster.on(MASTER, f"sysctl net.ipv4.conf.all.rp_filter=2 net.ipv4.conf.{bridge}.rp_filter=2")  # systemd's default
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as lan:
        lan.bind((here, intruder.PORT))
        lan.settimeout(30)
        forged = f"{cluster.lab.node_address(cluster.names[1])},{here},forged"
        port_scan.intrude(cluster, MASTER, "blog-web", "send", mac, forged, f"{own},{here},honest")
        assert lan.recv(16) == b"honest"


def test_vxlan_from_a_cloud_node_stays_in_the_overlay_networks(cluster):
    (network,) = json.loads(cluster.on(MASTER, "docker network inspect ingress"))
    vni, sandbox = network["Options"]["com.docker.network.driver.overlay.vxlanid_list"], network["Containers"]
    mesh, mac = sandbox["ingress-sbox"]["IPv4Address"].partition("/")[0], sandbox["ingress-sbox"]["MacAddress"]
    source, lan = f"{mesh.rpartition('.')[0]}.200", cluster.lab.address(1)
    # A burst of equal sizes, which a tunnel with offloads would hand to the firewall as one packet.
    valid = f"{source},{mesh},valid"
    datagrams = [valid, f"{source},{lan},leave", valid, f"172.17.1.200,{mesh},forge"] * 10
    inject = "inject", cluster.lab.node_address(MASTER), vni, mac
    with watching(cluster, "nsenter --net=/run/docker/netns/ingress_sbox", "listen") as seen:
        port_scan.intrude(cluster, CLOUD, "", *inject, *datagrams, f"{source},{mesh},end")
    assert seen == ["valid"] * 20


def test_the_networks_fit_the_tunnel_although_they_are_older(cluster):
    option = '{{index .Options "com.docker.network.driver.mtu"}}'
    values = cluster.on(MASTER, f"docker network inspect -f '{option}.' $(docker network ls -qf driver=overlay)")
    assert set(values.split()) == {f"{wireguard.DEFAULT_MTU}."}
    cluster.must("doctor")


def test_a_flood_of_events_starts_at_most_two_jobs(cluster):
    send = 'salt-call event.send rpiomega/swarm/joined \'{"managers": ["rpiomega-master"]}\''
    counts = []

    def have_ended():
        counts.append(
            len(cluster.on(MASTER, "grep -rl reconcile_nodes /var/cache/salt/minion/proc", check=False).split())
        )
        return any(counts) and not counts[-1] and flood.poll() is not None

    script = f"for n in 1 2 3 4 5; do {send} & done; wait"
    with subprocess.Popen(
        remote.argv(cluster.lab, cluster.names[1], remote.quote("sudo", "sh", "-c", script))
    ) as flood:
        cluster.wait("the jobs to end", have_ended)
    assert max(counts) <= 2


def test_a_node_that_joins_again_gets_no_task(cluster):
    """The attacker has the worker token from Consul, and stops the minion, which would publish the new NodeID."""
    token, master = cluster.on(MASTER, "docker swarm join-token -q worker"), cluster.lab.node_address(MASTER)
    own = wireguard.tunnel_address(CLOUD, address_ranges.USUAL.tunnel)
    join = f"docker swarm join --token {token} --advertise-addr {own} {master}"
    cluster.on(CLOUD, f"systemctl stop salt-minion; docker swarm leave && {join}", timeout=300)
    node_id = cluster.on(CLOUD, "docker info -f '{{.Swarm.NodeID}}'")
    inspect = f"docker node inspect -f '{{{{.Status.State}}}} {{{{.Spec.Availability}}}}' {node_id}"
    cluster.wait("the new entry", lambda: cluster.on(MASTER, inspect).startswith("ready"))
    cluster.on(MASTER, "docker service update --force --quiet home_web", timeout=300)
    assert cluster.on(MASTER, f"docker node ps -q {node_id}") == ""

    findings = commands.parsed(cluster.rpiomega("status", "--json"))["findings"]
    assert (CLOUD, "unvouched", "error") in [(item["node"], item["check"], item["severity"]) for item in findings]
    cluster.salt(MASTER, "swarm.end_maintenance")  # as the managers' schedule does
    assert cluster.on(MASTER, inspect) == "ready pause"


def test_an_evicted_cloud_node_loses_its_instance_and_its_name_can_be_used_again(cluster, docker):
    cluster.must("remove", CLOUD, "--compromised", "--yes", *cluster.admin_key)
    assert instances.containers(docker, cluster.lab) == {}
    add_cloud_node(cluster)
    assert "forum_web" in cluster.must("logs", "forum_web")
    cluster.must("backup", "now")
    cluster.must("status")


def test_traefik_leaves_the_network_of_a_removed_stack(cluster):
    cluster.must("rm", "wiki", "--yes")
    for name in ("first", "second"):
        service = SERVER | {"deploy": ON_MASTER, "x-ingress": {"name": name, "port": 8000}}
        (path := cluster.lab.folder / f"{name}.yaml").write_text(yaml.safe_dump({"services": {"web": service}}))
        cluster.must("deploy", str(path), "--name", name)
    networks = cluster.on(MASTER, "docker network ls --filter name=rpiomega-route --format '{{.Name}}'").split()
    assert {name.rpartition("-")[2] for name in networks} == {"first", "forum", "second"}
    assert "ingress.stack" not in cluster.must("apply")
