"""dnsmasq and a WireGuard server keep their addresses when their node loses its power, at the product's intervals.

These are the set-ups of docs/how-to/popular-apps.md and names.md, with Debian's programs in place of the images. A
laptop is at home, and a phone on the lab's Internet. RPIOMEGA_PULLS is the number of power cuts, by default one in each
direction; `pytest -s` shows their times.
"""

import contextlib
import functools
import json
import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import commands
import internet_client
import pytest
from lab_cluster import Cluster, poll

from omega.system import arp, layout
from rpiomega_lab import engine, household, image, ingress, network, pi, registry
from rpiomega_lab.cloud import internet

pytestmark = pytest.mark.long
PULLS = int(os.environ.get("RPIOMEGA_PULLS", "2"))
MAX_OUTAGE = 90  # seconds
MANAGERS = ("rpiomega-master", "rpiomega-2", "rpiomega-3")
DNS, VPN = "dnsmasq", "vpn"
HOSTS = {DNS: 53, VPN: 54}  # in the lab's network
WATCHER_HOST = 55
VPN_PORT = 51820
WIREGUARD = "/usr/bin/wireguard-go /usr/bin/wg"
CREATE_INTERFACE = "ip link add wg0 type wireguard || wireguard-go wg0"
# It has wg-easy's ports and subnets, masquerades as wg-easy does, and generates its key at its first start.
VPN_COMPOSE = f"""\
name: {VPN}
services:
  server:
    image: lab/wireguard
    init: true
    command:
      - sh
      - -ec
      - |
        [ -s /data/key ] || wg genkey > /data/key
        {CREATE_INTERFACE}
        wg set wg0 listen-port {VPN_PORT} private-key /data/key peer $PHONE_KEY allowed-ips 10.8.0.2
        ip address add 10.8.0.1/24 dev wg0
        ip link set wg0 up
        nft 'add table vpn; add chain vpn out {{ type nat hook postrouting priority srcnat; }}'
        nft add rule vpn out ip saddr 10.8.0.0/24 oifname eth0 masquerade
        echo private page > /tmp/index.html
        exec httpd -f -p 51821 -h /tmp
    ports: ["{VPN_PORT}:{VPN_PORT}/udp", "51821:51821/tcp"]
    cap_add: [NET_ADMIN]
    devices: [/dev/net/tun]
    sysctls: [net.ipv4.ip_forward=1]
    volumes: [data:/data]
    restart: unless-stopped
networks:
  default: {{ipam: {{config: [subnet: 10.42.42.0/24]}}}}
volumes: {{data: {{}}}}
"""
# The lab's own DHCP server answers only its nodes. The laptop prints the lease, and keeps its address.
REQUEST_LEASE = """printf '#!/bin/sh\\necho $ip $serverid $dns\\n' > /show; chmod +x /show
busybox udhcpc -n -q -s /show -i eth0 -x hostname:laptop 2>/dev/null"""
LOAD_PAGE = f"""
import socket, ssl, sys
plain = socket.create_connection((sys.argv[1], 443), 2)
channel = ssl.create_default_context(cafile="/ca.crt").wrap_socket(plain, server_hostname="{VPN}.local")
channel.sendall(b"GET / HTTP/1.0\\r\\nHost: {VPN}.local\\r\\n\\r\\n")
print(channel.makefile().read())
"""


class Home(Cluster):
    """Three managers with pools, and an ingress."""

    @property
    def ingress_address(self):
        return self.lab.address(ingress.HOST)

    def address_of(self, app):
        return self.lab.address(HOSTS[app])

    def deploy_replicated(self, app, files, *options):
        """Deploy a project, {file name: text}, on the node that has the ingress address."""
        folder = self.lab.folder / app
        folder.mkdir(exist_ok=True)
        for name, text in files.items():
            (folder / name).write_text(text)
        (node,) = [node for node in MANAGERS if self.on(node, f"ip address show to {self.ingress_address}")]
        self.must("deploy", str(folder / "compose.yaml"), "--replicate", "--node", node, "--allow=all", *options)

    def roles(self, app):
        """Return the primary and the standby."""
        (row,) = commands.parsed(self.rpiomega("ps", app, "--json"))
        return *row["nodes"], row["replica"]["standby"]

    def align_roles(self):
        """Give both apps the same primary and standby, so that each power cut hits both. Return these nodes."""
        primary, standby = self.roles(DNS)
        if self.roles(VPN) != (primary, standby):
            for node in (standby, primary):  # the node that an app leaves becomes its standby
                self.must("move", VPN, "--to", node, "--yes")
        return primary, standby

    def wait_for_protection(self, standby):
        """Wait until the standby would take over, with the laptop's lease, and the cluster can lose a manager."""

        def has_copies():
            apps = json.loads(self.on(standby, "cat /run/rpiomega/replication.json"))[1]["apps"]
            return all(app in apps and apps[app]["copy_age"] is not None and not apps[app]["problem"] for app in HOSTS)

        def is_redundant():
            findings = json.loads(self.rpiomega("status", "--json").stdout)["findings"]
            return not any(finding["check"].endswith("-quorum") for finding in findings)

        self.wait(f"copies on {standby}", has_copies, 180)
        find_lease = f"grep -qs laptop {layout.POOL}/{DNS}/*/volumes/leases/* && echo found"
        self.wait(f"the lease on {standby}", lambda: self.on(standby, find_lease))
        self.wait("all managers to vote", is_redundant)


