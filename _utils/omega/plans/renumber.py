"""What becomes of the apps when the nodes get new addresses; see `rpiomega.repair.renumber`."""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Mapping
from dataclasses import replace

from omega.apps.records.record_store import ADDRESS_PERMISSION, AppRecord
from omega.apps.run import control, release
from omega.plans.cluster import Cluster
from omega.system.errors import Failure

_IPV4 = re.compile(
    r"(?<![\d.])(?:(?:25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)\.){3}(?:25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)(?!\.?\d)"
)


def default_address(present: str, master: ipaddress.IPv4Interface) -> str:
    """Return an app's address in the master's new network: the present one if it fits, else its last number there."""
    if not present or ipaddress.IPv4Address(present) in master.network:
        return present
    return f"{str(master.ip).rpartition('.')[0]}.{present.rpartition('.')[2]}"


def renumbered(record: AppRecord, address: str, changes: Mapping[str, str]) -> AppRecord:
    """Return an app's record with its new `address`. `changes`: {former address: new address} of the nodes."""
    version = record.version
    permissions = dict(record.permissions)
    if effect := permissions.pop(ADDRESS_PERMISSION + version.address, None):
        permissions[ADDRESS_PERMISSION + address] = effect
    version = version.in_network(address, _with_own(changes, version.address, address))
    return replace(record, version=version, permissions=permissions)


def store(cluster: Cluster, record: AppRecord, address: str, changes: Mapping[str, str]) -> None:
    """Give an app its `renumbered` version, on its node and on the master. This needs neither Swarm nor Consul."""
    version = record.version
    new = renumbered(record, address, changes)
    if new == record:
        return
    # After a failover, the record names the wrong node. The master comes last, so that a repeated run sees the change.
    nodes = cluster.site.managers if version.replicate else [record.node]
    for node in cluster.site.addresses.keys() & nodes:  # the app's node may have been removed
        cluster.call(node, release.renumber, version.name, address, _with_own(changes, version.address, address))
    cluster.save_record(version.name, new)


def update_standby(cluster: Cluster, app: str) -> None:
    """Copy a replicated app now: a standby would start the version of its last copy. A failure is only a warning."""
    try:
        cluster.call(cluster.placement.app_node(app), control.call_replica, app, "copy", {})
    except Failure as error:
        cluster.warn(f"warning: until its next copy, a failover returns {app} to its former addresses: {error}")


def _with_own(changes: Mapping[str, str], former: str, address: str) -> dict[str, str]:
    return {**changes, former: address} if former else dict(changes)


def former_addresses_in(value: object, former: ipaddress.IPv4Network, new: ipaddress.IPv4Network) -> list[str]:
    """Return the addresses in a JSON value that are in the `former` network, and not in the `new` one."""
    addresses = {ipaddress.IPv4Address(text) for text in _IPV4.findall(json.dumps(value))}
    return [str(address) for address in sorted(addresses) if address in former and address not in new]
