"""Translate dockerd's command line into the keys of daemon.json (moby daemon/command/config.go, config_unix.go)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from omega.docker import logs

# Flags whose key in daemon.json has a different name or type.
_LISTS = {
    "host": "hosts",
    "label": "labels",
    "storage-opt": "storage-opts",
    "exec-opt": "exec-opts",
    "dns-opt": "dns-opts",
    "authorization-plugin": "authorization-plugins",
    "insecure-registry": "insecure-registries",
    "registry-mirror": "registry-mirrors",
    "node-generic-resource": "node-generic-resources",
    "default-address-pool": "default-address-pools",
    "dns": "dns",
    "dns-search": "dns-search",
}
_MAPS = {
    "log-opt": "log-opts",
    "feature": "features",
    "default-ulimit": "default-ulimits",
    "add-runtime": "runtimes",
    "cluster-store-opt": "cluster-store-opts",
}
_SHORT = {
    "H": "host",
    "g": "data-root",
    "s": "storage-driver",
    "b": "bridge",
    "l": "log-level",
    "p": "pidfile",
    "G": "group",
}
_BOOLEANS = {
    *("allow-direct-routing", "cri-containerd", "debug", "experimental", "icc", "init", "ip-forward", "ip6tables"),
    *("ip-forward-no-drop", "ip-masq", "iptables", "ipv6", "live-restore", "no-new-privileges", "raw-logs", "restart"),
    *("rootless", "selinux-enabled", "tls", "tlsverify", "userland-proxy", "validate"),
}


def settings(flags: Iterable[str]) -> dict[str, Any]:
    """
    Return ``{daemon.json key: value}`` for a command line. Repeatable flags become lists or mappings.

    :param flags: the arguments, without the executable
    """
    result: dict[str, Any] = {}
    for name, value in _pairs(list(flags)):
        if name in _LISTS:
            result.setdefault(_LISTS[name], []).append(value)
        elif name in _MAPS:
            key, _, text = value.partition("=")
            result.setdefault(_MAPS[name], {})[key] = _boolean(text or "true") if name == "feature" else text
        else:
            result[name] = _boolean(value) if name in _BOOLEANS else value
    return result


def _pairs(words: list[str]) -> Iterator[tuple[str, str]]:
    while words:
        word = words.pop(0)
        name, equals, value = word.lstrip("-").partition("=")
        if not word.startswith("-"):
            continue
        if not word.startswith("--"):
            if name[:1] == "D":
                name, value = "debug", value or "true"
            elif name[:1] in _SHORT:
                value = word[2:].lstrip("=") or (words.pop(0) if words else "")
                name = _SHORT[name[:1]]
        elif not equals:
            value = "true" if name in _BOOLEANS else words.pop(0) if words else ""
        yield name, value


def _boolean(text: str) -> bool:
    """Return whether Go's strconv.ParseBool reads a text as true."""
    return text in logs.TRUE
