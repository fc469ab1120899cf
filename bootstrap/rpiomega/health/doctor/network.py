"""Findings about a board's address, name resolution, firewall, and the kernel's network features."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator

from omega.board.network import wireguard
from omega.health.facts.model import FirewallFacts, NodeFacts
from rpiomega.output.finding import Finding, apply_hint
from rpiomega.site import Site, SiteNode, checks


def address(node: SiteNode, facts: NodeFacts, site: Site) -> Iterator[Finding]:
    """Check that the board has the site file's address, and that the address is static."""
    own = [item for item in facts.addresses if (item["device"] == wireguard.INTERFACE) == node.is_remote]
    name = node.name
    assigned = {item["address"]: item for item in own}
    if node.address not in assigned:
        message = f"has {', '.join(assigned) or 'no address'}, but the site file says {node.address}"
        hint = f"rpiomega bootstrap {name}, or correct the address in the site file"
        yield Finding(name, "address", "warning", message, hint)
    elif assigned[node.address]["dynamic"] and site.network.manage:
        hint = f"rpiomega bootstrap {name}, or reserve the address in the router"
        yield Finding(name, "address", "warning", f"{node.address} comes from DHCP and may change", hint)


def swarm_pool(node: SiteNode, site: Site) -> Iterator[Finding]:
    """Check that a node's address is outside the swarm's address pool."""
    overlapping = [pool for pool in checks.address_pools(site) if ipaddress.ip_address(node.address) in pool]
    if overlapping:
        message = f"{node.address} is in the swarm's address pool {overlapping[0]}; overlay networks may hide the node"
        hint = "use another subnet, or set swarm.default_addr_pool in the site file before the swarm is initialised"
        yield Finding(node.name, "subnet", "warning", message, hint)


def dns(node: str, facts: NodeFacts) -> Iterator[Finding]:
    """Check that name resolution works."""
    if facts.dns_error:
        hint = f"unless the Internet is down, set network.dns to a working server, then rpiomega bootstrap {node}"
        yield Finding(node, "dns", "error", facts.dns_error, hint)


def firewall(node: str, facts: FirewallFacts, site: Site) -> Iterator[Finding]:
    """Check that Docker's rules and rpiomega's table are loaded, and that the table admits every node."""
    if facts.docker_rules_missing:
        message = "Docker's firewall rules are gone, so published ports and the containers' outbound connections fail"
        hint = (
            f"on {node}: sudo systemctl restart docker (restarts its containers); "
            "the likely cause is `flush ruleset` in /etc/nftables.conf or in a script"
        )
        yield Finding(node, "docker-rules", "error", message, hint)
    if site.firewall.enabled and facts.configured and not facts.loaded:
        message = "the nftables table rpiomega is not loaded, so the cluster's ports are open to the network"
        yield Finding(node, "firewall", "error", message, apply_hint(node))
    blocked = [other.name for other in site.nodes.values() if facts.loaded and other.address not in facts.nodes]
    if blocked:
        yield Finding(
            node, "firewall", "warning", f"the firewall does not admit {', '.join(blocked)} yet", "rpiomega up"
        )


def kernel(node: str, facts: NodeFacts) -> Iterator[Finding]:
    """Check that the kernel has VXLAN and IPVS, which the swarm needs."""
    if facts.vxlan_error:
        message = f"cannot create VXLAN devices, which overlay networks need: {facts.vxlan_error}"
        hint = (
            "reboot if the kernel was updated; on Ubuntu: sudo apt-get install linux-modules-extra-raspi; "
            "otherwise use a kernel with CONFIG_VXLAN"
        )
        yield Finding(node, "vxlan", "error", message, hint)
    if not facts.has_ipvs:
        message = "IPVS is not available; virtual IPs and the ingress mesh need it"
        hint = "use a kernel with CONFIG_IP_VS, or `endpoint_mode: dnsrr` and host-mode ports"
        yield Finding(node, "ipvs", "note" if facts.container else "warning", message, hint)


def overlay_mtu(node: SiteNode, facts: NodeFacts) -> Iterator[Finding]:
    """Check that the overlay networks fit the tunnel. A worker's report is ignored, because hints contain commands."""
    if "manager" in node.roles:
        for network in facts.oversized_networks:
            yield Finding(node.name, "overlay-mtu", "warning", network.message, network.hint)
