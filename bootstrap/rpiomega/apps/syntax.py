"""Expands the short syntax of a Compose service to the long syntax. All functions are pure.

The formats are those of https://github.com/compose-spec/compose-spec/blob/main/05-services.md. A value in another
format raises ValueError, TypeError, KeyError or AttributeError.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from omega.core import plain_yaml

_PORT = re.compile(r"(?:(?:(?P<ip>.+):)?(?P<published>[\d-]*):)?(?P<target>[\d-]+)(?:/(?P<protocol>\w+))?")


def as_list(value: Any) -> list[Any]:
    """Return a list unchanged, and any other value as a list of one item."""
    return value if isinstance(value, list) else [value]


def _assignments(value: Any) -> dict[str, str | None]:
    """Return ``[NAME=VALUE, NAME]`` or a mapping as {name: text, or None without a value}."""
    if isinstance(value, list):
        parts = [item.partition("=") for item in value]
        return {name: text if equals else None for name, equals, text in parts}
    return {name: None if item is None else plain_yaml.text(item) for name, item in value.items()}


def labels(value: Any) -> dict[str, str]:
    """Return a list or mapping of labels as a mapping of strings."""
    return {name: text or "" for name, text in _assignments(value).items()}


def _named(value: Any) -> dict[str, dict[str, Any]]:
    if isinstance(value, list):
        return {name: {} for name in value}
    return {name: dict(options or {}) for name, options in value.items()}


def _port_range(text: str) -> list[int]:
    first, _, last = text.partition("-")
    return list(range(int(first), int(last or first) + 1))


def _ports(entry: Any) -> list[dict[str, Any]]:
    """Return one mapping for each port of an entry, which may be a range."""
    if not isinstance(entry, dict):
        match = _PORT.fullmatch(str(entry))
        if not match:
            raise ValueError(entry)
        entry = {"host_ip": match["ip"], **{key: match[key] for key in ("published", "target", "protocol")}}
    port = {"protocol": "tcp", **{key: value for key, value in entry.items() if value}}
    targets = _port_range(str(port["target"]))
    if "published" not in port:
        return [{**port, "target": target} for target in targets]
    pairs = zip(_port_range(str(port["published"])), targets, strict=True)
    return [{**port, "published": published, "target": target} for published, target in pairs]


def _mount(entry: Any) -> dict[str, Any]:
    if isinstance(entry, dict):
        return {"type": "volume", **entry, "target": entry["target"]}
    if ":" not in entry:
        return {"type": "volume", "target": entry}
    source, target, *rest = entry.split(":", 2)
    options = rest[0].split(",") if rest else []
    mount = {"type": "bind" if source.startswith((".", "/", "~")) else "volume", "source": source, "target": target}
    for option in options:
        if option == "ro":
            mount["read_only"] = True
        elif option == "nocopy":
            mount["volume"] = {"nocopy": True}
        elif option.removeprefix("r") in ("shared", "slave", "private"):
            mount["bind"] = {"propagation": option}
        elif option not in ("rw", "z", "Z", "cached", "delegated", "consistent"):  # for SELinux and Docker Desktop
            raise ValueError(option)
    return mount


def _file_references(entries: list[Any], folder: str) -> list[dict[str, Any]]:
    references = [entry if isinstance(entry, dict) else {"source": entry} for entry in entries]
    return [{"target": folder + reference["source"], **reference} for reference in references]


def _env_files(value: Any) -> list[dict[str, Any]]:
    return [entry if isinstance(entry, dict) else {"path": entry} for entry in as_list(value)]


def _extra_hosts(value: Any) -> list[str]:
    if isinstance(value, dict):
        return [f"{name}:{address}" for name, address in value.items()]
    return [entry.replace("=", ":", 1) for entry in value]


def _deploy(value: dict[str, Any]) -> dict[str, Any]:
    return {key: labels(item) if key == "labels" else item for key, item in value.items() if item is not None}


# Key of a service -> the function that returns its value in the long syntax.
LONG_SYNTAX: dict[str, Callable[[Any], Any]] = {
    "build": lambda value: value if isinstance(value, dict) else {"context": value},
    "configs": lambda entries: _file_references(as_list(entries), "/"),
    "depends_on": _named,
    "deploy": _deploy,
    "env_file": _env_files,
    "environment": _assignments,
    "extra_hosts": _extra_hosts,
    "labels": labels,
    "networks": _named,
    "ports": lambda entries: [port for entry in as_list(entries) for port in _ports(entry)],
    "profiles": as_list,
    "secrets": lambda entries: _file_references(as_list(entries), ""),
    "sysctls": labels,
    "tmpfs": as_list,
    "volumes": lambda entries: [_mount(entry) for entry in as_list(entries)],
}
