"""The host names under which Traefik routes to a service.

Rule syntax: https://doc.traefik.io/traefik/reference/routing-configuration/http/routing/rules-and-priority/
"""

from __future__ import annotations

import re
from typing import Any

EXTENSION = "x-ingress"  # of a service: a route, or a list of routes
HINT = f"write `{EXTENSION}: {{name: shop, port: 8000}}`"
# From salt/ingress: Traefik's network, a servers transport, and the header of each response that a router has handled.
NETWORK, SELF_SIGNED, ROUTED_HEADER = "traefik-public", "rpiomega-self-signed@file", "X-Rpiomega-Routed"
MAX_NAME_LENGTH = 253  # RFC 1035, section 2.3.4, as text
# Traefik ignores the case of a label's key, except for the router's name.
_RULE_LABEL = re.compile(r"traefik\.http\.routers\.[^.]+\.rule", re.IGNORECASE)
_STRING = r'`[^`]*`|"[^"]*"'
# A matcher with its arguments, or one of the operators that decide whether a matcher is negated.
_TOKEN = re.compile(rf"(?P<matcher>\w+)\s*\((?P<arguments>(?:{_STRING}|[\s,])*)\)|[!()]")
_DNS_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST_NAME = re.compile(rf"(?:{_DNS_LABEL}\.)*(?![0-9]+$){_DNS_LABEL}")


def entries(extension: Any) -> list[Any]:
    """Return the routes in the value of an `x-ingress`, unchecked."""
    return extension if isinstance(extension, list) else [extension]


def problem(entry: Any) -> str:
    """Return what is wrong with one of `entries`, or ""."""
    if not isinstance(entry, dict) or set(entry) - {"scheme"} != {"name", "port"}:
        return "needs the keys name and port, and allows only scheme besides"
    name, port = entry["name"], str(entry["port"])
    if not (isinstance(name, str) and re.fullmatch(_DNS_LABEL, name)):
        return "needs a name of lowercase letters, digits and -, without .local"
    if not (re.fullmatch("[1-9][0-9]*", port) and int(port) <= 65535):
        return "needs a port from 1 to 65535"
    return "" if entry.get("scheme", "http") in ("http", "https") else "needs the scheme http or https"


def paths(spec: dict[str, Any]) -> dict[str, str]:
    """Return {host name: a path that its router accepts} for the `hosts` of a service; "" if any path will do."""
    found: dict[str, str] = {}
    for key, rule in (spec.get("Labels") or {}).items():
        path = re.search(r"(?<!!)Path(?:Prefix)?\(`(/[\w./-]*)", rule, re.ASCII)
        for host in hosts({"Labels": {key: rule}}):
            found[host] = min(found.get(host, "~"), path[1] if path else "")
    return found


def hosts(spec: dict[str, Any]) -> list[str]:
    """Return the host names in the rules of a service's HTTP routers: lowercase, sorted, without duplicates.

    ``Host`` takes several names in Traefik v2, and one in v3. Negated matchers, ``HostRegexp``, wildcards, IP addresses
    and anything else that is not a host name (RFC 1123) are left out, so the result is safe in a file name or a URL.

    :param spec: the service's ``Spec`` in the Docker API; only ``Labels`` is read
    """
    rules = [rule for key, rule in (spec.get("Labels") or {}).items() if _RULE_LABEL.fullmatch(key)]
    names = {name.lower().removesuffix(".") for rule in rules for name in _host_arguments(rule)}
    return sorted(name for name in names if len(name) <= MAX_NAME_LENGTH and _HOST_NAME.fullmatch(name))


def _host_arguments(rule: str) -> list[str]:
    """Return the arguments of the ``Host`` matchers (in v2 also ``HostHeader``) that are not negated."""
    names = []
    groups = [False]  # for each open parenthesis, whether its content is negated
    negated = False
    for token in _TOKEN.finditer(rule):
        if token[0] == "!":
            negated = not negated
            continue
        if token[0] == "(":
            groups.append(negated)
        elif token[0] == ")":
            groups = groups[:-1] or [False]
        elif token["matcher"].lower() in ("host", "hostheader") and not negated:
            names += [string[1:-1] for string in re.findall(_STRING, token["arguments"])]
        negated = groups[-1]
    return names
