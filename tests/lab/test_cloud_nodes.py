"""Cloud nodes and a VPS behind the home's NAT router, with the household. The tests are steps, in their order.

The providers are stand-ins; the instances, WireGuard and the swarm are real. The journey has the short version.
"""

import json
import re
import signal
import subprocess
import time

import commands
import port_scan
import pytest
import yaml
from lab_cluster import Cluster, failed, reboot

from omega.board.network import address_ranges, wireguard
from omega.system import layout
from omega.system.polling import until
from rpiomega_lab import demo, everywhere, household, pi
from rpiomega_lab.cloud import instances, internet

pytestmark = pytest.mark.long
AWS, GCP = CLOUD = tuple(demo.cloud_nodes())
OVERLAY_MTU = wireguard.DEFAULT_MTU - 50
SLOW_LINK = 120  # seconds: 24 heartbeats of the swarm
# Run in a task. Prints the size of the largest UDP packet that may be sent with DF set, then downloads a file.
DOWNLOAD = """
import socket, sys, urllib.request
probe = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
probe.connect((sys.argv[1], 9))
print(probe.getsockopt(socket.IPPROTO_IP, 14))  # IP_MTU
print(len(urllib.request.urlopen(f"http://{sys.argv[1]}:8000/large", timeout=120).read()))
"""


@pytest.fixture(scope="module")
def cluster(restore_lab):
    """A master and a worker at home, with backups and the household."""
    cluster = Cluster(restore_lab("pair"))
    cluster.extend(vps=True)
    cluster.deploy()
    return cluster


def listed(cluster):
    """Return node -> its row of `cloud list`."""
    return {row["node"]: row for row in commands.parsed(cluster.rpiomega("cloud", "list", "--json"))}


def findings(cluster):
    """Return (node, check) of all errors that `status` finds, and of its warnings about cloud nodes."""
    found = commands.parsed(cluster.rpiomega("status", "--json"))["findings"]
    relevant = [item for item in found if item["severity"] == "error" or item["node"] in CLOUD]
    return {(item["node"], item["check"]) for item in relevant if item["severity"] != "note"}


def identities(cluster):
    """Return the swarm's NodeIDs and the Raft terms of the swarm and Consul, which any election increases."""
    script = (
        "docker node ls -q | sort; journalctl -u docker | grep -c 'became leader';"
        "docker logs rpiomega-consul 2>&1 | grep -c 'entering leader state'"
    )
    return cluster.on(cluster.master, script)


def in_task(cluster, node, *command):
    script = f"docker exec {everywhere.task(cluster.lab, node)} {subprocess.list2cmdline(command)}"
    return cluster.on(node, script, timeout=300)


def connects(cluster, node, address, port):
    return cluster.on(node, f"timeout 3 bash -c '</dev/tcp/{address}/{port}' && echo yes", check=False) == "yes"


def assert_gone(cluster, name):
    assert not [row for row in cluster.swarm_nodes() if row.startswith(name)]
    remains = f"ls -d /etc/salt/pki/master/*/{name} /etc/rpiomega/secrets/*/{name}.json"
    assert cluster.on(cluster.master, f"{remains} 2>/dev/null", check=False) == ""
    token = f"CONSUL_HTTP_TOKEN=$(cat {layout.CONSUL_MANAGEMENT_TOKEN})"
    members = cluster.on(cluster.master, f"{token} docker exec -e CONSUL_HTTP_TOKEN rpiomega-consul consul members")
    assert cluster.master in members and name not in members
    address = wireguard.tunnel_address(name, address_ranges.USUAL.tunnel)
    for node in cluster.names:
        assert address not in cluster.on(node, "wg show all allowed-ips; nft list set inet rpiomega nodes")


def test_b8_an_interrupted_run_is_resumed_with_the_same_instances(cluster, docker):
    cluster.edit_site(nodes=demo.cloud_nodes())
    cluster.must("cloud", "up", "--dry-run")
    assert listed(cluster) == {}
    with subprocess.Popen(cluster.command("cloud", "up"), env=cluster.environment) as interrupted:
        cluster.wait("the instances", lambda: len(instances.containers(docker, cluster.lab)) == 3)
        interrupted.send_signal(signal.SIGINT)
        assert interrupted.wait(120) == 130
    before = {name: row["id"] for name, row in listed(cluster).items()}

    cluster.must("cloud", "up")

    assert {name: row["id"] for name, row in listed(cluster).items()} == before
    assert [row for row in cluster.swarm_nodes() if row.startswith(CLOUD)] == [f"{name} Ready Active" for name in CLOUD]


