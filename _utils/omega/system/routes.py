"""The host names under which Traefik routes to a service.

Rule syntax: https://doc.traefik.io/traefik/reference/routing-configuration/http/routing/rules-and-priority/
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

EXTENSION = "x-ingress"  # of a service: a route, a list of routes, or NONE
NONE = "none"  # `deploy` must not give the service a name
HINT = f"write `{EXTENSION}: {{name: shop, port: 8000}}`"
BASIC_AUTH = "basic_auth"  # of a route: its users, separated by commas
# The hashes that Traefik checks: MD5, bcrypt and SHA-1, as `htpasswd` writes them.
BASIC_AUTH_USER = re.compile(r"[^\s:,]+:(\$+(apr1|1|2[abxy])\$|\{SHA\})[\w$./+=]+", re.ASCII)
# From salt/ingress: a servers transport, and the header of each response that a router has handled.
SELF_SIGNED, ROUTED_HEADER = "rpiomega-self-signed@file", "X-Rpiomega-Routed"
# Traefik's networks: for services that were created by hand, for the supervisors of apps, and one for each stack.
NETWORK, APPS_NETWORK, STACK_NETWORK_PREFIX = "traefik-public", "rpiomega-apps", "rpiomega-route-"
# The labels of our own containers. The owner's Traefik would by default create a route to each.
HIDDEN_CONTAINER = {"traefik.enable": "false"}
ADDRESS_LABEL = "rpiomega.address"  # see omega.apps.model.naming
INGRESS_STACK = "rpiomega-ingress"  # `ingress.stack` in salt/rpiomega/defaults.yaml
WEB_PORTS = (80, 443)  # the ingress and an owner's proxy compete for these
PUBLISHED_PORTS = {80: 5488, 443: 5489}  # Traefik's, on its node: `ingress.ports` in the same file
HTTP, HTTPS = "web", "websecure"  # the entry points for clients at home or on a VPN
ENTRY_POINTS = {HTTP: HTTP, HTTPS: HTTPS, "http": HTTP, "https": HTTPS, "web-secure": HTTPS, "secure": HTTPS}
# The entry points for all other clients, each with its private counterpart; see salt/ingress/access.sls.
PUBLIC_HTTP = "public-http"
PUBLIC_HTTPS = "public"
PUBLIC_ENTRY_POINTS = {PUBLIC_HTTP: HTTP, PUBLIC_HTTPS: HTTPS}
_RESERVED_ENTRY_POINTS = {"rpiomega-80", "rpiomega-443"}  # these get the connections of all clients
# Of a router on port 80 that takes precedence over the redirection to HTTPS, whose priority is in salt/ingress.
PLAIN_PRIORITY = 1_000_002
MAX_NAME_LENGTH = 253  # RFC 1035, section 2.3.4, as text
# Traefik ignores the case of a label's key, except for the router's name.
_RULE_LABEL = re.compile(r"traefik\.http\.routers\.[^.]+\.rule", re.IGNORECASE)
_ROUTER_LABEL = re.compile(r"traefik\.(http|tcp)\.routers\.([^.]+)\.(rule|entrypoints)", re.IGNORECASE)
_SERVICE_LABEL = re.compile(r"traefik\.(?:http|tcp)\.services\.([\w-]+)\..+", re.IGNORECASE)
_REFERENCE_LABEL = re.compile(
    r"traefik\.(http|tcp)\.\w+\.[^.]+\.((errors\.)?service|(weighted|mirroring|failover).*\.(service|fallback|name))",
    re.IGNORECASE,
)
_STRING = r'`[^`]*`|"(?:\\.|[^"\\])*"'
_MATCHER = re.compile(rf"(?P<matcher>\w+)\s*\((?P<arguments>(?:{_STRING}|[\s,])*)\)")
_TOKEN = re.compile(rf"{_MATCHER.pattern}|[!()]")  # the operators decide whether a matcher is negated
_HOST_MATCHERS = ("host", "hostheader", "hostsni")
_DNS_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST_NAME = re.compile(rf"(?:{_DNS_LABEL}\.)*(?![0-9]+$){_DNS_LABEL}")


@dataclass
class _Router:
    """An HTTP or TCP router. Labels whose keys differ only in case can give it several rules."""

    protocol: str
    name: str
    rules: list[str] = field(default_factory=list)
    entry_points: set[str] = field(default_factory=set)


def entries(extension: Any) -> list[Any]:
    """Return the routes in the value of an `x-ingress`, unchecked."""
    if extension == NONE:
        return []
    return extension if isinstance(extension, list) else [extension]


def problem(entry: Any) -> str:
    """Return what is wrong with one of `entries`, or ""."""
    if not isinstance(entry, dict) or set(entry) - {"scheme", "tls", "public", BASIC_AUTH} != {"name", "port"}:
        return "needs the keys name and port, and allows only scheme, tls, public and basic_auth besides"
    name = entry["name"]
    port = str(entry["port"])
    if not (isinstance(name, str) and re.fullmatch(_DNS_LABEL, name)):
        return "needs a name of lowercase letters, digits and -, without .local"
    if not (re.fullmatch("[1-9][0-9]*", port) and int(port) <= 65535):
        return "needs a port from 1 to 65535"
    for key in ("tls", "public"):
        if not isinstance(entry.get(key, False), bool):
            return f"needs true or false for {key}"
    if BASIC_AUTH in entry and not all(map(BASIC_AUTH_USER.fullmatch, str(entry[BASIC_AUTH]).split(","))):
        return f"needs USER:HASH for {BASIC_AUTH}, as `htpasswd -nB USER` prints it, with $$ for each $"
    return "" if entry.get("scheme", "http") in ("http", "https") else "needs the scheme http or https"


def extension_labels(service: str, extensions: list[Any], suffixes: list[str]) -> dict[str, str]:
    """Return Traefik's labels for the valid `entries` of a Swarm service. `suffixes`: of its names, such as .local."""
    labels = {}
    for number, extension in enumerate(extensions):
        router = service.replace(".", "-") + (f"-{number}" if number else "")
        rule = " || ".join(f"Host(`{extension['name']}{suffix}`)" for suffix in suffixes)
        server = f"traefik.http.services.{router}.loadbalancer.server"
        labels[f"traefik.http.routers.{router}.rule"] = rule
        labels[f"traefik.http.routers.{router}.service"] = router
        if extension.get("public"):
            labels[f"traefik.http.routers.{router}.entrypoints"] = PUBLIC_HTTPS
        login = {}
        if BASIC_AUTH in extension:
            login["middlewares"] = router
            middleware = f"traefik.http.middlewares.{router}.basicauth"
            labels[f"{middleware}.users"] = extension[BASIC_AUTH].replace("$$", "$")  # a stack's file is still escaped
            labels[f"{middleware}.removeheader"] = "true"  # an app with its own users would reject the password
            labels[f"traefik.http.routers.{router}.middlewares"] = router
        if not extension.get("tls", True):
            plain = {"rule": rule, "service": router, "entrypoints": HTTP, "priority": str(PLAIN_PRIORITY), **login}
            if extension.get("public"):
                plain["entrypoints"] = PUBLIC_HTTP
            labels.update({f"traefik.http.routers.{router}-plain.{key}": value for key, value in plain.items()})
        labels.update({f"{server}.{key}": str(extension[key]) for key in ("port", "scheme") if key in extension})
    return labels


