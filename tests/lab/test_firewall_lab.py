"""The firewall beside other software, under restrictions, and while nodes are added and removed.

The tests run in their order on one lab. test_journey.py scans the ports of a cluster with the default settings, and
test_new_router.py changes the nodes' addresses.
"""

import json
import socket

import port_scan
import pytest
import yaml
from lab_cluster import Cluster, reboot

pytestmark = pytest.mark.long
MASTER, WORKER, NEW = "rpiomega-master", "rpiomega-2", "rpiomega-3"
ELSEWHERE = "203.0.113.0/24"
# On the worker, a container publishes 8081 and 5000, the port of the master's image cache. The host serves 8082.
SERVERS = """
docker rm --force web
docker run -d --name web --restart always --init -p 8081:80 -p 5000:80 python:3-slim python3 -m http.server 80
"""
HOST_SERVER = "systemd-run --collect --unit=own python3 -m http.server --bind :: --directory /mnt 8082"
PUBLISHED = {"22/tcp", "5000/tcp", "8081/tcp"}


@pytest.fixture(scope="module")
def cluster(restore_lab):
    """A cluster of a master and a worker, and a blank board that is not in the site file."""
    cluster = Cluster(restore_lab("single"))
    cluster.extend(nodes=3)
    delete(cluster, "nodes", NEW)
    cluster.edit_site(nodes={WORKER: {"roles": ["worker"]}}, cache={"packages": True})
    cluster.must("up", timeout=3000)
    cluster.on(WORKER, SERVERS, timeout=600)
    return cluster


def delete(cluster, section, key):
    content = yaml.safe_load(cluster.lab.site_file.read_text())
    content["rpiomega"].get(section, {}).pop(key, None)
    cluster.lab.site_file.write_text(yaml.safe_dump(content, sort_keys=False))


def scan(cluster, node):
    return port_scan.open_ports(cluster, node, cluster.lab.node_address(node))


def findings(cluster):
    """Return (node, check) of the doctor's findings about firewalls."""
    found = json.loads(cluster.rpiomega("doctor", "--json").stdout)["findings"]
    return {(item["node"], item["check"]) for item in found if item["check"] in ("firewall", "docker-rules", "port")}


def connect(address, port):
    return f"python3 -c 'import socket; socket.create_connection((\"{address}\", {port}), 10)'"


def admitted(cluster, node):
    (*_, nodes) = json.loads(cluster.on(node, "nft --json list set inet rpiomega nodes"))["nftables"]
    return set(nodes["set"]["elem"])


def test_the_cache_accepts_only_nodes_and_a_published_port_stays_open(cluster):
    assert scan(cluster, MASTER) == {"22/tcp"}
    assert scan(cluster, WORKER) == PUBLISHED
    for node, expected in ((MASTER, {"22/tcp"}), (WORKER, PUBLISHED)):
        assert port_scan.open_ports_from(cluster, WORKER, "web", node, cluster.lab.node_address(node)) == expected
    assert cluster.on(WORKER, "systemctl is-enabled nftables", check=False) == "disabled"


def test_a_restriction_that_locks_the_workstation_out_is_refused(cluster):
    cluster.edit_site(firewall={"allow": {"default": [ELSEWHERE]}})
    assert cluster.rpiomega("apply").returncode != 0
    assert ELSEWHERE not in cluster.on(MASTER, "cat /srv/rpiomega/pillar/site.sls")
    delete(cluster, "firewall", "allow")


def test_a_restriction_holds_for_published_ports_and_the_hosts_services(cluster):
    cluster.on(WORKER, HOST_SERVER)
    cluster.wait("the host's server", lambda: port_scan.connects(cluster.lab.node_address(WORKER), 8082))
    allow = {"22/tcp": [cluster.lab.address(1)], "5000/tcp": ["0.0.0.0/0"], "default": [ELSEWHERE, "2001:db8::/32"]}
    cluster.edit_site(firewall={"allow": allow})
    cluster.must("apply")
    cluster.must("verify", "--only", "firewall")
    ipv4, *ipv6 = port_scan.addresses(cluster, WORKER)
    assert [port for port in (22, 5000, 8081, 8082) if port_scan.connects(ipv4, port)] == [22, 5000]
    assert [port for address in ipv6 for port in (22, 5000, 8081, 8082) if port_scan.connects(address, port)] == []
    cluster.on(MASTER, f"{connect(ipv4, 8081)} && {connect(ipv4, 8082)}")
    cluster.on(WORKER, f"docker exec web {connect(cluster.lab.address(3), 3142)}")

    cluster.on(WORKER, "systemctl stop own")
    delete(cluster, "firewall", "allow")
    cluster.must("apply")


