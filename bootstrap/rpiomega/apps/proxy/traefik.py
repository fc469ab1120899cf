"""Reads the routes of the owner's Traefik, from labels and from its file provider.

Options: https://doc.traefik.io/traefik/reference/routing-configuration/dynamic-configuration-methods/
"""

from __future__ import annotations

import functools
import os
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import yaml

from omega.system import limited_yaml, routes
from omega.system.input_limits import MAX_DEPTH
from rpiomega.apps.proxy.configuration import Configuration, check_depth
from rpiomega.apps.proxy.container import ProjectService, Unreadable
from rpiomega.apps.proxy.route import (
    FORWARDING_HEADER,
    Route,
    Upstream,
    not_understood,
    path_prefixes,
    unknown_routes,
    users_in,
)

Options = dict[str, str]  # {dotted key in lower case: value}; a list is joined with commas
_STATIC_FILES = ("/etc/traefik/traefik.*", "/traefik.*", "/root/.config/traefik.*")
_SUFFIXES = (".yml", ".yaml", ".toml")
_ONLY_HOSTS = re.compile(r"\s*Host\([^()]*\)\s*(\|\|\s*Host\([^()]*\)\s*)*")
_KNOWN_RULE = re.compile(r"([\s()|&]|(Host|Path|PathPrefix)\(([\s,]|`[^`]*`|\"[^\"]*\")*\))*")
# The options that neither keep a client out nor change where a request goes, or that this module takes into account.
_STATIC_OPTION = re.compile(
    r"(accesslog|api|certificatesresolvers|global|log|metrics|ping|serverstransport|tracing)(\..*)?|configfile"
    r"|providers\.docker(\.(defaultrule|endpoint|exposedbydefault|network|watch))?"
    r"|providers\.file\.(directory|filename|watch)"
    r"|entrypoints\.[^.]+\.(address|(forwardedheaders|http3|transport|http\.redirections)(\..*)?|http\.middlewares)"
    r"|entrypoints\.[^.]+\.http\.tls(\.certresolver|\.domains.*)?"
)
_DYNAMIC_OPTION = re.compile(
    r"|http(\.(middlewares|routers|services|serverstransports)(\..*)?)?|(tcp|udp)(\..*)?|tls(\.(certificates|stores).*)?"
    r"|tls\.options\.[^.]+\.(ciphersuites|curvepreferences|m(in|ax)version|snistrict|clientauth\..*)"
)
_ROUTER_OPTION = re.compile(r"entrypoints|middlewares|priority|rule|service|tls(\.(certresolver|domains.*|options))?")
_HARMLESS_MIDDLEWARE_OPTION = re.compile(
    r"(buffering|compress|inflightreq|ratelimit|redirectscheme|retry)(\..*)?"
    r"|headers\.(accesscontrol\w+|addvaryheader|browserxssfilter|contentsecuritypolicy|contenttypenosniff|framedeny"
    r"|customframeoptionsvalue|customresponseheaders\..*|(feature|permissions|referrer)policy|forcestsheader|sts\w+"
    rf"|hostsproxyheaders|sslproxyheaders\..*|sslredirect|customrequestheaders\.({FORWARDING_HEADER.pattern}))"
)
_LOGIN_OPTION = re.compile(r"basicauth\.(realm|removeheader|users|usersfile)")
_REWRITING_MIDDLEWARE = re.compile("(add|strip)prefix.*|redirectregex|replacepath.*")
_REMOTE_MIDDLEWARES = {"forwardauth", "plugin"}  # the ingress cannot reach the server, or lacks the code
MAX_CHAIN_LENGTH = 50


