"""Generates a new site file for `rpiomega init`."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address

import yaml

from omega.system import formats

MANAGERS = 3  # the smallest number that tolerates a failure

_TEMPLATE = """\
#!yaml
# Your cluster. All keys: `rpiomega help site`. After each edit, run `rpiomega check`.
rpiomega:
  format: {format}
  cluster: {cluster}

  # One entry per board; the key becomes its host name.
  #   address: its permanent address; host: where SSH reaches it until then
  #   roles: exactly one master; 1, 3 or 5 managers; all other nodes are workers
  nodes:
{nodes}

  # {network_comment}
  network: {network}

  # SSH login: by key, with passwordless sudo. A second admin, or a lost key: `rpiomega help access admins`.
  users:
    admin: {user}
    authorized_keys:{keys}

  # An unused address, outside your router's DHCP range, at which your apps are https://NAME.local.
  {ingress}

  # Alerts on your phone: `rpiomega help monitoring`. ntfy names a file on the master, which has the secret URL.
  {monitoring}

  # Backups, to a disk at home or to Backblaze B2: `rpiomega help backup`.
"""
_STATIC = "The bootstrap configures static addresses. They must be outside your router's DHCP range."
_NO_MONITORING = "# monitoring: {alerts: {ntfy: ntfy-url}}"
_DHCP = "The boards keep their DHCP addresses. Reserve them in your router, so that they never change."


@dataclass(frozen=True)
class NewSite:
    """The settings of a new site file.

    :param hosts: the boards' current addresses; the first board becomes the master. Host names need `first_address`
    :param first_address: start of the consecutive static addresses; None keeps the current addresses
    :param gateway: router and name server; None keeps the boards' current gateway
    :param ingress: the address of the apps; None for no ingress
    :param keys: the admins' public SSH keys
    :param domain: the owner's domain for the apps, or ""; needs `ingress`
    :param provider: the domain's DNS provider, or None; needs `email`, the contact for Let's Encrypt
    :param monitoring: that section, or None for no alerts
    """

    cluster: str
    hosts: list[str]
    user: str
    prefix: int
    first_address: IPv4Address | None = None
    gateway: IPv4Address | None = None
    ingress: IPv4Address | None = None
    keys: Sequence[str] = ()
    domain: str = ""
    provider: str | None = None
    email: str | None = None
    monitoring: Mapping[str, object] | None = None


def render(site: NewSite) -> str:
    """Return the text of the site file, which the caller must validate."""
    network: dict[str, object] = {"prefix": site.prefix, "manage": site.first_address is not None}
    if site.gateway:
        network |= {"gateway": str(site.gateway), "dns": [str(site.gateway)]}
    return _TEMPLATE.format(
        format=formats.SITE.version,
        cluster=json.dumps(site.cluster),
        nodes="\n".join(_node(site, index) for index in range(len(site.hosts))),
        network_comment=_STATIC if site.first_address else _DHCP,
        network=_inline(network),
        user=json.dumps(site.user),
        keys="".join(f"\n      - {json.dumps(key, ensure_ascii=False)}" for key in site.keys) or " []",
        ingress=_ingress(site),
        monitoring=f"monitoring: {_inline(dict(site.monitoring))}" if site.monitoring else _NO_MONITORING,
    )


def _ingress(site: NewSite) -> str:
    if not site.ingress:
        return "# ingress: {address: 192.168.1.20}"
    section: dict[str, object] = {"address": str(site.ingress)}
    if site.domain:
        section["domain"] = site.domain
    if site.provider:
        section["acme"] = {"provider": site.provider, "email": site.email}
    return f"ingress: {_inline(section)}"


def _node(site: NewSite, index: int) -> str:
    host = site.hosts[index]
    address = str(site.first_address + index) if site.first_address else host
    entry: dict[str, object] = {"address": address}
    if host != address:
        entry["host"] = host
    if index == 0:
        name = "rpiomega-master"
        roles = ["master", "manager"]
    else:
        name = f"rpiomega-{index + 1}"
        roles = ["manager" if index < MANAGERS <= len(site.hosts) else "worker"]
    return f"    {name}: {_inline({**entry, 'roles': roles})}"


def _inline(mapping: dict[str, object]) -> str:
    return yaml.safe_dump(mapping, default_flow_style=True, sort_keys=False, width=1000).strip()
