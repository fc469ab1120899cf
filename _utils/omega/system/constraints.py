"""Evaluate placement constraints as the swarm scheduler does (swarmkit, manager/constraint). All functions are pure."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping
from typing import Any

_CONSTRAINT = re.compile(r"^\s*([^!=\s]+)\s*(==|!=)\s*(.*?)\s*$")
_IDENTITY = ("node.id", "node.hostname", "node.ip")


def _value(key: str, node: Mapping[str, Any]) -> str:
    """Return a node's value for the key of a constraint."""
    description = node.get("Description") or {}
    spec = node.get("Spec") or {}
    platform = description.get("Platform") or {}
    folded = key.casefold()
    for prefix, labels in (
        ("node.labels.", spec.get("Labels")),
        ("engine.labels.", (description.get("Engine") or {}).get("Labels")),
    ):
        if folded.startswith(prefix):
            return str((labels or {}).get(key[len(prefix) :], ""))
    return {
        "node.id": node["ID"],
        "node.hostname": description.get("Hostname", ""),
        "node.role": spec.get("Role", ""),
        "node.platform.os": platform.get("OS", ""),
        "node.platform.arch": platform.get("Architecture", ""),
    }.get(folded, "")


def meets(constraint: str, node: Mapping[str, Any]) -> bool:
    """Return whether a node, as returned by the Engine API, satisfies a placement constraint."""
    parsed = _CONSTRAINT.match(constraint)
    if not parsed:
        return False
    key, operator, expected = parsed.groups()
    if key.casefold() == "node.ip":
        equal = _in_network((node.get("Status") or {}).get("Addr", ""), expected)
    else:
        equal = _value(key, node).casefold() == expected.casefold()
    return equal == (operator == "==")


def _in_network(address: str, expected: str) -> bool:
    try:
        return ipaddress.ip_address(address) in ipaddress.ip_network(expected, strict=False)
    except ValueError:
        return False


def names(constraint: str, node: Mapping[str, Any]) -> str:
    """
    Return the key (node.id, node.hostname or node.ip) if a constraint selects this node by identity, otherwise "".
    """
    parsed = _CONSTRAINT.match(constraint)
    matched = parsed and parsed[1].casefold() in _IDENTITY and parsed[2] == "==" and meets(constraint, node)
    return parsed[1].casefold() if parsed and matched else ""


def constraints_of(spec: Mapping[str, Any]) -> list[str]:
    """Return the placement constraints of a service's decoded spec."""
    return list((spec["TaskTemplate"].get("Placement") or {}).get("Constraints") or [])


def values(spec: Mapping[str, Any], key: str, operator: str) -> set[str]:
    """Return the values, in lower case, with which a service's constraints compare a key such as node.hostname."""
    parsed = filter(None, map(_CONSTRAINT.match, constraints_of(spec)))
    return {match[3].casefold() for match in parsed if match[1].casefold() == key and match[2] == operator}


def pinned_by_user(spec: Mapping[str, Any], nodes: Iterable[Mapping[str, Any]]) -> bool:
    """
    Return whether the owner has pinned a service to one node.

    That is the case for a constraint on the node's name, ID or address, or on labels that exactly one node has. A role
    does not count, because more nodes may get it.

    :param nodes: all nodes of the swarm, as returned by the Engine API
    """
    parsed = [match for match in map(_CONSTRAINT.match, constraints_of(spec)) if match and match[2] == "=="]
    if any(match[1].casefold() in _IDENTITY and "/" not in match[3] for match in parsed):
        return True
    labels = [match[0] for match in parsed if ".labels." in match[1] and ".labels.rpiomega." not in match[1]]
    # Count hostnames: a node that has rejoined temporarily has two entries.
    matching = {_value("node.hostname", node) for node in nodes if all(meets(label, node) for label in labels)}
    return bool(labels) and len(matching) == 1