@pytest.fixture(scope="module")
def cluster(restore_lab, docker):
    cluster = Home(restore_lab("managers"))
    allow = {"default": [cluster.lab.subnet], f"{VPN_PORT}/udp": ["0.0.0.0/0"]}
    cluster.edit_site(replication={"size": "1G", "interval": 10}, firewall={"allow": allow})
    cluster.must("apply")
    cluster.must("ca", "--out", str(cluster.lab.ca_file))
    nodes = [pi.find(docker, cluster.lab, node) for node in MANAGERS]
    internet.ensure(docker, cluster.lab, image.ensure_plain_pi(docker, cluster.lab.release, print))
    for node in nodes:
        internet.connect_node(cluster.lab, node)
    return cluster


@pytest.fixture(scope="module")
def laptop(cluster, docker):
    """A container at home, with busybox."""
    return docker.containers.get(f"{cluster.lab.network}-registry")


@pytest.fixture(scope="module")
def leased_address(cluster, docker, laptop):
    """Deploy examples/dnsmasq; return the address that it leases to the laptop."""
    lab = cluster.lab
    registry.add_packages(docker, lab, "dockurr/dnsmasq:latest", "dnsmasq-base", "/usr/sbin/dnsmasq")
    files = {}
    for file in (household.EXAMPLE.parent / DNS).iterdir():
        text = file.read_text().replace("192.168.1.", lab.address(1)[:-1])
        files[file.name] = text.replace("9.9.9.9", lab.address(2))
    cluster.deploy_replicated(DNS, files, "--ingress=none")
    return request_lease(cluster, laptop)


@pytest.fixture(scope="module")
def phone(cluster, docker):
    """Deploy the VPN; yield a container on the Internet, whose only way home is the tunnel."""
    lab = cluster.lab
    packages = "wireguard-go wireguard-tools nftables"
    registry.add_packages(docker, lab, "lab/wireguard:latest", packages, f"{WIREGUARD} /usr/sbin/nft")
    with internet_client.forwarded(lab, "udp", VPN_PORT, cluster.address_of(VPN)) as phone:
        for program in [*WIREGUARD.split(), "/bin/busybox"]:
            chunks, _ = docker.containers.get(f"{lab.network}-registry").get_archive(program)
            phone.put_archive("/usr/bin", chunks)
        phone.put_archive("/", image.archive({"ca.crt": lab.ca_file.read_bytes()}))
        phone_key = engine.run(phone, "wg genkey | tee /key | wg pubkey")
        files = {"compose.yaml": VPN_COMPOSE, ".env": f"PHONE_KEY={phone_key}\n"}
        cluster.deploy_replicated(VPN, files, "--address", cluster.address_of(VPN))

        server_key = cluster.must("exec", VPN, "server", "--", "wg", "show", "wg0", "public-key").strip()
        endpoint = f"{internet.home_address(docker, lab)}:{VPN_PORT}"
        connect = f"""set -e
            {internet.CREATE_TUN}
            {CREATE_INTERFACE}
            wg set wg0 private-key /key peer {server_key} endpoint {endpoint} allowed-ips {lab.subnet}
            ip address add 10.8.0.2/32 dev wg0
            ip link set wg0 up
            ip route add {lab.subnet} dev wg0"""
        engine.run(phone, connect)
        yield phone


