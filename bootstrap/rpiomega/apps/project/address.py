"""Chooses and checks the address that follows an app. Changes nothing."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Mapping

from omega.apps.records.record_store import AppRecord
from rpiomega.apps.project.compose import OFF
from rpiomega.site import Site

HINT = "choose an unused address outside the router's DHCP range"


def choose(option: str, key: str, previous: AppRecord | None) -> str:
    """Return the `option` --address, else the `key` x-address, else the deployed address; "" for none."""
    deployed = previous.version.address if previous else ""
    chosen = option or key or deployed
    return "" if chosen == OFF else chosen


def problems(site: Site, app: str, address: str, records: Mapping[str, AppRecord]) -> Iterator[str]:
    """Yield why an app cannot have an address, according to the site file and the master's `records`."""
    network = ipaddress.IPv4Network((site.master.address, site.network.prefix), strict=False)
    owners = {node.address: f"the node {name}" for name, node in site.nodes.items()}
    owners[site.network.gateway or ""] = "the router"
    owners[site.ingress.address or ""] = "the ingress"
    for name, record in records.items():
        if name != app:
            owners[record.version.address] = f"the app {name}"

    if not network.network_address < ipaddress.IPv4Address(address) < network.broadcast_address:
        yield f"the address {address} is not a host address of the nodes' network {network}; {HINT}"
    elif address in owners:
        yield f"the address {address} belongs to {owners[address]}; {HINT}"
