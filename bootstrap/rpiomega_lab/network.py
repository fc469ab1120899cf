"""The lab's network: a Docker bridge on a free private subnet, with a container that serves DHCP and DNS.

A board gets its first address from the router at home; so does a virtual Pi. The router's leases are fixed:
each slot of the network has one MAC address for eth0, and one for wlan0.
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
import subprocess
from typing import Any

import docker
import docker.errors

from rpiomega_lab import engine
from rpiomega_lab.engine import LabError
from rpiomega_lab.image import archive
from rpiomega_lab.state import FIRST_HOST, FIRST_WLAN, Lab

SLOTS = 40
TIME_HOST = 7
CANDIDATES = [f"{net}.{third}.0/24" for net in ("192.168", "10.213") for third in range(140, 240)]
# Shorter prefixes are ignored: a full-tunnel VPN routes 0.0.0.0/1, but the routes of local networks take precedence.
MIN_PREFIX = 8


def mac(address: str) -> str:
    """Return the MAC address that belongs to an IPv4 address."""
    return "02:42:" + ":".join(f"{int(part):02x}" for part in address.split("."))


def ensure(client: docker.DockerClient, lab: Lab) -> None:
    """Create the lab's network unless it exists, and record its subnet in `lab`. That subnet is tried first."""
    preferred = [lab.subnet] if lab.subnet else []
    lab.subnet = create(client, lab, lab.network, [*preferred, *CANDIDATES])


def create(client: docker.DockerClient, lab: Lab, name: str, candidates: list[str], upper_half: bool = False) -> str:
    """Create a bridge network on the first free subnet of `candidates`, unless it exists. Return its subnet.

    :param upper_half: Docker allocates addresses only from the upper half of the subnet
    """
    with contextlib.suppress(docker.errors.NotFound):
        return client.networks.get(name).attrs["IPAM"]["Config"][0]["Subnet"]
    used = _used_subnets(client)
    cause = "this machine has routes to all of them; see `ip route`, and remove the lab or the VPN that adds them"
    for subnet in candidates:
        hosts = ipaddress.IPv4Network(subnet)
        if any(hosts.overlaps(other) for other in used):
            continue
        ranges = {"gateway": str(hosts[1]), "iprange": str(max(hosts.subnets()))} if upper_half else {}
        pool = docker.types.IPAMConfig(pool_configs=[docker.types.IPAMPool(subnet=subnet, **ranges)])
        try:
            client.networks.create(
                name, driver="bridge", ipam=pool, labels={engine.LABEL: lab.name}, check_duplicate=True
            )
        except docker.errors.APIError as err:
            cause = err.explanation or str(err)
            if "overlap" in cause.lower():
                continue
            break
        return subnet
    raise LabError(f"no subnet for network {name} between {candidates[0]} and {candidates[-1]}: {cause}")


def ensure_router(client: docker.DockerClient, lab: Lab, image: str) -> None:
    """Start the container that serves DHCP and DNS to the lab."""
    name = f"{lab.network}-router"
    command = [
        "dnsmasq", "--keep-in-foreground", "--log-facility=-", "--user=root", "--no-hosts", "--bind-dynamic",
        "--dhcp-authoritative", "--no-ping", "--leasefile-ro", f"--dhcp-range={lab.address(0)},static",
        f"--dhcp-option=option:router,{lab.address(1)}", f"--dhcp-option=option:dns-server,{lab.address(2)}",
        f"--address=/pool.ntp.org/{lab.address(TIME_HOST)}",  # Debian's default time servers
    ]  # fmt: skip
    for slot in range(1, SLOTS + 1):
        for address in (lab.address(FIRST_HOST + slot), lab.address(FIRST_WLAN + slot)):
            command.append(f"--dhcp-host={mac(address)},{address},12h")
    start_service(client, lab, name, image, command, lab.address(2), cap_add=["NET_ADMIN", "NET_RAW"])


def start_service(
    client: docker.DockerClient,
    lab: Lab,
    name: str,
    image: str,
    command: list[str],
    address: str,
    files: dict[str, bytes] | None = None,
    **options: Any,
) -> None:
    """Create or start a service container on the lab's network, at `address`.

    :param files: path -> content, copied into a new container
    """
    with engine.translate_errors(f"cannot start {name}"):
        try:
            container = client.containers.get(name)
            if container.status == "running":
                return
        except docker.errors.NotFound:
            config = client.api.create_networking_config(
                {lab.network: client.api.create_endpoint_config(ipv4_address=address)}
            )
            container = client.containers.create(
                image, command, name=name, network=lab.network, networking_config=config["EndpointsConfig"],
                labels={engine.LABEL: lab.name}, restart_policy={"Name": "unless-stopped"}, init=True, **options,
            )  # fmt: skip
            if files:
                container.put_archive("/", archive(files))
        container.start()


def remove(client: docker.DockerClient, lab_network: str) -> bool:
    """Remove the lab's network; return whether it existed."""
    try:
        with engine.translate_errors(f"cannot remove network {lab_network}"):
            client.networks.get(lab_network).remove()
        return True
    except LabError as err:
        if isinstance(err.__cause__, docker.errors.NotFound):
            return False
        raise


def _used_subnets(client: docker.DockerClient) -> list[ipaddress.IPv4Network]:
    """Return the IPv4 subnets of Docker's networks and of this machine's routing table."""
    subnets = []
    for network in client.networks.list():
        for config in network.attrs.get("IPAM", {}).get("Config") or []:
            subnets.append(config.get("Subnet", ""))
    try:
        routes = subprocess.run(["ip", "-json", "-4", "route"], capture_output=True, check=True, timeout=10).stdout
        subnets += [route["dst"] for route in json.loads(routes or "[]") if route.get("dst") != "default"]
    except (OSError, subprocess.SubprocessError, ValueError):
        pass  # no iproute2: Docker refuses an overlap itself
    networks = []
    for text in subnets:
        try:
            networks.append(ipaddress.ip_network(text, strict=False))
        except ValueError:
            continue
    ipv4 = [network for network in networks if isinstance(network, ipaddress.IPv4Network)]
    return [network for network in ipv4 if network.prefixlen >= MIN_PREFIX]