@contextlib.contextmanager
def watching_arp(cluster, docker):
    """Yield a function that returns the nodes that have answered ARP for an app's address so far, in their order.

    The watcher is a device of its own: on a client, the replies would hide a missing gratuitous ARP.
    """
    lab = cluster.lab
    name = f"{lab.network}-arp"
    own_address = lab.address(WATCHER_HOST)
    files = {path.name: path.read_bytes() for path in (Path(arp.__file__), Path(__file__).with_name("arp_watch.py"))}
    command = ["python3", "/arp_watch.py", own_address, *map(cluster.address_of, HOSTS)]
    network.start_service(docker, lab, name, internet.router(docker, lab).image.id, command, own_address, files)
    watcher = docker.containers.get(name)
    nodes = {network.mac(lab.leased_address(node)): node for node in cluster.names}

    def holders(app):
        answers = [line.split() for line in watcher.logs().decode().splitlines()]
        return [nodes[mac] for address, mac in answers if address == cluster.address_of(app)]

    try:
        cluster.wait("the first ARP replies", lambda: all(map(holders, HOSTS)), 30)
        yield holders
    finally:
        watcher.remove(force=True)


def request_lease(cluster, laptop):
    """Return the address of a lease, which must name the app's address as its DHCP server and name server."""
    address, *servers = engine.run(laptop, REQUEST_LEASE).split()
    assert servers == [cluster.address_of(DNS)] * 2
    return address


def resolves_laptop(cluster, device, expected):
    """Return whether dnsmasq tells a device the laptop's address, which it knows only from its file of leases."""
    query = f"timeout 1 busybox nslookup -type=a laptop. {cluster.address_of(DNS)}"
    return expected in engine.run(device, query, check=False).split()


def loads_page(phone, address):
    """Return whether the phone gets a private route's page by HTTPS at an address."""
    return "private page" in engine.run(phone, ["python3", "-c", LOAD_PAGE, address], check=False)


def seconds_until(probes, since):
    """Poll all probes at once; return {name: seconds from the time `since` to its first success}."""

    def measure(name):
        poll(name, 2 * MAX_OUTAGE, probes[name])
        return time.monotonic() - since

    with ThreadPoolExecutor(len(probes)) as pool:
        return dict(zip(probes, pool.map(measure, probes)))


def assert_servers_see_the_clients(cluster, node):
    assert f"laptop from {cluster.lab.address(registry.HOST)}" in cluster.on(node, f"docker logs {DNS}-server-1 2>&1")
    assert f"\t{internet_client.ADDRESS}:" in cluster.on(node, f"docker exec {VPN}-server-1 wg show wg0 endpoints")


def test_the_phone_reaches_a_private_app_but_not_the_swarm(cluster, leased_address, phone):
    cluster.wait("DNS through the tunnel", lambda: resolves_laptop(cluster, phone, leased_address), 30)
    for address in [cluster.ingress_address, cluster.address_of(VPN)]:
        cluster.wait(f"HTTPS at {address}", functools.partial(loads_page, phone, address), 30)
        scan = f"for port in 443 2377; do timeout 1 bash -c ': </dev/tcp/{address}/'$port && echo $port; done"
        assert engine.run(phone, scan, check=False) == "443"


def test_the_nodes_do_not_depend_on_the_households_name_server(cluster, leased_address):
    findings = commands.parsed(cluster.rpiomega("doctor", "--json"))["findings"]
    assert "dns" not in [finding["check"] for finding in findings]
    socket.create_connection((cluster.address_of(DNS), 53), timeout=10).close()


def test_both_clients_are_served_again_after_each_power_cut(cluster, docker, laptop, leased_address, phone):
    probes = {
        "DNS at home": lambda: resolves_laptop(cluster, laptop, leased_address),
        "DNS through the tunnel": lambda: resolves_laptop(cluster, phone, leased_address),
        "HTTPS through the tunnel": lambda: loads_page(phone, cluster.ingress_address),
    }
    primary, standby = cluster.align_roles()
    primaries = [primary]
    outages = []
    with watching_arp(cluster, docker) as holders:
        cluster.wait_for_protection(standby)
        for number in range(1, PULLS + 1):
            cluster.wait("both clients to be served", lambda: all(probe() for probe in probes.values()))
            cut = time.monotonic()
            with cluster.powered_off(primary):
                seconds = seconds_until(probes, cut)
                times = ", ".join(f"{name} {value:.0f} s" for name, value in seconds.items())
                print(f"Power cut {number} of {PULLS}, {primary}: {times}")
            outages += seconds.values()
            primary, standby = standby, primary
            primaries.append(primary)

            internet_client.add_routes(cluster.lab)
            assert_servers_see_the_clients(cluster, primary)
            assert request_lease(cluster, laptop) == leased_address
            cluster.wait_for_protection(standby)
            for app in HOSTS:
                assert holders(app) == primaries, f"only the primary may answer ARP for {app}"
    assert max(outages) <= MAX_OUTAGE