def conditions(rule: str) -> frozenset[str]:
    """Return the conditions that a request must all meet: the parts of ``A && !B``, or else the whole rule."""
    if not re.fullmatch(r"\s*!?M(\s*&&\s*!?M)*\s*", _MATCHER.sub("M", rule)):
        return frozenset([rule])
    return frozenset(match[0] for match in re.finditer(f"!?{_MATCHER.pattern}", rule))


def paths(spec: dict[str, Any]) -> dict[str, str]:
    """Return {host name: a path that its router accepts} for the `hosts` of a service; "" if any path will do."""
    found: dict[str, str] = {}
    for key, rule in (spec.get("Labels") or {}).items():
        path = re.search(r"(?<!!)Path(?:Prefix)?\(`(/[\w./-]*)", rule, re.ASCII)
        for host in hosts({"Labels": {key: rule}}):
            found[host] = min(found.get(host, "~"), path[1] if path else "")
    return found


def urls(spec: dict[str, Any]) -> list[str]:
    """Return a URL for each of the `paths` of a service; none if Traefik ignores the service."""
    labels = spec.get("Labels") or {}
    routers = [key.removesuffix(".priority") for key, value in labels.items() if value == str(PLAIN_PRIORITY)]
    plain = hosts({"Labels": {f"{router}.rule": labels.get(f"{router}.rule", "") for router in routers}})
    found = {} if is_disabled(labels) else paths(spec)
    return [f"{'http' if host in plain else 'https'}://{host}{path}" for host, path in sorted(found.items())]