def test_the_doctor_reports_a_flushed_ruleset_and_its_hints_repair_it(cluster):
    assert findings(cluster) == set()
    cluster.on(WORKER, "nft flush ruleset")
    assert findings(cluster) == {(WORKER, "firewall"), (WORKER, "docker-rules")}
    cluster.must("apply", WORKER)
    cluster.on(WORKER, "systemctl restart docker")
    assert findings(cluster) == set()
    assert scan(cluster, WORKER) == PUBLISHED


def test_the_table_survives_ufw_the_nftables_service_and_a_reboot(cluster):
    cluster.on(WORKER, "apt-get install --yes --no-install-recommends ufw", timeout=600)
    cluster.on(WORKER, "ufw default allow incoming && ufw deny 8082 && ufw --force enable && ufw reload")
    assert scan(cluster, WORKER) == PUBLISHED
    cluster.must("apply", WORKER)
    assert "8082" in cluster.on(WORKER, "iptables -S ufw-user-input")
    cluster.on(WORKER, "systemctl enable nftables")
    for action in ("start", "reload", "stop"):
        cluster.on(WORKER, f"systemctl {action} nftables")
        assert admitted(cluster, WORKER)

    reboot(cluster.lab, WORKER)
    cluster.wait("the container", lambda: port_scan.connects(cluster.lab.node_address(WORKER), 8081))
    assert scan(cluster, WORKER) == PUBLISHED
    started = "systemctl show --property={}TimestampMonotonic --value {}"
    loaded = int(cluster.on(WORKER, started.format("ActiveEnter", "rpiomega-firewall")))
    assert 0 < loaded < int(cluster.on(WORKER, started.format("InactiveExit", "NetworkManager")))


def test_a_new_node_reaches_the_nodes_that_the_command_does_not_name(cluster):
    lab = cluster.lab
    cluster.edit_site(nodes={NEW: {"host": lab.leased_address(NEW), "address": lab.node_address(NEW)}})
    cluster.must("up", NEW, timeout=3000)
    assert findings(cluster) == set()
    assert lab.node_address(NEW) in cluster.on(WORKER, "cat /etc/rpiomega/firewall.nft")


def test_a_removed_node_leaves_gracefully_and_is_no_longer_admitted(cluster):
    delete(cluster, "nodes", NEW)
    cluster.must("remove", NEW, "--yes")
    assert "rpiomega" not in cluster.on(NEW, "nft list tables; ls /etc/systemd/system/*firewall*", check=False)
    for node in (MASTER, WORKER):
        assert admitted(cluster, node) == {cluster.lab.node_address(MASTER), cluster.lab.node_address(WORKER)}


def test_an_established_connection_is_cut_when_its_address_is_no_longer_admitted(cluster):
    cluster.edit_site(firewall={"trusted": [cluster.lab.address(1)]})
    cluster.must("apply", MASTER)
    with socket.create_connection((cluster.lab.node_address(MASTER), 4506), 10) as connection:
        assert connection.recv(64).startswith(b"\xff")  # the start of ZeroMQ's greeting (RFC 23)
        # Not with an apply, which may take longer than ZeroMQ waits for the handshake.
        cluster.on(MASTER, "nft --file - <<END\n$(grep -v 'ip saddr [0-9]' /etc/rpiomega/firewall.nft)\nEND")
        connection.sendall(b"\xff" + bytes(8) + b"\x7f\x03")  # the master would answer with the rest of its greeting
        with pytest.raises(TimeoutError):
            connection.recv(64)
    delete(cluster, "firewall", "trusted")


def test_disabling_the_firewall_removes_the_table_and_keeps_dockers_rules(cluster):
    cluster.edit_site(firewall={"enabled": False})
    cluster.must("apply")
    assert {"7946/tcp", "4789/udp", *PUBLISHED} <= scan(cluster, WORKER)
    assert findings(cluster) == set()