def test_b1_only_the_service_that_asks_runs_remotely_and_home_has_no_open_port(cluster, docker):
    cluster.must("deploy", str(everywhere.COMPOSE_FILE))
    for node in (cluster.master, *CLOUD):
        everywhere.check(cluster.lab, node, [*cluster.names, *CLOUD])
    cluster.on(cluster.master, f"docker service update --force --quiet {household.STACK}_web", timeout=300)
    for node in CLOUD:
        assert cluster.on(node, f"docker ps -aq --filter name={household.STACK}") == ""
    assert internet.inbound_attempts(docker, cluster.lab) == 0
    household.check(cluster.lab)


def test_the_other_commands_work_with_cloud_nodes(cluster):
    cluster.must("apply")  # reverts the forced update
    cluster.assert_converged()
    cluster.must("backup", "now")
    cluster.must("verify")
    cluster.must("doctor")
    cluster.must("upgrade", "--dry-run")
    assert findings(cluster) == set()
    assert cluster.rpiomega("shutdown", AWS, "--yes").returncode == 2


@pytest.mark.parametrize("remote", CLOUD)
def test_b2_full_size_packets_cross_the_overlay_unfragmented(cluster, remote):
    def fragments():
        return [cluster.on(node, "nstat -asz IpFragCreates").split()[-2] for node in (cluster.master, remote)]

    before = fragments()
    for client, server in ((cluster.master, remote), (remote, cluster.master)):
        in_task(cluster, server, "truncate", "-s", "100000000", "/www/large")
        address = in_task(cluster, server, "hostname", "-i").split()[0]
        task = everywhere.task(cluster.lab, client)
        output = cluster.on(client, f"docker exec -i {task} python - {address} <<'END'{DOWNLOAD}END", timeout=300)
        assert output.split() == [str(OVERLAY_MTU), "100000000"]
    assert fragments() == before


def test_b3_the_overlay_survives_a_second_address_and_reboots(cluster):
    worker = cluster.names[1]
    for node in (worker, GCP):
        reboot(cluster.lab, listed(cluster)[node]["address"] if node in CLOUD else node)
    cluster.on(cluster.master, "ip address add 192.0.2.77/24 dev eth0")
    everywhere.check(cluster.lab, GCP, [*cluster.names, *CLOUD], timeout=240)
    cluster.must("verify", "--only", "wireguard")
    cluster.on(cluster.master, "ip address del 192.0.2.77/24 dev eth0")
    household.check(cluster.lab)


@pytest.mark.parametrize("remote", CLOUD)
def test_b7_the_user_data_has_no_key_that_is_still_valid(cluster, remote):
    user_data = cluster.on(remote, "cat /var/lib/cloud/seed/nocloud/user-data")
    one_time = listed(cluster)[remote]["host_key"]
    assert one_time in user_data
    assert len(re.findall("BEGIN .*PRIVATE KEY", user_data)) == 1
    assert one_time not in cluster.on(remote, "cat /etc/ssh/ssh_host_*.pub")
    assert one_time not in cluster.lab.known_hosts.read_text()


def test_b15_a_hostile_remote_node_reaches_only_the_ports_of_the_cluster(cluster):
    """The node drops its own firewall, and sends the whole LAN to the master's end of the tunnel."""
    lab, master = cluster.lab, cluster.lab.node_address(cluster.master)
    web = lab.node_address(cluster.running("web")[0])
    peer = cluster.on(cluster.master, f"wg show {wireguard.INTERFACE} public-key")
    cluster.on(
        AWS, f"nft delete table inet rpiomega; wg set {wireguard.INTERFACE} peer {peer} allowed-ips {lab.subnet}"
    )
    assert connects(cluster, AWS, master, 4506)
    for address, port in ((master, 22), (web, household.PORT), (lab.address(2), 53)):
        assert connects(cluster, cluster.master, address, port)
        assert not connects(cluster, AWS, address, port)
    cluster.must("apply", AWS)
    cluster.must("verify", AWS)


def test_b4_b16_the_link_returns_without_an_election(cluster, docker):
    everyone, before = [*cluster.names, *CLOUD], identities(cluster)
    internet.renumber(docker, cluster.lab)
    everywhere.check(cluster.lab, AWS, everyone)

    internet.set_link(docker, cluster.lab, "down")
    end = time.monotonic() + 60
    try:
        cluster.wait("an outage of a minute", lambda: household.check(cluster.lab) and time.monotonic() > end)
        assert {item for item in findings(cluster) if item[0] in CLOUD} == {(AWS, "link"), (GCP, "link")}
    finally:
        internet.set_link(docker, cluster.lab, "up")
    everywhere.check(cluster.lab, AWS, everyone, timeout=180)
    # The master has dropped their connections meanwhile. With Salt's default keepalive, they would miss this timeout.
    cluster.wait_for_minions(timeout=120, names=everyone)
    cluster.wait("`status` to find nothing", lambda: not findings(cluster))
    assert identities(cluster) == before


