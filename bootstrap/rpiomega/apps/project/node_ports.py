"""The ports on which a site's nodes listen, from the formula's defaults. docs/reference/states.md describes them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from rpiomega.site import Site, SiteNode, formula_defaults

CONSUL_DNS_PORT = 8600  # Consul's own default
_PORT_KEY = re.compile(r"(\w+_)?ports?")
_LOOPBACK_ADDRESS = re.compile(r"127\.0\.0\.1:(\d+)")


def in_use(site: Site) -> set[int]:
    """Return the TCP and UDP ports of SSH and of the cluster's own programs."""
    # The owner's services often use these components' ports, such as 5000 and 9090.
    is_enabled = {"cache": site.cache.packages, "image_cache": site.cache.images, "monitoring": site.monitoring_node}
    ports = {site.users.port, CONSUL_DNS_PORT}
    for component, settings in formula_defaults.read().items():
        if is_enabled.get(component, True):
            ports.update(_ports_in(settings, is_port=False))
    return ports


def needed_on(site: Site, node: SiteNode) -> dict[str, str]:
    """Return {a TCP port such as "5000/tcp": its purpose} for the cluster's programs on one node."""
    is_master = node.name == site.master.name
    has_ingress = "manager" in node.roles and site.ingress.address
    is_needed = {
        "cache": is_master and site.cache.packages,
        "image_cache": is_master and site.cache.images,
        "registry": is_master,
        "ingress": has_ingress,
        "rest_server": node.name == site.backup_node,
        "monitoring": node.name == site.monitoring_node,
    }
    needed = {f"{CONSUL_DNS_PORT}/tcp": "consul"}
    for component, settings in formula_defaults.read().items():
        if is_needed.get(component, True):
            label = "Salt, Swarm or Consul" if component == "firewall" else component
            needed |= {f"{port}/tcp": label for port in _ports_in(settings, is_port=False)}
    return needed


def _ports_in(value: Any, is_port: bool) -> Iterator[int]:
    """Yield the numbers below keys such as `port` and `cluster_ports`, and the ports of loopback addresses."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _ports_in(item, is_port or bool(_PORT_KEY.fullmatch(str(key))))
    elif isinstance(value, list):
        for item in value:
            yield from _ports_in(item, is_port)
    elif is_port and isinstance(value, int):
        yield value
    elif match := _LOOPBACK_ADDRESS.fullmatch(str(value)):
        yield int(match[1])
