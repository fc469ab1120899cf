"""The section `firewall` of the site file."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator

from pydantic import Field

from rpiomega.site.values import FirewallPort, Section, SourceNetwork

# firewall.cluster_ports in salt/rpiomega/defaults.yaml
CLUSTER_PORTS = {
    *(f"{port}/tcp" for port in (2377, 4505, 4506, 7946, 8300, 8301, 8302)),
    *(f"{port}/udp" for port in (4789, 7946, 8301, 8302)),
}
INGRESS_PORT = "443/tcp"


class Firewall(Section):
    """The nodes' firewall. The ports of Salt, Consul, the swarm and the caches accept only the site's nodes."""

    enabled: bool = Field(True, description="Filter with nftables; `false` removes rpiomega's table.")
    allow: dict[FirewallPort, list[SourceNetwork]] = Field(
        {},
        description="Restrict a port, such as `22/tcp`, to these networks and the nodes; `default`: all other ports.",
    )
    trusted: list[SourceNetwork] = Field([], description="Further addresses or networks with the access of a node.")

    def trusts(self, address: str) -> bool:
        """Return whether an IP address has the access of a node, although it may not be one."""
        return not self.enabled or _within(address, self.trusted)

    def allows(self, address: str, port: str) -> bool:
        """Return whether an IP address that is not a node's may connect to a port such as ``22/tcp``.

        This mirrors salt/firewall/files/ruleset.nft, except for the cluster's own ports, and for IPv6 clients
        outside the home network, which without an entry reach only SSH.
        """
        networks = self.allow.get(port, self.allow.get("default"))
        return networks is None or self.trusts(address) or _within(address, [*networks, "127.0.0.0/8", "::1"])

    def is_stricter_than_ingress(self, port: int, lan: ipaddress.IPv4Network) -> bool:
        """Return whether a TCP port refuses IPv4 clients that a route of the ingress would serve.

        :param lan: the home network. A `default` that admits it says nothing about a single port, so it does not count
        """
        key = f"{port}/tcp"
        if not self.enabled:
            return False
        clients = self._sources(INGRESS_PORT)
        if key not in self.allow:
            clients = [lan if lan.subnet_of(network) else network for network in clients if network.overlaps(lan)]
        admitted = self._sources(key)
        return not all(any(network.subnet_of(source) for source in admitted) for network in clients)

    def restricts(self, port: str, lan: ipaddress.IPv4Network) -> bool:
        """Return whether the owner keeps clients from a port such as ``22/tcp``. `lan`: as above."""
        clients = ipaddress.IPv4Network("0.0.0.0/0") if port in self.allow else lan
        return self.enabled and not any(map(clients.subnet_of, self._sources(port)))

    def _sources(self, port: str) -> list[ipaddress.IPv4Network]:
        """Return the IPv4 networks that may connect to a port such as ``22/tcp``, besides the nodes."""
        networks = [*self.allow.get(port, self.allow.get("default", ["0.0.0.0/0"])), *self.trusted]
        ipv4 = [ipaddress.IPv4Network(network, strict=False) for network in networks if ":" not in network]
        return list(ipaddress.collapse_addresses(ipv4))

    def warnings(self) -> Iterator[str]:
        """Yield ``key.path: message`` for each entry that defeats the firewall or has no effect."""
        if not self.enabled:
            return
        for network in self.trusted:
            if ipaddress.ip_network(network, strict=False).prefixlen == 0:
                yield f"firewall.trusted: {network} opens Salt, Consul and the swarm to everybody; list single machines"
        for port in sorted(CLUSTER_PORTS & self.allow.keys()):
            yield f"firewall.allow.{port}: this cluster port accepts only the nodes; use firewall.trusted to add others"


def _within(address: str, networks: list[str]) -> bool:
    return any(ipaddress.ip_address(address) in ipaddress.ip_network(network, strict=False) for network in networks)
