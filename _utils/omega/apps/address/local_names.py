"""
Whether the .local names of an app's routes resolve to its address. Pure functions.

They do while that address leads to the ingress. Where a program has the web ports there, such as the owner's proxy, the
names resolve to the ingress's own address instead.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from omega.apps.model import groups, naming
from omega.apps.model.version import AppVersion

HTTP = 80
HTTPS = 443
WEB_PORTS_LABEL = "rpiomega.web-ports"  # on an app's supervisor: its `web_ports`, separated by commas


def web_ports(version: AppVersion) -> list[int]:
    """Return those of the ports 80 and 443 that an app has at its address, or may have on the host network."""
    uses_host_network = any(service.get("network_mode") == "host" for service in version.services.values())
    if version.address and uses_host_network and not version.forwards:
        return [HTTP, HTTPS]
    published = groups.ports_at_address(version)
    return [port for port in (HTTP, HTTPS) if (port, "tcp") in published]


def labels(version: AppVersion) -> dict[str, str]:
    """Return the labels that `of_service` needs on an app's supervisor, besides that of the address."""
    ports = web_ports(version)
    return {WEB_PORTS_LABEL: ",".join(map(str, ports))} if ports else {}


def of_app(version: AppVersion, deployed: Iterable[AppVersion]) -> str:
    """Return the address to which an app's names resolve; "" for that of the ingress."""
    others = groups.at_same_address(version, deployed)
    is_taken = HTTPS in web_ports(version) or any(map(web_ports, others))
    return "" if is_taken else version.address


def of_service(spec: dict[str, Any], deployed: Collection[dict[str, Any]]) -> str:
    """Return `of_app` from the specs of the swarm's services, of which `spec` is one."""
    address = _label(spec, naming.ADDRESS_LABEL)
    if not address or str(HTTPS) in _label(spec, WEB_PORTS_LABEL).split(","):
        return ""
    others = [other for other in deployed if _label(other, naming.ADDRESS_LABEL) == address and other is not spec]
    return "" if any(_label(other, WEB_PORTS_LABEL) for other in others) else address


def _label(spec: dict[str, Any], key: str) -> str:
    return str((spec.get("Labels") or {}).get(key, ""))