@dataclass(frozen=True)
class Installation:
    """The configuration of a Traefik.

    :param static: its own options
    :param files: the dynamic configuration of its file provider
    :param labels: that of all containers
    :param proxy: its files and its container, if they are known
    :param containers: those that it sees, if they are known
    """

    static: Options = field(default_factory=dict, repr=False)
    files: Options = field(default_factory=dict, repr=False)
    labels: Options = field(default_factory=dict, repr=False)
    proxy: Configuration | None = None
    containers: Sequence[ProjectService] = ()

    @functools.cached_property
    def entry_points(self) -> dict[str, Options]:
        """The options of each entry point."""
        return _sections(self.static, "entrypoints")

    @functools.cached_property
    def wants_client_certificates(self) -> bool:
        """Whether any of its TLS options asks for them."""
        return any(".clientauth." in key for key in self.files)

    @functools.cached_property
    def _file_services(self) -> dict[str, Options]:
        return _sections(self.files, "http.services")

    @functools.cached_property
    def _middlewares(self) -> dict[str, dict[str, Options]]:
        return {"file": _sections(self.files, "http.middlewares"), "docker": _sections(self.labels, "http.middlewares")}

    def is_on_web_ports(self, router: Options) -> bool:
        """Return whether one of a router's entry points has port 80 or 443 on all addresses, as far as is known."""
        if not self.proxy:
            return True
        addresses = {f"{host}:{port}" for host in ("", "0.0.0.0", "[::]") for port in self.proxy.proxy.web_ports}
        names = _items(router.get("entrypoints", "").lower()) or list(self.entry_points)
        used = {self.entry_points.get(name, {}).get("address", "").removesuffix("/tcp") for name in names} - {""}
        return not used or bool(used & addresses)

    def scheme(self, router: Options) -> str:
        """Return `Route.scheme` for a router. An entry point's TLS applies to all of its routers."""
        if not self.is_on_web_ports(router):
            return ""
        names = _items(router.get("entrypoints", "").lower()) or list(self.entry_points)
        settings = [item for name in names for item in self.entry_points.get(name, {}).items()]
        keys = [key.removeprefix("http.") for key, value in [*router.items(), *settings] if value != "false"]
        return "https" if any(key.partition(".")[0] == "tls" for key in keys) else "http"

    def upstreams(self, reference: str) -> list[Upstream]:
        """Return the servers of the service NAME, from labels, or NAME@file; an unknown one if it is not defined."""
        name = reference.removesuffix("@file")
        if name != reference:
            service = self._file_services.get(name, {})
            return [*map(Upstream.parse, _items(service.get("loadbalancer.servers.url", "")))] or [Upstream()]
        found = []
        for container in self.containers:
            if service := _sections(options_of([container.labels]), "http.services").get(name, {}):
                found.append(_labelled_upstream(container, service))
        return found or [Upstream()]

    def middleware(self, reference: str, provider: str) -> Options:
        """Return the options of NAME[@PROVIDER]; none if it is not defined. `provider`: that of the reference."""
        name, _, other = reference.lower().partition("@")
        return self._middlewares.get(other or provider, self._middlewares["docker"]).get(name, {})

    def middlewares(self, references: str, provider: str) -> list[tuple[str, Options]]:
        """Return (reference, options) for a router's list of middlewares, with the members in place of a chain."""
        pending = [(reference, provider) for reference in _items(references)]
        found = []
        for reference, origin in pending:
            options = self.middleware(reference, origin)
            if "chain.middlewares" in options and len(pending) < MAX_CHAIN_LENGTH:
                origin_of_chain = reference.partition("@")[2] or origin
                pending.extend((member, origin_of_chain) for member in _items(options["chain.middlewares"]))
            else:
                found.append((reference, options))
        return found

    def middlewares_of_entry_points(self, router: Options) -> list[tuple[str, Options]]:
        """Return the `middlewares` that apply to a router without its naming them."""
        used = _items(router.get("entrypoints", "").lower())
        found = []
        for name, options in self.entry_points.items():
            if name in used or not used:
                found += self.middlewares(options.get("http.middlewares", ""), "file")
        return found


