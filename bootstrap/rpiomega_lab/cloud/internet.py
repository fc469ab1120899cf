"""The lab's Internet: a second Docker network, the NAT router between it and the LAN, and the faults of that link.

The host never routes between the two networks, so Docker's isolation rules do not apply: the router is on both bridges,
and each home node has a route to it. If br_netfilter is loaded, Docker 28 also drops packets for a container's address
on other bridges. All addresses in use are therefore outside the range from which Docker allocates.

Addresses: 1: this machine; 2 to 6: the services with the same numbers on the LAN; 8, 9: the router; 10: the VPS;
16 to 63: AWS; 64 to 127: Google Cloud; from 128: Docker's range.
"""

from __future__ import annotations

import docker
from docker.models.containers import Container

from rpiomega_lab import engine, image, network
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

# The range for benchmarks (RFC 2544).
CANDIDATES = [f"198.{second}.{third}.0/24" for second in (18, 19) for third in range(1, 100)]
ROUTER_HOST = 8  # on the LAN
PUBLIC_HOSTS = (8, 9)  # the router alternates between them
SLOW_DELAY, SLOW_LOSS = 0.075, 0.02  # seconds and probability, in each direction
_QUEUE = 7  # of netfilter, for delay.py
# State of the link -> its rule in the router's chain `link`.
LINK_STATES = {"up": "-j RETURN", "down": "-j DROP", "slow": f"-p udp -j NFQUEUE --queue-num {_QUEUE}"}
# A container's /dev is empty at each boot, and wireguard-go needs this device.
CREATE_TUN = "mkdir -p /dev/net && { [ -e /dev/net/tun ] || mknod -m 666 /dev/net/tun c 10 200; }"
_ROUTE_UNIT = """\
[Unit]
Description=Route to the lab's Internet
DefaultDependencies=no
Before=sysinit.target network-pre.target
[Service]
ExecStartPre=/bin/sh -c '{create_tun}'
ExecStart=/bin/sh /usr/local/lib/lab-route {subnet} {router}
"""


def ensure(client: docker.DockerClient, lab: Lab, pi_image: str) -> None:
    """Create the Internet and start its router, unless they exist. Record the subnet in `lab`.

    :param pi_image: the router only uses its iptables, iproute2 and Python
    """
    lab.internet = network.create(client, lab, lab.internet_network, CANDIDATES, upper_half=True)
    lab.save()
    # delay.py is idle until a rule sends packets to its queue.
    command = ["python3", "/delay.py", str(_QUEUE), str(SLOW_DELAY), "0", str(SLOW_LOSS), "inf"]
    files = {name: (image.FILES / name).read_bytes() for name in ("delay.py", "nat-router")}
    sysctls = {"net.ipv4.ip_forward": "1", "net.ipv4.conf.all.promote_secondaries": "1"}
    name = f"{lab.network}-nat"
    address = lab.address(ROUTER_HOST)
    network.start_service(client, lab, name, pi_image, command, address, files, cap_add=["NET_ADMIN"], sysctls=sysctls)
    container = router(client, lab)
    if lab.internet_network not in container.attrs["NetworkSettings"]["Networks"]:
        with engine.translate_errors(f"cannot connect {name} to {lab.internet_network}"):
            client.networks.get(lab.internet_network).connect(container)
    prefixes = [subnet.rpartition(".")[0] for subnet in (lab.subnet, lab.internet)]
    engine.run(container, ["/nat-router", *prefixes, lab.public_address(PUBLIC_HOSTS[0])])


def connect_node(lab: Lab, container: Container) -> None:
    """Give a booted home node its route to the Internet and a TUN device, now and at each boot."""
    unit = _ROUTE_UNIT.format(create_tun=CREATE_TUN, subnet=lab.internet, router=lab.address(ROUTER_HOST))
    files = {
        "usr/local/lib/lab-route": (image.FILES / "home-route").read_bytes(),
        "etc/systemd/system/lab-route.service": unit.encode(),
        "etc/systemd/system/sysinit.target.d/lab.conf": b"[Unit]\nWants=lab-route.service\n",
    }
    with engine.translate_errors(f"cannot connect {container.name} to the lab's Internet"):
        container.put_archive("/", image.archive(files, mode=0o644))
    engine.run(container, "systemctl start lab-route.service")


def router(client: docker.DockerClient, lab: Lab) -> Container:
    """Return the router's container; raise LabError if the lab has no Internet."""
    if not lab.internet:
        raise LabError(f"lab {lab.name} has no Internet", f"run `rpiomega lab up --name {lab.name} --cloud`")
    with engine.translate_errors(f"cannot find the router of lab {lab.name}"):
        return client.containers.get(f"{lab.network}-nat")


def set_link(client: docker.DockerClient, lab: Lab, state: str) -> None:
    """Set the state of the link between the home nodes and the Internet.

    The workstation's connections and the instances' downloads are not affected.

    :param state: ``up``; ``down``: drop all packets; ``slow``: a round trip of 150 ms and 2 % loss each way, for UDP
    """
    rules = f"*mangle\n:link -\n-A link {LINK_STATES[state]}\nCOMMIT"
    engine.run(router(client, lab), f"echo '{rules}' | iptables-restore --noflush")


def home_address(client: docker.DockerClient, lab: Lab) -> str:
    """Return the router's current public address."""
    return _public_interface(router(client, lab), lab)[1]


def renumber(client: docker.DockerClient, lab: Lab) -> str:
    """Give the router its other public address, and return it. The kernel drops the NAT state of the old address."""
    container = router(client, lab)
    interface, old = _public_interface(container, lab)
    new = next(address for address in map(lab.public_address, PUBLIC_HOSTS) if address != old)
    engine.run(container, f"ip address add {new}/24 dev {interface} && ip address del {old}/24 dev {interface}")
    return new


def inbound_attempts(client: docker.DockerClient, lab: Lab) -> int:
    """Return the number of packets from the Internet that have tried to open a connection to home. All were dropped.

    A remote node's WireGuard packets count too, while the router has no NAT state for them.
    """
    return int(engine.run(router(client, lab), "iptables -L inbound 1 -nvx 2>/dev/null").split()[0])


def _public_interface(container: Container, lab: Lab) -> tuple[str, str]:
    """Return the name and the address of the router's interface on the Internet."""
    fields = engine.run(container, f"ip -o -4 address show to {lab.internet} | grep /24").split()
    return fields[1], fields[3].partition("/")[0]
