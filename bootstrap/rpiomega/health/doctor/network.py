"""Findings about a board's address, package sources, and the kernel's network features."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator
from typing import Any

from rpiomega.health.finding import Finding
from rpiomega.site import Node, Site

# The first 256 overlay networks of Docker's default pool, 10.0.0.0/8 (docs.docker.com/engine/swarm/networking).
SWARM_POOL = "10.0.0.0/16"


def address(node: Node, facts: dict[str, Any], site: Site) -> Iterator[Finding]:
    """Check that the board has the site file's address, and that the address is outside the swarm's address pool."""
    name, assigned = node.name, {item["address"]: item for item in facts["identity"]["addresses"]}
    if node.address not in assigned:
        message = f"has {', '.join(assigned) or 'no address'}, but the site file says {node.address}"
        hint = f"rpiomega bootstrap {name}, or correct the address in the site file"
        yield Finding(name, "address", "warning", message, hint)
    elif assigned[node.address]["dynamic"] and site.network.manage:
        hint = f"rpiomega bootstrap {name}, or reserve the address in the router"
        yield Finding(name, "address", "warning", f"{node.address} comes from DHCP and may change", hint)
    pools = site.swarm.default_addr_pool or [SWARM_POOL]
    ip = ipaddress.ip_address(node.address)
    overlapping = [pool for pool in pools if ip in ipaddress.ip_network(pool, strict=False)]  # Docker allows host bits
    if site.swarm.enabled and overlapping:
        message = f"{node.address} is in the swarm's address pool {overlapping[0]}; overlay networks may hide the node"
        hint = "use another subnet, or set swarm.default_addr_pool in the site file before the swarm is initialised"
        yield Finding(name, "subnet", "warning", message, hint)


def sources(node: str, facts: dict[str, Any]) -> Iterator[Finding]:
    """Check that DNS works and that the package sources are reachable."""
    probes, proxy = facts["sources"], facts["sources"]["proxy"]
    unresolved = {
        host: result.removeprefix("error: ") for host, result in probes["dns"].items() if result.startswith("error: ")
    }
    if unresolved:
        host, error = next(iter(unresolved.items()))
        more = f" and {len(unresolved) - 1} more" if len(unresolved) > 1 else ""
        message = f"cannot resolve {host}{more}: {error} (name servers: {', '.join(probes['nameservers']) or 'none'})"
        hint = f"set network.dns in the site file to a working server; test it on the board: `getent hosts {host}`"
        yield Finding(node, "dns", "error", message, hint)
    via = f" through {proxy}" if proxy else ""
    for url, error in probes["apt"].items():
        caused_by_dns = any(proxy or f"//{host}" in url for host in unresolved)
        if error and not caused_by_dns:
            message = f"cannot download {url}{via}: {error}"
            yield Finding(node, "package-source", "error", message, _source_hint(error, proxy))


def _source_hint(error: str, proxy: str) -> str:
    if error.startswith("certificate"):
        return "check the clock; behind a TLS-inspecting proxy, set sources.ca_bundle in the site file"
    if error.startswith("HTTP 4"):
        return "the source has no such release: correct or remove it in /etc/apt/sources.list.d"
    return f"check that {proxy} is running (sources.apt_proxy)" if proxy else "check the route and the firewall"


def kernel(node: str, facts: dict[str, Any], swarm: bool) -> Iterator[Finding]:
    """Check VXLAN, iptables and IPVS, if the site has a swarm."""
    if not swarm:
        return
    features = facts["kernel"]
    if features["vxlan"]["works"] is False:
        message = f"cannot create VXLAN devices, which overlay networks need: {features['vxlan']['message']}"
        hint = (
            "sudo modprobe vxlan; if that fails: sudo apt-get install linux-modules-extra-raspi (Ubuntu), "
            "or use a kernel with CONFIG_VXLAN"
        )
        yield Finding(node, "vxlan", "error", message, hint, fix="modules")
    yield from _iptables(node, features)
    impact = "virtual IPs and the ingress mesh need it"
    hint = "use a kernel with CONFIG_IP_VS, or `endpoint_mode: dnsrr` and host-mode ports"
    if features["ipvs"] is False:
        yield Finding(node, "ipvs", "warning", f"the kernel has no IPVS; {impact}", hint)
    elif features["ipvs"] is None and facts["boot"]["container"]:
        yield Finding(node, "ipvs", "note", f"IPVS is not visible from this container; {impact}", hint)


def _iptables(node: str, features: dict[str, Any]) -> Iterator[Finding]:
    iptables = features["iptables"]
    if not iptables["version"]:
        yield Finding(node, "iptables", "note", "iptables is not installed", "nothing to do: it comes with Docker")
    elif iptables["nat"] is False:
        message = f"the nat table, which Docker needs, does not work with {iptables['version']}: {iptables['message']}"
        hint = (
            "sudo update-alternatives --set iptables /usr/sbin/iptables-nft (or -legacy); "
            "after a kernel update, reboot first"
        )
        yield Finding(node, "iptables", "error", message, hint)
    if iptables["backend"] == "nf_tables" and features["legacy_rules"]:
        message = f"{features['legacy_rules']} legacy rules are active, which {iptables['version']} does not show"
        hint = "list them with `sudo iptables-legacy-save`; then flush them, or use one backend for all rules"
        yield Finding(node, "iptables", "warning", message, hint)
