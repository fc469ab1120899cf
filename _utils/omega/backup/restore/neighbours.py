"""
Connects the sealed copies of apps that share a Docker network. Pure functions.

Each shared network gets a sealed twin, so that a service such as `db` stays private to its app, as on the node.
"""

from __future__ import annotations

import copy
import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.sealed.definition import HOST, NETWORK, interface_of

_NOT_SHARED = ("bridge", "host", "none")  # Docker resolves no names there


class _Attachment(NamedTuple):
    """A `service` on a `network` of the node, in which it has these `names`."""

    service: str
    network: str
    names: set[str]


def of(version: AppVersion, apps: Sequence[AppVersion]) -> list[AppVersion]:
    """Return the other `apps` that share a network with an app. Those that its settings name come first."""
    settings = [[service.get("environment"), service.get("command")] for service in version.services.values()]
    words = set(re.findall(r"[\w.-]+", json.dumps(settings)))
    found = [other for other in apps if other.name != version.name and _names_seen(version, [other])]
    return sorted(found, key=lambda other: words.isdisjoint(_names_seen(version, [other])))


def twins(members: Sequence[AppVersion]) -> dict[str, str]:
    """Return {network that several of these apps share: the name of its sealed twin, which no app's copy can have}."""
    used = [network for member in members for network in {item.network for item in _attachments(member)}]
    return {name: f"{naming.DRILL_PREFIX}net.{naming.digest(name)}" for name in sorted(used) if used.count(name) > 1}


def connected(original: AppVersion, sealed: AppVersion, twin_of: dict[str, str]) -> AppVersion:
    """Return the `sealed` version of an app with its services also on the `twins` of their networks."""
    compose = copy.deepcopy(sealed.compose)
    for item in _attachments(original):
        if twin := twin_of.get(item.network):
            key = f"twin-{naming.digest(twin)}"  # after NETWORK, which `AppVersion.endpoint` must prefer
            # Not `external`: the gate would create a missing one as a bridge, which reaches the node.
            options = {"parent": interface_of(twin)}
            compose["networks"][key] = {**compose["networks"][NETWORK], "name": twin, "driver_opts": options}
            owner = item.service if "networks" in compose["services"][item.service] else HOST
            attachment = compose["services"][owner]["networks"].setdefault(key, {"aliases": []})
            attachment["aliases"] += sorted(item.names)
    return replace(sealed, compose=compose)


def with_idle_names(
    original: AppVersion, sealed: AppVersion, apps: Sequence[AppVersion], running: Sequence[AppVersion]
) -> AppVersion:
    """
    Return the `sealed` version of an app, in which the names of absent neighbours lead to its idle service.

    nginx does not start with an upstream that it cannot resolve, and some neighbours can never be sealed.

    :param running: those of the node's `apps` whose copies answer for themselves
    """
    absent = _names_seen(original, of(original, apps)) - _names_seen(original, running)
    if not absent:
        return sealed
    compose = copy.deepcopy(sealed.compose)
    for name, service in compose["services"].items():
        absent -= {name, *service.get("networks", {}).get(NETWORK, {}).get("aliases", [])}
    compose["services"][HOST]["networks"][NETWORK]["aliases"] += sorted(absent)
    return replace(sealed, compose=compose)


def _names_seen(version: AppVersion, others: Sequence[AppVersion]) -> set[str]:
    """Return the names by which an app can call the services of other apps."""
    networks = {item.network for item in _attachments(version)}
    return {name for other in others for item in _attachments(other) if item.network in networks for name in item.names}


def _attachments(version: AppVersion) -> Iterator[_Attachment]:
    for name, service in version.services.items():
        container = service.get("container_name", f"{version.project}-{name}-1")
        names = {name, container, service.get("hostname", name)}
        for key, attachment in service.get("networks", {}).items():
            network = version.compose["networks"][key]["name"]
            if network not in _NOT_SHARED:
                yield _Attachment(name, network, names.union((attachment or {}).get("aliases", [])))
        mode = service.get("network_mode", "none")
        if ":" not in mode and mode not in _NOT_SHARED:
            yield _Attachment(name, mode, names)
