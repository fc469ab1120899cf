"""Validates the master's copy of the site file, which may have been edited by hand. Standard library only.

`rpiomega check` on the workstation is more thorough. Both use the same schema: the ext_pillar passes the generated
_pillar/site_schema.json, whose format `rpiomega.site.describe` documents.
"""

from __future__ import annotations

import datetime
import difflib
import ipaddress
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from omega.board.site import nodes as site_nodes
from omega.system import git, mask

TOP = "rpiomega"
SCALARS = {"string": str, "integer": int, "boolean": bool}
CONTAINERS = {"section": dict, "mapping": dict, "list": list}
# YAML also ends a line at U+0085, U+2028 and U+2029.
_CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u2028\u2029]")
_SLOT = "__slot__:"  # Salt calls the function that follows (docs.saltproject.io, "Slots")


class PillarProblem(NamedTuple):
    """One validation error: the dotted key path, a machine-readable kind, and the cause with a hint."""

    key: str
    kind: str
    message: str

    def __str__(self) -> str:
        return f"{self.key}: {self.message}"


def problems(site: Any, schema: dict[str, Any]) -> list[PillarProblem]:
    """Return the schema violations of a site or, if there are none, the conflicts between its keys.

    :param site: the value of the top-level key `rpiomega`
    """
    return list(_check(site, schema, TOP)) or [*_node_conflicts(site), *_formula(site.get("formula", {}))]


def _formula(formula: dict[str, Any]) -> Iterator[PillarProblem]:
    if git.needs_signers(formula.get("remote", "")) and not formula.get("signers"):
        yield PillarProblem(f"{TOP}.formula.remote", "unverified", "; ".join(git.UNVERIFIED))


def _node_conflicts(site: dict[str, Any]) -> Iterator[PillarProblem]:
    nodes = f"{TOP}.nodes"
    masters = site_nodes.with_role(site, "master")
    hint = "assign the role to exactly one node"
    if not masters:
        yield PillarProblem(nodes, "no_master", f"no node has the role master; {hint}")
    for name in masters[1:]:
        yield PillarProblem(f"{nodes}.{name}.roles", "second_master", f"{masters[0]} is already the master; {hint}")
    if not site_nodes.with_role(site, "manager"):
        yield PillarProblem(nodes, "no_manager", "no node has the role manager; assign the role to 1, 3 or 5 nodes")
    for section, name in (("monitoring", site_nodes.monitoring_node(site)), ("backup", site_nodes.backup_node(site))):
        if name and (name not in site["nodes"] or name in site_nodes.remote(site)):
            message = f"{name} is not a node at home; name another node, or remove this key to use the master"
            yield PillarProblem(f"{TOP}.{section}.node", "unknown_node", message)
    owners: dict[str, str] = {}
    for name in site_nodes.remote(site):
        entry = site["nodes"][name]
        if entry.get("roles", site_nodes.DEFAULT_ROLES) != ["worker"] or "address" in entry:
            yield PillarProblem(
                f"{nodes}.{name}", "remote_role", "a remote node is a worker; remove `roles` and `address`"
            )
    for name, entry in site_nodes.nodes(site).items():
        if "address" not in entry:
            yield PillarProblem(f"{nodes}.{name}.address", "missing", "missing; add this required key")
            continue
        if len({"manager", "worker"} & set(site_nodes.roles(site, name))) != 1:
            yield PillarProblem(
                f"{nodes}.{name}.roles", "swarm_role", "invalid swarm role; use either manager or worker"
            )
        address = site_nodes.address(site, name)
        if owners.setdefault(address, name) != name:
            message = f"{address} is already the address of {owners[address]}; choose another address"
            yield PillarProblem(f"{nodes}.{name}.address", "duplicate", message)


def _check(value: Any, spec: dict[str, Any], path: str) -> Iterator[PillarProblem]:
    if value is None and spec.get("nullable"):
        return
    if spec.get("or_single") and not isinstance(value, dict):
        spec = spec["items"]
    container = CONTAINERS.get(spec["type"])
    if container is None:
        yield from _check_scalar(value, spec, path)
    elif not isinstance(value, container):
        yield _wrong_type(path, value, "list" if container is list else "mapping", spec)
    elif len(value) < spec.get("min_length", 0):
        yield PillarProblem(path, "empty", "empty; add at least one entry")
    elif spec["type"] == "section":
        yield from _check_section(value, spec, path)
    elif spec["type"] == "mapping":
        for name, child in value.items():
            yield from _check_scalar(name, {"type": "string", **spec.get("names", {})}, f"{path}.{mask.key(name)}")
            yield from _check(child, spec["items"], f"{path}.{mask.key(name)}")
    else:
        for index, child in enumerate(value):
            yield from _check(child, spec["items"], f"{path}.{index}")


