"""Scans a node's ports from this machine, which is on the lab's network and is not a node, or from inside the cluster.

Only a port with a socket or a DNAT rule can be open, so the scan takes its candidates from the node. A sweep of all
ports would fill the connection tracking table that the lab shares with this machine.
"""

import json
import re
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rpiomega_lab import remote

TIMEOUT = 2  # seconds until a TCP port counts as filtered
# A VXLAN header for the ingress network (VNI 4096; RFC 7348), and a broadcast frame.
VXLAN = bytes.fromhex("0800000000100000 ffffffffffff 020000000001 88b5") + b"port scan"
LAST_PORT = 9
# Most UDP services never reply. A raw socket gets a copy of each datagram that has passed the firewall (raw(7)).
LISTENER = f"""
import socket, sys
ipv6 = sys.argv[1] == "6"
raw = socket.socket(socket.AF_INET6 if ipv6 else socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP)
raw.settimeout(60)
print("listening", flush=True)
while True:
    packet = raw.recv(256)
    if packet.endswith({VXLAN!r}):
        port = int.from_bytes(packet[2:4] if ipv6 else packet[22:24], "big")
        if port == {LAST_PORT}:
            break
        print(port)
"""
# These UDP sockets are the operating system's: mDNS, and the DHCP and NTP clients.
SYSTEM_PROGRAMS = ("avahi-daemon", "NetworkManager", "systemd-timesyn")


def addresses(cluster, node):
    """Return a node's IPv4 address, and its link-local IPv6 address if this machine has IPv6 on the lab's network."""
    address = cluster.lab.node_address(node)
    device = _ip("route", "get", address)[0]["dev"]
    link_local = re.findall(r"fe80:[0-9a-f:]+", cluster.on(node, "ip -6 address show dev eth0"))
    if not (link_local and _ip("-6", "address", "show", "dev", device)):
        return [address]
    return [address, f"{link_local[0]}%{device}"]


def open_ports(cluster, node, address):
    """Return the ports that this machine reaches at an address of a node, such as ``22/tcp``."""
    ports = _candidates(cluster, node)
    with ThreadPoolExecutor(len(ports["tcp"])) as pool:
        results = {port: pool.submit(connects, address, port) for port in ports["tcp"]}
        udp = _delivered(cluster, node, address, ports["udp"])
    return {f"{port}/tcp" for port, result in results.items() if result.result()} | {f"{port}/udp" for port in udp}


def open_ports_from(cluster, source, attacker, node, address):
    """Return the TCP ports at an address of `node` that a container on the node `source` reaches; see `intrude`."""
    targets = [f"{address}:{port}" for port in _candidates(cluster, node)["tcp"]]
    return {
        f"{target.partition(':')[2]}/tcp" for target in intrude(cluster, source, attacker, "scan", *targets).split()
    }


def servers_reached(cluster, source, attacker, node, *victims):
    """Return each ADDRESS:PORT of containers on `node` at which a container on `source` reaches Python's web server.

    The first victim runs the server on port 8000, and a supervisor forwards its port 10000 to such a server.
    """
    targets = {f"{ip}:{port}" for name in victims for ip in interfaces(cluster, node, name) for port in (8000, 10000)}
    assert intrude(cluster, node, victims[0], "fetch", *targets), "not even the victim reaches its server"
    own = interfaces(cluster, source, attacker)  # bridge networks have the same addresses on every node
    foreign = [target for target in targets if target.partition(":")[0] not in own]
    return set(intrude(cluster, source, attacker, "fetch", *foreign).split())


def container(cluster, node, name):
    """Return the ID of the newest running container whose name begins like this, or ""."""
    return cluster.on(node, _find_container(name))


def _find_container(name):
    return f"docker ps -ql --filter status=running --filter name=^{name}"


def inside(cluster, node, name):
    """Return the prefix of a command for a node's programs in the network of one of its containers."""
    return f"nsenter --net=$(docker inspect -f '{{{{.NetworkSettings.SandboxKey}}}}' {container(cluster, node, name)})"


def interfaces(cluster, node, name):
    """Return {IPv4 address: MAC address} of a container."""
    links = json.loads(cluster.on(node, f"{inside(cluster, node, name)} ip -j address show up"))[1:]
    return {item["local"]: link["address"] for link in links for item in link["addr_info"] if item["family"] == "inet"}


def intrude(cluster, node, name, *arguments):
    """Return the output of intruder.py in the `container` of this name; for "", on the node itself."""
    prefix = f"docker exec -i $({_find_container(name)})" if name else ""
    return cluster.on(node, intruder_script(prefix, *arguments))


def intruder_script(prefix, *arguments):
    """Return a shell script that runs intruder.py behind a prefix such as `nsenter`."""
    program = Path(__file__).with_name("intruder.py").read_text()
    return f"{prefix} python3 - {remote.quote(*arguments)} <<'END'\n{program}END"


def _candidates(cluster, node):
    sockets = [line.split() for line in cluster.on(node, "ss -Hltunp").splitlines()]
    ports = {"tcp": {80, 443}, "udp": set()}  # the ingress has neither for these
    for protocol, _, _, _, local, _, *program in sockets:
        # A socket that is bound to the loopback or to the group of mDNS receives nothing at a node's address.
        if not local.startswith(("127.", "224.0.0.251:")) and not any(name in str(program) for name in SYSTEM_PROGRAMS):
            ports[protocol].add(int(local.rpartition(":")[2]))
    for protocol, port in re.findall(r"-m (tcp|udp) --dport (\d+) -j DNAT", cluster.on(node, "iptables -t nat -S")):
        if port != "53":  # the lab's own Docker redirects DNS on the loopback interface
            ports[protocol].add(int(port))
    return ports


def connects(address, port):
    """Return whether a TCP port accepts a connection from this machine."""
    try:
        socket.create_connection((address, port), TIMEOUT).close()
    except OSError:
        return False
    return True


def _delivered(cluster, node, address, ports):
    """Send a VXLAN packet to each UDP port; return the ports at which it passed the firewall."""
    ipv6 = ":" in address
    command = remote.quote("sudo", "python3", "-c", LISTENER, "6" if ipv6 else "4")
    with subprocess.Popen(remote.argv(cluster.lab, node, command), stdout=subprocess.PIPE, text=True) as listener:
        assert listener.stdout.readline() == "listening\n"
        with socket.socket(socket.AF_INET6 if ipv6 else socket.AF_INET, socket.SOCK_DGRAM) as sender:
            for port in [*ports, LAST_PORT]:
                sender.sendto(VXLAN, socket.getaddrinfo(address, port)[0][4])
        delivered = {int(line) for line in listener.stdout}
    assert listener.returncode == 0, f"the datagram to the unfiltered port {LAST_PORT} did not arrive"
    return delivered


def _ip(*arguments):
    return json.loads(subprocess.run(["ip", "-json", *arguments], capture_output=True, check=True, timeout=30).stdout)
