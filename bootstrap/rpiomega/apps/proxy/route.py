"""A route of the owner's proxy, whichever program that is."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace

from omega.system import routes

_UPSTREAM = re.compile(r"((?P<scheme>https?)://)?(?P<host>[\w.-]*)(:(?P<port>[0-9]{1,5}))?/?")
_HOST = re.compile(r"(?!localhost$)[a-z0-9-]*[a-z][a-z0-9-]*(\.[a-z0-9*-]+)*")  # SWAG writes `sonarr.*`
_PATH_PREFIX = re.compile(r"\^?(/(\\?[\w/%~@:,=-]|\\?\.(?![*+]))*)")
# The request headers that a proxy may set. Another one may be a login, or remove what a client has forged.
FORWARDING_HEADER = re.compile(
    r"accept-encoding|connection|early-data|(if-)?range|host|proxy|sec-websocket-\w+|upgrade|x-nginx-proxy|x-real-ip"
    r"|x-forwarded-(for|host|method|port|proto|protocol|scheme|server|ssl|uri)|x-original-(method|uri|url)|x-scheme",
    re.IGNORECASE,
)


@dataclass(frozen=True)
class Upstream:
    """Where a proxy sends requests.

    :param host: a container's name, or an address; "" if it is unknown, so that it may be any container
    :param port: 0 if it is unknown
    :param project: if the route is in the labels of the service `host`: that service's project
    :param has_path: the proxy puts a path in front of each request's
    """

    host: str = ""
    port: int = 0
    scheme: str = "http"
    project: str = ""
    has_path: bool = False

    @classmethod
    def parse(cls, url: str) -> Upstream:
        """Return the upstream of [SCHEME://]HOST[:PORT][/PATH]; an unknown one for any other text."""
        match = _UPSTREAM.match(url)
        assert match  # every part is optional
        rest = url[match.end() :]
        if rest and not (match["host"] and match[0].endswith("/")):
            return cls()
        scheme = match["scheme"] or "http"
        default = 443 if scheme == "https" else 80
        return cls(match["host"] or "localhost", int(match["port"] or default), scheme, has_path=bool(rest))


@dataclass(frozen=True)
class Route:
    """The requests for some host names, or for a part of their paths.

    :param upstream: None if the proxy answers by itself
    :param users: of its basic authentication, each as NAME:HASH
    :param guard: what else may keep clients out, as a phrase. Whatever is not understood counts
    :param obstacle: another reason why `x-ingress` cannot replace it
    :param is_partial: it has only some paths
    :param is_native: it is in Traefik's labels, which work unchanged in the ingress
    :param doubt: why the proxy may not do what the other fields say, as a clause
    :param paths: the path prefixes that its rules name
    :param is_private: some of its paths admit only private addresses, as the ingress does until a route is public
    :param scheme: http or https if it has the path / on port 80 or 443 of the machine; else ""
    """

    hosts: tuple[str, ...]
    upstream: Upstream | None
    users: tuple[str, ...] = field(default=(), repr=False)
    guard: str = ""
    obstacle: str = ""
    is_partial: bool = False
    is_native: bool = False
    doubt: str = ""
    paths: tuple[str, ...] = field(default=(), compare=False)
    is_private: bool = False
    scheme: str = field(default="", compare=False)

    def doubted(self, doubt: str) -> Route:
        """Return it with a `doubt`, unless that is "". The ingress then takes neither the route nor its labels."""
        return replace(self, doubt=self.doubt or doubt, is_native=False) if doubt else self

    @property
    def names(self) -> list[str]:
        """The names that it would have in the ingress: the first labels of its host names."""
        hosts = [host.removeprefix("www.") for host in self.hosts if _HOST.fullmatch(host)]
        return list(dict.fromkeys(host.partition(".")[0] for host in hosts))

    @property
    def is_protected(self) -> bool:
        """Whether it has a login, or may have one."""
        return bool(self.users or self.guard or self.doubt)

    @property
    def problem(self) -> str:
        """Why `x-ingress` cannot replace it, or ""."""
        if self.doubt:
            return self.doubt
        if self.guard:
            return f"the ingress lacks {self.guard}"
        if self.obstacle:
            return self.obstacle
        if not all(map(routes.BASIC_AUTH_USER.fullmatch, self.users)):
            return "the ingress checks only passwords that are hashed with bcrypt, MD5 or SHA-1"
        if not self.upstream:
            return "the proxy answers by itself"
        if self.is_partial:
            return "it routes by path"
        if not self.names:
            return "it has no host name"
        if self.upstream.has_path:
            return "its upstream has a path"
        return "" if self.upstream.port else "its upstream has no known port"


def unknown_routes(doubt: str) -> Route:
    """Return what stands for the routes that a proxy may have unseen: any container may have a login."""
    return Route((), Upstream(), doubt=doubt)


def not_understood(part: str) -> str:
    """Return the `Route.doubt` for a part of a proxy, such as "its command"."""
    return f"rpiomega does not understand {part}"


def combined(found: Iterable[Route]) -> list[Route]:
    """Return one route for each host name and upstream. It is partial unless all of the name's paths are alike."""
    by_host: dict[tuple[str, ...], list[Route]] = {}
    for route in found:
        for host in route.hosts or ("",):
            hosts: tuple[str, ...] = (host.lower(),) if host else ()
            by_host.setdefault(hosts, []).append(replace(route, hosts=hosts))
    result: list[Route] = []
    for hosts, parts in by_host.items():
        if any(part.upstream for part in parts):  # a second server with the name only redirects port 80, or refuses it
            parts = [part for part in parts if part.upstream or part.is_partial]
        result += _of_one_host(parts) if hosts else dict.fromkeys(parts)
    return result


def _of_one_host(parts: list[Route]) -> Iterator[Route]:
    guard = _guard_of(parts)
    doubt = max(part.doubt for part in parts)
    users = max(part.users for part in parts)
    upstreams = dict.fromkeys(part.upstream for part in parts)
    projects = {upstream.project for upstream in upstreams if upstream}  # in the ingress, a name belongs to one
    obstacle = max(part.obstacle for part in parts)
    is_partial = len(upstreams) > 1 or all(part.is_partial for part in parts)
    is_native = len(projects) == 1 and not doubt and all(part.is_native for part in parts)
    paths = tuple(sorted({path for part in parts for path in part.paths}))
    is_private = any(part.is_private for part in parts)
    for upstream in upstreams:
        if not upstream and len(upstreams) > 1:
            continue
        route = Route(parts[0].hosts, upstream, users, guard, obstacle, is_partial, is_native, doubt, paths, is_private)
        yield replace(route, scheme=_scheme_of(parts, upstream))


def _scheme_of(parts: list[Route], upstream: Upstream | None) -> str:
    """Return https if an upstream gets the path / by both schemes."""
    return max((part.scheme for part in parts if part.upstream == upstream and not part.is_partial), default="")


def _guard_of(parts: list[Route]) -> str:
    guard = max(part.guard for part in parts)
    if not guard and len({part.users for part in parts}) > 1:
        return "a login for only some of its requests"
    return guard


def path_prefixes(patterns: Iterable[str]) -> tuple[str, ...]:
    """Return the literal beginning of each word that is a path, or a pattern for paths."""
    matches = map(_PATH_PREFIX.match, patterns)
    return tuple(match[1].replace("\\", "") for match in matches if match)


def users_in(text: str) -> tuple[str, ...]:
    """Return NAME:HASH for each line of an htpasswd file."""
    lines = [line.strip() for line in text.splitlines()]
    return tuple(":".join(line.split(":")[:2]) for line in lines if line and not line.startswith("#"))


@dataclass(frozen=True)
class Directive:
    """A statement in a configuration of nginx or Caddy, with those in its block."""

    name: str
    arguments: tuple[str, ...] = ()
    block: tuple[Directive, ...] = ()


def named(directives: Iterable[Directive], *names: str) -> list[Directive]:
    """Return the directives that have one of these names."""
    return [directive for directive in directives if directive.name in names]


def descendants(directives: Iterable[Directive]) -> Iterator[Directive]:
    """Yield directives, and those in their blocks at any depth."""
    for directive in directives:
        yield directive
        yield from descendants(directive.block)
