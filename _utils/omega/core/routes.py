"""The host names under which Traefik routes to a service.

Rule syntax: https://doc.traefik.io/traefik/reference/routing-configuration/http/routing/rules-and-priority/
"""

from __future__ import annotations

import re
from typing import Any

MAX_NAME_LENGTH = 253  # RFC 1035, section 2.3.4, as text
# Traefik ignores the case of a label's key, except for the router's name.
_RULE_LABEL = re.compile(r"traefik\.http\.routers\.[^.]+\.rule", re.IGNORECASE)
_STRING = r'`[^`]*`|"[^"]*"'
# A matcher with its arguments, or one of the operators that decide whether a matcher is negated.
_TOKEN = re.compile(rf"(?P<matcher>\w+)\s*\((?P<arguments>(?:{_STRING}|[\s,])*)\)|[!()]")
_DNS_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST_NAME = re.compile(rf"(?:{_DNS_LABEL}\.)*(?![0-9]+$){_DNS_LABEL}")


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