def public_rules(spec: dict[str, Any]) -> list[str]:
    """Return the rules of a service's HTTP routers that answer the Internet over HTTPS."""
    routers = [router for router in _routers(spec.get("Labels") or {}) if router.protocol == "http"]
    return [rule for router in routers if PUBLIC_HTTPS in router.entry_points for rule in router.rules]


def public_names(labels: Mapping[str, str]) -> set[str]:
    """Return the host names of the HTTP and TCP routers that answer the Internet; without one, the router's name."""
    names = set()
    for router in _routers(labels):
        if router.entry_points & PUBLIC_ENTRY_POINTS.keys():
            host_names = {name for rule in router.rules for name in host_arguments(rule)}
            names |= host_names or {router.name}
    return names


def entry_point_names(label_value: str) -> list[str]:
    """Return the names in the value of a router's label `entrypoints`."""
    return "".join(label_value.split()).split(",")


def hosts(spec: dict[str, Any]) -> list[str]:
    """Return the host names in the rules of a service's HTTP routers: lowercase, sorted, without duplicates.

    ``Host`` takes several names in Traefik v2, and one in v3. Negated matchers, ``HostRegexp``, wildcards, IP addresses
    and anything else that is not a host name (RFC 1123) are left out, so the result is safe in a file name or a URL.

    :param spec: the service's ``Spec`` in the Docker API; only ``Labels`` is read
    """
    rules = [rule for key, rule in (spec.get("Labels") or {}).items() if _RULE_LABEL.fullmatch(key)]
    names = {name for rule in rules for name in host_arguments(rule, ("host", "hostheader"))}
    return sorted(name for name in names if len(name) <= MAX_NAME_LENGTH and _HOST_NAME.fullmatch(name))


def is_disabled(labels: Mapping[str, str]) -> bool:
    """Return whether a service's labels tell Traefik to ignore it, in every spelling that they use."""
    values = [value.lower() for key, value in labels.items() if key.casefold() == "traefik.enable"]
    return bool(values) and all(value in ("false", "f", "0") for value in values)


def claimed_hosts(labels: Mapping[str, str]) -> set[str]:
    """Return the names, in lower case, whose requests the HTTP and TCP routers in these labels can receive."""
    return {name for _, rule in _rules(labels) for name in host_arguments(rule)} - {""}


