"""Selects what a bug report says about the site file: keys of the schema, switches, and the values of listed keys."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from omega.health.facts.report import shown_address
from rpiomega.site import document
from rpiomega.site.errors import Problem
from rpiomega.site.load import site_spec

_ADDRESSES = re.compile(
    r"nodes\.(host|address)|network\.(gateway|dns)|ingress\.address|wireguard\.network|swarm\.default_addr_pool"
)
# The schema allows only numbers, versions or names of nodes for these.
_VALUES = re.compile(
    r"network\.(prefix|wifi\.country)|system\.swap|(salt|docker)\.version|(backup|monitoring)\.node"
    r"|journal\.\w+|replication\.size|wireguard\.mtu"
)


def describe(text: str) -> dict[str, str]:
    """Return a line for each node of a valid site file, and for each other section."""
    settings = document.settings(text)
    specs = site_spec()["keys"]
    rows = {}
    for name, node in settings["nodes"].items():
        rows[f"nodes.{name}"] = ", ".join(_items(node, specs["nodes"]["items"], ("nodes",)))
    for section, value in settings.items():
        if section not in ("cluster", "nodes"):
            # An empty section, such as `monitoring: {}`, can switch a feature on.
            rows[section] = ", ".join(_items(value, specs[section], (section,))) or "set"
    return rows


def _items(value: Any, spec: dict[str, Any], path: tuple[str, ...]) -> Iterator[str]:
    """Yield `KEY VALUE` for each setting. The keys of a mapping that is no section are the owner's words."""
    if spec.get("type") == "section" and isinstance(value, dict):
        for key in value:
            if key in spec["keys"]:
                yield from _items(value[key], spec["keys"][key], (*path, key))
        return
    values = value if isinstance(value, list) else [value]
    shown = [_value(item, spec.get("items", spec), ".".join(path)) for item in values]
    yield " ".join([".".join(path[1:]), *dict.fromkeys(shown)]).strip()


def _value(value: Any, spec: dict[str, Any], key: str) -> str:
    if not value or isinstance(value, bool) or value in spec.get("enum", []) or _VALUES.fullmatch(key):
        return str(value)
    return shown_address(str(value)) if _ADDRESSES.fullmatch(key) else "set"


def describe_problem(problem: Problem) -> str:
    """Return the line, the kind and the known part of the key. An unknown key may be a misplaced secret."""
    spec: dict[str, Any] = {"keys": {document.TOP: site_spec()}}
    parts = []
    for part in problem.key:
        keys = spec.get("keys", {})
        parts.append(str(part) if part in keys else "*")
        spec = keys.get(part) or spec.get("items", {})
    return f"invalid: line {problem.line or 1}: {'.'.join(parts) or 'the file'}: {problem.kind}"
