"""Several apps take one address, such as that of the host from which they were imported. Pure functions."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from omega.apps.model.version import AppVersion
from rpiomega.apps.project import address, compose
from rpiomega.site import Site


def problems(versions: Sequence[AppVersion], nodes: Mapping[str, str], shared: str) -> Iterator[str]:
    """Yield why some deployed apps cannot all get the address `shared`. `nodes`: {app: its node}."""
    if moves := _moves({version.name: nodes[version.name] for version in versions}):
        yield f"apps that share an address run on one node; run: {'; '.join(moves)}"
    future = [replace(version, address=shared) for version in versions]
    for number, version in enumerate(future):
        yield from address.sharing_problems(version, future[:number])


def describe(site: Site, host: str, former: str, versions: Sequence[AppVersion], nodes: Mapping[str, str]) -> list[str]:
    """Return the lines that tell how imported apps take the address `former` of their old host; none if they cannot.

    :param former: as the host has reported it
    :param nodes: {app: its node}
    """
    if former == compose.OFF or not compose.is_address(former) or any(address.problems(site, former)):
        return []
    serving = {version.name: nodes[version.name] for version in versions if _has_ports(version)}
    if not serving:
        return []
    command = shlex.join(["rpiomega", "deploy", f"--address={former}", *(f"--name={app}" for app in serving)])
    guide = "`rpiomega help names take-an-old-hosts-address`"
    heading = f"To keep their ports at {former} ({guide}), switch {host} off or renumber it, then run:"
    return [heading, *(f"  {line}" for line in (*_moves(serving), command))]


def _has_ports(version: AppVersion) -> bool:
    return any(service.get("ports") or service.get("network_mode") == "host" for service in version.services.values())


def _moves(nodes: Mapping[str, str]) -> list[str]:
    """Return the commands that gather {app: its node} on the node that has most of them."""
    if not nodes:
        return []
    ((target, _),) = Counter(nodes.values()).most_common(1)
    return [f"rpiomega move {app} --to {target}" for app, node in nodes.items() if node != target]