def label_problems(services: Mapping[str, Mapping[str, str]]) -> Iterator[str]:
    """
    Yield a message with a hint for each label that reaches beyond a deployment's `claimed_hosts` and its own services.

    :param services: {service: its labels}
    """
    enabled = {name: labels for name, labels in services.items() if not is_disabled(labels)}
    own = {match[1] for labels in enabled.values() for match in map(_SERVICE_LABEL.fullmatch, labels) if match}
    for name, labels in enabled.items():
        for key, value in labels.items():
            # Traefik also reads `routers[NAME]`, and folds the case of other alphabets.
            if key.casefold().startswith("traefik") and (not key.isascii() or "[" in "".join(key.split(".")[:5])):
                yield f"service {name}: the label {key} is not supported; write traefik.PROTOCOL.SECTION.NAME.OPTION"
            target = re.sub("@(docker|swarm)$", "", value)
            if _REFERENCE_LABEL.fullmatch(key) and target not in own and not target.endswith("@internal"):
                hint = f"add the label traefik.http.services.{target}.loadbalancer.server.port"
                yield f"service {name}: {key} names a Traefik service that this project does not define; {hint}"
        if any(router.entry_points & _RESERVED_ENTRY_POINTS for router in _routers(labels)):
            yield f"service {name}: the entry points rpiomega-* are reserved; use {HTTPS} or {PUBLIC_HTTPS}"
        for router, rule in _rules(labels):
            if not _requires_host(rule):
                hint = "begin its rule with Host(`NAME.local`) &&"
                yield f"service {name}: router {router} could match the host names of other apps; {hint}"


def _rules(labels: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield (router, rule), except for routers that only have entry points of another installation."""
    for router in _routers(labels):
        if not router.entry_points or router.entry_points & {*ENTRY_POINTS, *PUBLIC_ENTRY_POINTS, ""}:
            for rule in router.rules:
                yield router.name, rule


def _routers(labels: Mapping[str, str]) -> list[_Router]:
    """Return the routers that have a rule or entry points; none if Traefik ignores the service."""
    if is_disabled(labels):
        return []
    routers: dict[str, _Router] = {}
    for match in filter(None, map(_ROUTER_LABEL.fullmatch, labels)):
        protocol, name, option = match.groups()
        router = routers.setdefault(f"{protocol}.{name}".lower(), _Router(protocol.lower(), name))
        if option.lower() == "rule":
            router.rules.append(labels[match[0]])
        else:
            router.entry_points.update(entry_point_names(labels[match[0]]))
    return list(routers.values())


def _requires_host(rule: str) -> bool:
    """Return whether a rule can match only if one of its matchers for literal host names does."""

    def kind(matcher: re.Match[str]) -> str:
        is_literal = all(re.fullmatch(r".[\w.:-]*.", text, re.ASCII) for text in re.findall(_STRING, matcher[2]))
        return " host " if matcher[1].lower() in _HOST_MATCHERS and is_literal else " other "

    def requires(node: ast.expr) -> bool:
        if isinstance(node, ast.BoolOp):
            return (any if isinstance(node.op, ast.And) else all)(map(requires, node.values))
        return isinstance(node, ast.Name) and node.id == "host"

    # A rule is an expression of Go, whose three operators have the precedence of Python's.
    text = _MATCHER.sub(kind, rule).replace("&&", " and ").replace("||", " or ").replace("!", " not ")
    try:
        return bool(re.fullmatch(r"[\w\s()]+", text)) and requires(ast.parse(f"({text})", mode="eval").body)
    except (SyntaxError, RecursionError, MemoryError):
        return False


def host_arguments(rule: str, matchers: tuple[str, ...] = _HOST_MATCHERS) -> list[str]:
    """Return the arguments of the matchers for host names that are not negated, as Traefik normalises them."""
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
        elif token["matcher"].lower() in matchers and not negated:
            names += [string[1:-1].lower().removesuffix(".") for string in re.findall(_STRING, token["arguments"])]
        negated = groups[-1]
    return names


def is_web_port(published: int | str | None) -> bool:
    """Return whether a published port, such as 80, "80" or "80/tcp", is one of the `WEB_PORTS`."""
    return str(published).removesuffix("/tcp") in map(str, WEB_PORTS)
