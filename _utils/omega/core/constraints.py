"""Placement constraints of a service, as the swarm's scheduler judges them (swarmkit, manager/constraint). Pure."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping
from typing import Any

_CONSTRAINT = re.compile(r"^\s*([^!=\s]+)\s*(==|!=)\s*(.*?)\s*$")
_IDENTITY = ("node.id", "node.hostname", "node.ip")


def _value(key: str, raw: Mapping[str, Any]) -> str:
    """Return what a node has for the key of a constraint."""
    description = raw.get("Description") or {}
    spec, platform = raw.get("Spec") or {}, description.get("Platform") or {}
    small = key.casefold()
    for prefix, found in (
        ("node.labels.", spec.get("Labels")),
        ("engine.labels.", (description.get("Engine") or {}).get("Labels")),
    ):
        if small.startswith(prefix):
            return str((found or {}).get(key[len(prefix) :], ""))
    return {
        "node.id": raw["ID"],
        "node.hostname": description.get("Hostname", ""),
        "node.role": spec.get("Role", ""),
        "node.platform.os": platform.get("OS", ""),
        "node.platform.arch": platform.get("Architecture", ""),
    }.get(small, "")


def meets(constraint: str, raw: Mapping[str, Any]) -> bool:
    """Return whether a node (decoded, as the engine describes it) meets a placement constraint."""
    parsed = _CONSTRAINT.match(constraint)
    if not parsed:
        return False
    key, operator, wanted = parsed.groups()
    if key.casefold() == "node.ip":
        same = _inside((raw.get("Status") or {}).get("Addr", ""), wanted)
    else:
        same = _value(key, raw).casefold() == wanted.casefold()
    return same == (operator == "==")


def _inside(address: str, wanted: str) -> bool:
    try:
        return ipaddress.ip_address(address) in ipaddress.ip_network(wanted, strict=False)
    except ValueError:
        return False


def names(constraint: str, raw: Mapping[str, Any]) -> str:
    """Return the key (node.id, node.hostname, node.ip) by which a constraint names this very node, "" if by none."""
    parsed = _CONSTRAINT.match(constraint)
    found = parsed and parsed[1].casefold() in _IDENTITY and parsed[2] == "==" and meets(constraint, raw)
    return parsed[1].casefold() if parsed and found else ""


def constraints_of(spec: Mapping[str, Any]) -> list[str]:
    """Return the placement constraints of a service's decoded spec."""
    return list((spec["TaskTemplate"].get("Placement") or {}).get("Constraints") or [])


def owners_pin(spec: Mapping[str, Any], nodes: Iterable[Mapping[str, Any]]) -> bool:
    """
    Return whether the owner has constrained a service to one node: by its name, ID or address, or by a label that
    exactly one node has. A role does not count: more nodes may get it.

    :param nodes: decoded, all of the swarm
    """
    parsed = [match for match in map(_CONSTRAINT.match, constraints_of(spec)) if match and match[2] == "=="]
    if any(match[1].casefold() in _IDENTITY and "/" not in match[3] for match in parsed):
        return True
    labels = [match[0] for match in parsed if ".labels." in match[1] and ".labels.rpiomega." not in match[1]]
    # By hostname: a node that has joined again has two entries for a while.
    fitting = {_value("node.hostname", raw) for raw in nodes if all(meets(one, raw) for one in labels)}
    return bool(labels) and len(fitting) == 1