def test_b5_no_node_flaps_on_a_slow_and_lossy_link(cluster, docker):
    def failures():
        script = "journalctl -u docker | grep -c 'heartbeat failure\\|marking.*down'; docker logs rpiomega-consul 2>&1"
        swarm, _, consul = cluster.on(cluster.master, script).partition("\n")
        return swarm, consul.count("EventMemberFailed")

    before, end = failures(), time.monotonic() + SLOW_LINK
    internet.set_link(docker, cluster.lab, "slow")

    def is_over():
        assert not [row for row in cluster.swarm_nodes() if "Ready" not in row]
        return time.monotonic() > end

    try:
        until(is_over, 2 * SLOW_LINK, "the end of the slow period", pause=5)
    finally:
        internet.set_link(docker, cluster.lab, "up")
    assert failures() == before


def test_b12_a_reclaimed_instance_fails_no_apply(cluster, docker):
    pi.kill(instances.find(docker, cluster.lab, GCP))
    cluster.wait("the swarm to notice", lambda: f"{GCP} Down Active" in cluster.swarm_nodes())
    assert findings(cluster) == {(GCP, "instance")}
    cluster.must("apply")
    cluster.must("cloud", "down", GCP, "--yes")
    assert_gone(cluster, GCP)
    assert list(listed(cluster)) == [AWS]
    assert failed(cluster.apply()) == {}


def test_b9_an_interrupted_down_is_resumed(cluster, docker):
    with subprocess.Popen(cluster.command("cloud", "down", AWS, "--yes"), env=cluster.environment) as interrupted:
        cluster.wait("the node to leave", lambda: f"{AWS} Ready Active" not in cluster.swarm_nodes())
        interrupted.kill()
    cluster.must("cloud", "down", AWS, "--yes")
    assert_gone(cluster, AWS)
    assert (listed(cluster), list(instances.containers(docker, cluster.lab))) == ({}, [cluster.lab.vps_address])
    assert findings(cluster) == set()


def test_b11_an_instance_ends_itself_without_home(cluster, docker):
    cluster.edit_site(nodes={AWS: {"cloud": {"lifetime": "1m"}}})
    with subprocess.Popen(cluster.command("cloud", "up", AWS), env=cluster.environment) as interrupted:
        cluster.wait("the instance", lambda: len(instances.containers(docker, cluster.lab)) == 2)
        interrupted.kill()
    row = listed(cluster)[AWS]
    container = instances.find(docker, cluster.lab, row["address"])
    container.wait(timeout=cluster.lab.timeout(180))
    assert time.time() >= row["expires"]
    assert listed(cluster)[AWS]["state"] == "ended"
    cluster.must("cloud", "down", AWS, "--yes")
    assert listed(cluster) == {}


def test_a_vps_joins_with_up_and_publishes_nothing(cluster):
    address = cluster.lab.vps_address
    cluster.edit_site(nodes={"vps": {"host": address, "remote": True}})
    cluster.must("backup", "init", *cluster.admin_key)
    cluster.must("up", "vps")
    everywhere.check(cluster.lab, "vps", [*cluster.names, "vps"])
    cluster.must("backup", "now", "vps")
    cluster.on("vps", "docker run -d --name exposed -p 8081:8000 python:3-slim python -m http.server")
    cluster.wait("the container", lambda: connects(cluster, "vps", "127.0.0.1", 8081))
    assert [port for port in (22, 7946, 8081, 8301) if port_scan.connects(address, port)] == [22]


def test_a_new_board_at_home_gets_the_tunnel(cluster):
    worker = cluster.names[1]
    cluster.must("backup", "now", worker)
    cluster.new_cards(worker)
    cluster.must("replace", worker, "--yes", *cluster.admin_key)
    everywhere.check(cluster.lab, "vps", [*cluster.names, "vps"], timeout=180)
    household.check(cluster.lab)


def test_a_vps_is_removed_like_a_board(cluster):
    content = yaml.safe_load(cluster.lab.site_file.read_text())
    del content["rpiomega"]["nodes"]["vps"]
    cluster.lab.site_file.write_text(json.dumps(content))
    cluster.must("remove", "vps", "--yes", *cluster.admin_key)
    assert_gone(cluster, "vps")
    cluster.must("reset", "vps", "--at", cluster.lab.vps_address, "--yes")
    assert cluster.on("vps", "wg show interfaces; ls /etc/wireguard") == ""
    household.check(cluster.lab)
