"""Validation rules for remote nodes and the tunnel."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Mapping

from omega.board.network import wireguard
from rpiomega.site.errors import Problem
from rpiomega.site.remote import Cloud
from rpiomega.site.schema import Site, SiteNode

LOCATION_KEYS = {"aws": "region", "gcp": "zone"}
MAX_GCP_LIFETIME = 120 * 86400  # seconds; cloud.google.com/compute/docs/instances/limit-vm-runtime


def problems(site: Site, in_use: Mapping[ipaddress.IPv4Network, str]) -> Iterator[Problem]:
    """Yield the problems of the remote nodes.

    :param in_use: the cluster's other address ranges, each with its description
    """
    remote = [node for node in site.nodes.values() if node.is_remote]
    if not remote:
        return
    owners: dict[str, str] = {}
    for node in remote:
        yield from _node(node)
        other = owners.setdefault(wireguard.tunnel_address(node.name, site.tunnel_network), node.name)
        if other != node.name:
            cause = f"its name gives the same tunnel address as {other}"
            yield Problem(("nodes", node.name), "duplicate", cause, "rename the new node")
    tunnel = ipaddress.IPv4Network(site.tunnel_network, strict=False)
    for network, description in in_use.items():
        if tunnel.overlaps(network):
            cause = f"the tunnel's network {tunnel} overlaps {description} {network}"
            yield Problem(("wireguard", "network"), "conflict", cause, "set wireguard.network to an unused range")
    for key, enabled in (("firewall", site.firewall.enabled), ("swarm", site.swarm.enabled)):
        if not enabled:
            cause = f"the remote node {remote[0].name} needs the {key}"
            yield Problem((key, "enabled"), "conflict", cause, "remove this key, or the remote nodes")


def _node(node: SiteNode) -> Iterator[Problem]:
    key = ("nodes", node.name)
    if role := next((role for role in node.roles if role != "worker"), ""):
        cause = f"a remote node cannot be a {role}: the cluster must not depend on your Internet connection"
        yield Problem((*key, "roles"), "remote_role", cause, "remove `roles`")
    forbidden = ["address", "interface"]
    if node.cloud:
        forbidden.append("host")
    for name in forbidden:
        if getattr(node, name):
            yield Problem((*key, name), "conflict", "rpiomega sets this for such a node", "remove this key")
    if node.cloud:
        yield from _cloud((*key, "cloud"), node.cloud)
    elif not node.host:
        yield Problem((*key, "host"), "missing", "missing", "a remote node needs its public name or address")


def _cloud(key: tuple[str, ...], cloud: Cloud) -> Iterator[Problem]:
    required = LOCATION_KEYS[cloud.provider]
    for name in LOCATION_KEYS.values():
        if name == required and not getattr(cloud, name):
            yield Problem((*key, name), "missing", "missing", f"{cloud.provider} needs this key")
        elif name != required and getattr(cloud, name):
            yield Problem((*key, name), "conflict", f"not a key for {cloud.provider}", f"use `{required}`")
    if cloud.provider == "gcp" and cloud.lifetime_seconds > MAX_GCP_LIFETIME:
        yield Problem((*key, "lifetime"), "range", "Google Cloud's limit is 120 days", "use at most 120d, or forever")