def read(configuration: Configuration, containers: Iterable[ProjectService]) -> Iterator[Route]:
    """Yield the routes of a Traefik that sees these containers. Raise Unreadable."""
    proxy = configuration.proxy
    static = _static_options(configuration)
    needs_label = static.get("providers.docker.exposedbydefault", "true").lower() != "true"
    containers = [item for item in containers if not needs_label or "enable" in options_of([item.labels])]
    files = _dynamic_options(configuration, static)
    labels = options_of(item.labels for item in containers)
    installation = Installation(static, files, labels, configuration, containers)

    unknown = [key for key in static if not (_STATIC_OPTION.fullmatch(key) or _DYNAMIC_OPTION.fullmatch(key))]
    unknown += [key for key in files if not _DYNAMIC_OPTION.fullmatch(key)]
    if unknown:
        yield unknown_routes(not_understood(f"its option {unknown[0]}"))
    yield from _of_files(installation)
    for container in containers:
        neighbours = [item.labels for item in containers if item.project is container.project and item is not proxy]
        is_native = _is_native(container, installation, Installation(labels=options_of(neighbours)))
        is_native = is_native and container is not proxy
        for route in of_labels(container, installation):
            yield replace(route, is_native=is_native and not route.doubt)


def options_of(all_labels: Iterable[Mapping[str, str]]) -> Options:
    """Return the dynamic configuration in the labels of some containers."""
    options: Options = {}
    for labels in all_labels:
        if not routes.is_disabled(labels):
            lowered = {key.lower(): value for key, value in labels.items()}
            options |= {key.removeprefix("traefik."): lowered[key] for key in lowered if key.startswith("traefik.")}
    return options


def of_labels(container: ProjectService, installation: Installation) -> Iterator[Route]:
    """Yield the routes in a container's labels."""
    options = options_of([container.labels])
    services = _sections(options, "http.services")
    routers = _sections(options, "http.routers")
    if not routers and options.get("enable") and not _sections(options, "tcp.routers"):
        routers = {"default": {}}  # Traefik creates one, with its `defaultRule`
    for router in routers.values():
        target = router.get("service", min(services, default="")).lower().removesuffix("@docker")
        upstreams: list[Upstream | None]
        if target.endswith("@internal"):
            upstreams = [None]
        elif target in services or not target:
            upstreams = [_labelled_upstream(container, services.get(target, {}))]
        else:  # the route depends on this container's labels, and its login protects another one
            upstreams = [Upstream(container.name, project=container.project.name), *installation.upstreams(target)]
        for upstream in upstreams:
            yield from _of_router(router, upstream, installation, "docker")
    for protocol in ("tcp", "udp"):
        if _sections(options, f"{protocol}.routers"):
            upstream = Upstream(container.name, project=container.project.name)
            yield Route((), upstream, obstacle=f"it forwards {protocol.upper()}")


def missing_in(installation: Installation, container: ProjectService) -> str:
    """Return what the ingress lacks for a container's labels, as a phrase, or "". `installation`: what it defines."""
    for router in _sections(options_of([container.labels]), "http.routers").values():
        for reference, options in installation.middlewares(router.get("middlewares", ""), "docker"):
            if not options and not re.fullmatch("rpiomega-.*@file", reference):
                return f"the middleware {reference}"
        entry_points = _items(router.get("entrypoints", ""))
        if entry_points and not {*routes.ENTRY_POINTS, *routes.PUBLIC_ENTRY_POINTS}.intersection(entry_points):
            return f"the entry point {entry_points[0]}"
        if "tls.options" in router and router["tls.options"].endswith("@file"):
            return f"the TLS options {router['tls.options']}"
    return ""


def _is_native(container: ProjectService, old: Installation, project: Installation) -> bool:
    """Return whether a container's labels do the same in the ingress, which has only its `project`'s definitions."""
    options = options_of([container.labels])
    routers = _sections(options, "http.routers").values()
    if not routers or missing_in(project, container) or any(routes.label_problems({"": container.labels})):
        return False
    if old.wants_client_certificates or any(re.search(r"\.usersfile$|^(tcp|udp)\.", key) for key in options):
        return False
    for router in routers:
        own = {_kind(item) for _, item in project.middlewares(router.get("middlewares", ""), "docker")}
        is_lossless = all(_is_harmless(item) for _, item in old.middlewares_of_entry_points(router))
        is_private = routes.ENTRY_POINTS.keys() >= {*_items(router.get("entrypoints", ""))}
        if own & _REMOTE_MIDDLEWARES or not is_lossless or not is_private or "rule" not in router:
            return False
    return True


