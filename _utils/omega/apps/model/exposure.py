"""
What a deployment's routes give to the Internet, and whether other routes may give more. Pure functions.

Rules and middlewares cannot be compared in general, so a change counts as wider unless it is known not to be.
Labels: https://doc.traefik.io/traefik/reference/routing-configuration/other-providers/swarm/
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from omega.apps.model import naming
from omega.apps.records import supervisor_service
from omega.apps.records.record_store import AppRecord, AppRoutes, DeploymentRecord
from omega.system import routes

_LABEL = re.compile(r"traefik\.(http|tcp)\.(router|service|middleware)s\.([^.]+)\.(.+)")
_PORT = "loadbalancer.server.port"
_REFERENCE = re.compile(r".*\.(middlewares(\[\d+\])?|service|fallback|name)")  # as in `chain.middlewares`
# These middlewares let no request reach more. Others can: `stripprefix` turns /share/admin into /admin.
_RESTRICTING = re.compile(r"((basic|digest|forward)auth|ip(allow|white)list|ratelimit|inflight\w+|compress)(\..+)?")
# These options of a router decide only about its certificate, or have a field in `_PublicRouter`.
_KNOWN_OPTIONS = re.compile(r"rule|entrypoints|middlewares|service|priority|tls|tls\.(certresolver|domains).*")

Options = frozenset[tuple[str, str]]  # (option, value); labels that differ only in case repeat an option


@dataclass(frozen=True)
class _Definition:
    """A router, service or middleware of Traefik (`section`), from the labels of the Swarm service `holder`."""

    holder: str
    protocol: str
    section: str
    name: str


_Definitions = dict[_Definition, set[tuple[str, str]]]


@dataclass(frozen=True)
class _PublicRouter:
    """A router that answers the Internet at `host`, with definitions in place of the names that it refers to."""

    host: str
    conditions: frozenset[str]
    entry_points: frozenset[str]
    priority: str
    middlewares: tuple[Options, ...]
    target: Options
    other_options: Options

    def matches_no_more_than(self, old: _PublicRouter) -> bool:
        return self.host == old.host and self.conditions >= old.conditions and self.entry_points <= old.entry_points

    def serves_no_more_than(self, old: _PublicRouter) -> bool:
        kept = tuple(item for item in self.middlewares if item in old.middlewares or not _only_restricts(item))
        return kept == old.middlewares and self.target == old.target and self.other_options == old.other_options


def widened(name: str, current: DeploymentRecord | None, target: DeploymentRecord) -> set[str]:
    """Return the host names at which the `target` of the deployment `name` may give the Internet more."""
    before = set(_public_routers(name, current)) if current else set()
    after = set(_public_routers(name, target))
    hosts = set()
    for router in after:
        rivals = _at_host(before, router.host)
        if rivals == _at_host(after, router.host):
            continue
        is_matched = any(router.matches_no_more_than(old) for old in rivals)
        # Any of them may have had these requests, such as one that asked for a login at /admin.
        is_guarded = all(router.serves_no_more_than(old) for old in rivals)
        if not is_matched or not is_guarded:
            hosts.add(router.host)
    return hosts


def made_private(app_routes: AppRoutes) -> AppRoutes:
    """Return the same routes, of which none answers the Internet."""
    entries = [{key: value for key, value in entry.items() if key != "public"} for entry in app_routes.entries]
    labels = dict(app_routes.labels)
    for key, value in labels.items():
        if key.lower().endswith(".entrypoints"):
            names = [routes.PUBLIC_ENTRY_POINTS.get(name, name) for name in routes.entry_point_names(value)]
            labels[key] = ",".join(names)
    return AppRoutes(labels, entries)


def _at_host(routers: set[_PublicRouter], host: str) -> set[_PublicRouter]:
    """Ignore the domain, because `x-ingress` names a host without one."""
    return {router for router in routers if router.host.partition(".")[0] == host.partition(".")[0]}


def _only_restricts(middleware: Options) -> bool:
    return all(_RESTRICTING.fullmatch(option) for option, _ in middleware)


def _public_routers(name: str, record: DeploymentRecord) -> Iterator[_PublicRouter]:
    definitions = _read_definitions(name, record)
    for router, options in definitions.items():
        entry_points = frozenset(_names(options, "entrypoints")).intersection(routes.PUBLIC_ENTRY_POINTS)
        if router.section != "router" or not entry_points:
            continue
        rule = " || ".join(_values(options, "rule"))
        # A router that names no service gets that of its Swarm service.
        beside = [item.name for item in definitions if item.section == "service" and item.holder == router.holder]
        target = _resolve(definitions, "service", _names(options, "service") or beside)
        middlewares = [_resolve(definitions, "middleware", [item]) for item in _names(options, "middlewares")]
        for host in routes.host_arguments(rule) or [router.name]:
            yield _PublicRouter(
                host=host,
                conditions=routes.conditions(rule),
                entry_points=entry_points,
                priority=",".join(_values(options, "priority")),
                middlewares=tuple(middlewares),
                target=target,
                other_options=frozenset(item for item in options if not _KNOWN_OPTIONS.fullmatch(item[0])),
            )


def _read_definitions(name: str, record: DeploymentRecord) -> _Definitions:
    definitions: _Definitions = {}
    for holder, labels in _labels_by_service(name, record).items():
        if routes.is_disabled(labels):
            continue
        for key, value in labels.items():
            if match := _LABEL.fullmatch(key.lower()):
                protocol, section, defined, option = match.groups()
                options = definitions.setdefault(_Definition(holder, protocol, section, defined), set())
                options.add((option, _destination(record, holder, value) if option == _PORT else value))
    return definitions


def _labels_by_service(name: str, record: DeploymentRecord) -> dict[str, dict[str, str]]:
    """Return the labels of each Swarm service, merged in the order of `omega.stacks.routing`."""
    if isinstance(record, AppRecord):
        expanded = routes.extension_labels(supervisor_service.name_of(name), record.routes.entries, [""])
        return {naming.SUPERVISOR: expanded | record.routes.labels}
    found = {}
    for holder, service in record.services.items():
        expanded = routes.extension_labels(f"{name}_{holder}", routes.entries(service.get(routes.EXTENSION, [])), [""])
        found[holder] = service.get("labels", {}) | expanded | service.get("deploy", {}).get("labels", {})
    return found


def _destination(record: DeploymentRecord, holder: str, port: str) -> str:
    """Return SERVICE:PORT. The same port of a supervisor may lead elsewhere in each version."""
    forwards = record.version.forwards if isinstance(record, AppRecord) else []
    for number, forward in enumerate(forwards, naming.FIRST_FORWARD_PORT):
        if str(number) == port:
            return f"{forward.service}:{forward.port}"
    return f"{holder}:{port}"


def _resolve(definitions: _Definitions, section: str, names: list[str]) -> Options:
    """Return the options of these services or middlewares, and of those that they refer to."""
    found = set()
    references = [(section, name) for name in names]
    for kind, name in references:  # the list grows
        own_name = re.sub("@(docker|swarm)$", "", name.lower())
        options = set()
        for item in definitions:
            if item.section == kind and item.name == own_name:
                options |= definitions[item]
        found |= options or {("defined elsewhere", own_name)}
        for option, _ in options:
            if _REFERENCE.fullmatch(option):
                referred = "middleware" if ".middlewares" in option else "service"
                references += {(referred, other) for other in _names(options, option)}.difference(references)
    return frozenset(found)


def _values(options: set[tuple[str, str]], option: str) -> list[str]:
    return sorted(value for key, value in options if key == option)


def _names(options: set[tuple[str, str]], option: str) -> list[str]:
    return [name for value in _values(options, option) for name in routes.entry_point_names(value) if name]