def _check_section(value: dict[str, Any], spec: dict[str, Any], path: str) -> Iterator[PillarProblem]:
    known = list(spec["keys"])
    for name in spec["required"]:
        if name not in value:
            yield PillarProblem(f"{path}.{name}", "missing", "missing; add this required key")
    for name, child in value.items():
        if name in known:
            yield from _check(child, spec["keys"][name], f"{path}.{name}")
        else:
            close = difflib.get_close_matches(str(name), known, n=1)
            hint = f"did you mean {close[0]}?" if close else f"allowed: {', '.join(known)}"
            yield PillarProblem(f"{path}.{mask.key(name)}", "unknown_key", f"unknown key; {hint}")


def _check_scalar(value: Any, spec: dict[str, Any], path: str) -> Iterator[PillarProblem]:
    types = spec["type"].split(" or ")
    # Compare exact types, because bool is a subclass of int.
    if types != ["any"] and type(value) not in [SCALARS[name] for name in types]:
        converted_by_yaml = "string" in types and value is not None and not isinstance(value, (list, dict))
        yield _wrong_type(path, value, f"{spec['type']}; quote it" if converted_by_yaml else spec["type"], spec)
    elif "enum" in spec and value not in spec["enum"]:
        yield PillarProblem(
            path, "choice", f"{_display(value, spec)} is not allowed; use one of {', '.join(spec['enum'])}"
        )
    elif "min" in spec and not spec["min"] <= value <= spec["max"]:
        yield PillarProblem(path, "range", f"{value} is out of range; use {spec['min']} to {spec['max']}")
    elif "pattern" in spec and (violation := format_violation(value, spec)):
        cause, hint = violation
        yield PillarProblem(path, "format", f"{_display(value, spec)} {cause}; {hint}")


def format_violation(value: Any, spec: dict[str, Any]) -> tuple[str, str] | None:
    """Return (cause, hint) if a text in a value is invalid, or would not stay text in an SLS or a configuration file.

    :param spec: the fields of `rpiomega.site.values.StringFormat`
    """
    for text in mask.texts_in(value):
        if control := _CONTROL_CHARACTER.search(text):
            return f"has the control character U+{ord(control[0]):04X}", "remove it"
        if not spec.get("multiline") and ("\n" in text or "\r" in text):
            if _matches(" ".join(text.split()), spec):
                return "has a line break", "write it on one line, not as a YAML block"
            return f"has a line break, and is not {spec['expected']}", spec["hint"]
        if text.startswith(_SLOT):
            return f"begins with {_SLOT}, which Salt would run as a function", "choose another value"
        if not _matches(text, spec):
            return f"is not {spec['expected']}", spec["hint"]
    return None


def _matches(value: str, spec: dict[str, Any]) -> bool:
    if not re.fullmatch(spec["pattern"], value):
        return False
    if spec.get("max_bytes") and len(value.encode("utf-8", "surrogatepass")) > spec["max_bytes"]:
        return False
    if spec.get("ipv6") and ":" in value:
        try:
            ipaddress.IPv6Address(re.split("[%/]", value)[0])
        except ValueError:
            return False
    return True


def _wrong_type(path: str, value: Any, expected: str, spec: dict[str, Any]) -> PillarProblem:
    cause = "no value" if value is None else f"{_display(value, spec)} has the wrong type"
    return PillarProblem(path, "type", f"{cause}; expected type: {expected}")


def _display(value: Any, spec: dict[str, Any]) -> str:
    """Return a value for an error message: shortened, or withheld if it may contain a secret."""
    text = value.isoformat() if isinstance(value, datetime.date) else repr(value)
    if spec.get("sensitive") or mask.may_have_login(text):
        return "the value"
    return text if len(text) <= 40 else text[:37] + "..."