def _labelled_upstream(container: ProjectService, service: Options) -> Upstream:
    port = service.get("loadbalancer.server.port", str(min(container.exposed, default=0)))
    scheme = service.get("loadbalancer.server.scheme", "http")
    is_known = port.isdigit() and scheme in ("http", "https") and "loadbalancer.server.url" not in service
    return Upstream(container.name, int(port) if is_known else 0, scheme, container.project.name)


def _of_files(installation: Installation) -> Iterator[Route]:
    for router in _sections(installation.files, "http.routers").values():
        target = router.get("service", "").lower().removesuffix("@file")
        upstreams = [None] if target.endswith("@internal") else installation.upstreams(f"{target}@file")
        for upstream in upstreams:
            yield from _of_router(router, upstream, installation, "file")
    for protocol in ("tcp", "udp"):
        for name in _sections(installation.files, f"{protocol}.routers"):
            yield Route((), None, obstacle=f"the router {name} forwards {protocol.upper()}")


def _of_router(
    router: Options, upstream: Upstream | None, installation: Installation, provider: str
) -> Iterator[Route]:
    """Yield the route of an HTTP router, unless that only redirects to HTTPS."""
    own = installation.middlewares(router.get("middlewares", ""), provider)
    entry_points = _items(router.get("entrypoints", ""))
    is_plain = {routes.ENTRY_POINTS.get(name) for name in entry_points} == {routes.HTTP}
    if is_plain and any(_kind(options) == "redirectscheme" for _, options in own):
        return

    rule = router.get("rule", "")
    paths = path_prefixes(re.split('[`"]', rule))
    route = Route(tuple(routes.host_arguments(rule)), upstream, is_partial=not _ONLY_HOSTS.fullmatch(rule), paths=paths)
    for reference, options in [*installation.middlewares_of_entry_points(router), *own]:
        route = _with_middleware(route, reference, options, installation.proxy)
    route = _with_restrictions(route, router, installation)
    yield replace(route, scheme=installation.scheme(router))
    if installation.proxy and rule and not route.hosts and (route.is_protected or not upstream):
        yield unknown_routes("a router of the proxy may guard a part of every host name")


def _with_restrictions(route: Route, router: Options, installation: Installation) -> Route:
    """Return a route with what may keep clients out of its router, besides the middlewares."""
    foreign = set(_items(router.get("entrypoints", ""))) - routes.ENTRY_POINTS.keys()
    if not installation.proxy:  # the labels may be meant for the ingress
        foreign -= routes.PUBLIC_ENTRY_POINTS.keys()
    if foreign:
        route = replace(route, guard=route.guard or f"its entry point {min(foreign)}")
    if not _KNOWN_RULE.fullmatch(router.get("rule", "")):
        route = replace(route, guard="the conditions in its rule")
    for option in router:
        if not _ROUTER_OPTION.fullmatch(option):
            route = route.doubted(not_understood(f"the option {option} of its router"))
    if not installation.is_on_web_ports(router):
        route = route.doubted("its entry point has another address than port 80 or 443 of the machine")
    if installation.wants_client_certificates or ("tls.options" in router and not installation.proxy):
        route = replace(route, guard="its TLS options, which may ask for a client certificate")
    return route


def _is_harmless(middleware: Options) -> bool:
    return bool(middleware) and all(map(_HARMLESS_MIDDLEWARE_OPTION.fullmatch, middleware))


def _with_middleware(route: Route, reference: str, options: Options, proxy: Configuration | None) -> Route:
    kind = _kind(options)
    if _is_harmless(options):
        return route
    if _REWRITING_MIDDLEWARE.fullmatch(kind):
        return replace(route, obstacle=f"its middleware {reference} changes the path")
    if kind == "basicauth" and not route.users and all(map(_LOGIN_OPTION.fullmatch, options)):
        users = _items(options.get("basicauth.users", ""))
        if proxy and "basicauth.usersfile" in options:
            users += users_in("\n".join(proxy.read(os.path.join("/", options["basicauth.usersfile"])).values()))
        if users:
            return replace(route, users=tuple(users))
    return replace(route, guard=f"its middleware {reference} ({kind or 'not defined'})")


