"""The section `firewall` of the site file."""

from __future__ import annotations

import ipaddress

from pydantic import Field

from rpiomega.site.values import FirewallPort, Section, SourceNetwork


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

        This mirrors salt/firewall/files/ruleset.nft, except for the cluster's own ports.
        """
        networks = self.allow.get(port, self.allow.get("default"))
        return networks is None or self.trusts(address) or _within(address, [*networks, "127.0.0.0/8", "::1"])


def _within(address: str, networks: list[str]) -> bool:
    return any(ipaddress.ip_address(address) in ipaddress.ip_network(network, strict=False) for network in networks)
