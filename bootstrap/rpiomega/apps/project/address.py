"""Chooses and checks the address that follows an app. Changes nothing."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator

from omega.apps.model import groups
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord
from rpiomega.apps.project.compose import OFF
from rpiomega.site import Site

HINT = "choose an unused address outside the router's DHCP range"


def choose(option: str, key: str, previous: AppRecord | None) -> str:
    """Return the `option` --address, else the `key` x-address, else the deployed address; "" for none."""
    deployed = previous.version.address if previous else ""
    chosen = option or key or deployed
    return "" if chosen == OFF else chosen


def problems(site: Site, address: str) -> Iterator[str]:
    """Yield why no app can have an address, according to the site file."""
    network = ipaddress.IPv4Network((site.master.address, site.network.prefix), strict=False)
    owners = {node.address: f"the node {name}" for name, node in site.nodes.items()}
    owners[site.network.gateway or ""] = "the router"
    owners[site.ingress.address or ""] = "the ingress"

    if not network.network_address < ipaddress.IPv4Address(address) < network.broadcast_address:
        yield f"the address {address} is not a host address of the nodes' network {network}; {HINT}"
    elif address in owners:
        yield f"the address {address} belongs to {owners[address]}; {HINT}"


def sharing_problems(version: AppVersion, deployed: Iterable[AppVersion]) -> Iterator[str]:
    """Yield why an app cannot share its address with those of the `deployed` apps that have it."""
    ports = groups.ports_at_address(version)
    for other in groups.at_same_address(version, deployed):
        if version.replicate or other.replicate:
            replicated = version.name if version.replicate else other.name
            cause = f"{version.name} cannot share the address {version.address} with {other.name}"
            yield f"{cause}: {replicated} is replicated, and would fail over alone; give each its own address"
        elif both := ports & groups.ports_at_address(other):
            number, protocol = min(both)
            cause = f"{version.name} and {other.name} both publish port {number}/{protocol} at {version.address}"
            yield f"{cause}; change it under `ports:`, or give each its own address"