def _kind(middleware: Options) -> str:
    """Return a middleware's type, such as basicauth; "" if it has none, or several."""
    kinds = {key.partition(".")[0] for key in middleware}
    return kinds.pop() if len(kinds) == 1 else ""


def _static_options(configuration: Configuration) -> Options:
    """Return the options of all three sources. Traefik uses only one, so this errs on the side of more logins."""
    proxy = configuration.proxy
    variables = {key.lower().replace("_", "."): value for key, value in proxy.environment.items()}
    options = {key.removeprefix("traefik."): value for key, value in variables.items() if key.startswith("traefik.")}
    for argument in re.split(r"(?:^| )--", proxy.command.removeprefix("traefik"))[1:]:
        key, has_value, value = re.sub("[= ]", "=", argument, count=1).partition("=")
        options[key.lower()] = value if has_value else "true"
    if not re.match("(traefik)? ?(--|$)", proxy.command):
        raise Unreadable("its command has more than options")
    for pattern in _STATIC_FILES:
        options |= _load(configuration, pattern)
    if path := options.get("configfile"):
        options |= _load_mounted(configuration, path)
    return options


def _dynamic_options(configuration: Configuration, static: Options) -> Options:
    """Return the options of the file provider."""
    files: Options = {}
    if directory := static.get("providers.file.directory"):
        for pattern in ("*ml", "*/*ml", "*/*/*ml"):
            files |= _load(configuration, os.path.join("/", directory, pattern))
    if filename := static.get("providers.file.filename"):
        options = _load_mounted(configuration, filename)  # it may be the file that also has the static options
        files |= {key: value for key, value in options.items() if not _STATIC_OPTION.fullmatch(key)}
    return files


def _load_mounted(configuration: Configuration, name: str) -> Options:
    path = os.path.join("/", name)
    if not path.endswith(_SUFFIXES) or not configuration.read(path):
        raise Unreadable(f"{path} is no mounted YAML or TOML file")
    return _load(configuration, path)


def _load(configuration: Configuration, pattern: str) -> Options:
    """Return the options in the YAML and TOML files that match a pattern."""
    values: dict[str, list[str]] = {}
    for path, text in configuration.read(pattern).items():
        if not path.endswith(_SUFFIXES):
            continue
        # The files are Go templates. Variables are the common use, besides the braces in `defaultRule`.
        filled = re.sub(r'\{\{\s*env ["`](\w+)["`]\s*\}\}', lambda match: configuration.variable(match[1]), text)
        for key, value in _flattened(_parse(path, filled), "", path, depth=0):
            configuration.count(1)
            values.setdefault(key, []).append(value)
    return {key: ",".join(items) for key, items in values.items()}


def _parse(path: str, text: str) -> Any:
    try:
        return tomllib.loads(text) if path.endswith(".toml") else yaml.load(text, limited_yaml.Loader)
    except limited_yaml.LimitExceeded as error:
        raise Unreadable(f"{path}: {error.problem}") from None
    except RecursionError:
        raise Unreadable(f"{path} is nested deeper than the limit of {MAX_DEPTH} levels") from None
    except ValueError, yaml.YAMLError:  # the message may quote a secret
        raise Unreadable(f"{path} is a template, or invalid") from None


def _flattened(value: Any, key: str, path: str, depth: int) -> Iterator[tuple[str, str]]:
    check_depth(path, depth)
    if isinstance(value, list):
        for item in value:
            yield from _flattened(item, key, path, depth + 1)
    elif isinstance(value, dict) and value:
        for name, item in value.items():
            yield from _flattened(item, f"{key}.{name}".lower().removeprefix("."), path, depth + 1)
    else:
        yield key, str(value or "")


def _sections(options: Options, prefix: str) -> dict[str, Options]:
    """Return {NAME: {OPTION: value}} for the keys PREFIX.NAME.OPTION. Indexed keys become one list."""
    sections: dict[str, Options] = {}
    for key, value in options.items():
        if key.startswith(f"{prefix}."):
            name, _, option = re.sub(r"\[\d+\]", "", key.removeprefix(f"{prefix}.")).partition(".")
            section = sections.setdefault(name, {})
            section[option] = f"{section[option]},{value}" if option in section else value
    return sections


def _items(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]
