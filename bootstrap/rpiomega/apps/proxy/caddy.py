"""Reads the routes of a Caddyfile, and of the labels for caddy-docker-proxy.

Syntax: https://caddyserver.com/docs/caddyfile/concepts and https://github.com/lucaslorentz/caddy-docker-proxy
"""

from __future__ import annotations

import base64
import binascii
import glob
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from omega.system.input_limits import MAX_DEPTH
from rpiomega.apps.proxy.configuration import MAX_WORDS, Configuration, check_depth
from rpiomega.apps.proxy.container import ProjectService, Unreadable
from rpiomega.apps.proxy.route import (
    FORWARDING_HEADER,
    Directive,
    Route,
    Upstream,
    descendants,
    named,
    not_understood,
    path_prefixes,
    unknown_routes,
)

_DEFAULT_FILE = "/etc/caddy/Caddyfile"
_TOKEN = re.compile(r'#.*|"(?:\\.|[^"\\])*"|`[^`]*`|\S+|\n')
_ARGUMENT = re.compile(r"\{args(?:\[(\d{1,3})\]|\.(\d{1,3}))\}")
_LABEL = re.compile(r"caddy(_\d+)?(\..+)?")
_OWN_CONTAINER = "this.container"  # in place of the template {{upstreams}}
_LOGINS = ("basic_auth", "basicauth")
# Each step doubles the time. `caddy hash-password` uses 14, which costs Traefik more than a second for each request.
MAX_BCRYPT_COST = 10
_BCRYPT_COST = re.compile(r":\$+2[abxy]\$+([0-9]{2})\$")
# These neither keep a client out, nor change where a request goes; nor does the definition of a matcher.
_HARMLESS = re.compile("@.*|encode|handle_errors|header|log|request_body|reverse_proxy|tls")
_GROUPS = ("handle", "handle_path", "route")
# The options that may be in their blocks, at any depth.
_KNOWN_OPTIONS = {
    "reverse_proxy": re.compile(
        r"flush_interval|header_(down|up)|health_\w+|lb_\w+|method|rewrite|transport|trusted_proxies|versions"
        r"|(dial|read|response_header|stream|write)_timeout|keepalive|tls|tls_(insecure_skip_verify|server_name)"
    ),
    "tls": re.compile("ca|ciphers|curves|dns|key_type|on_demand|propagation_(delay|timeout)|protocols|resolvers"),
}
_GLOBAL_OPTION = re.compile(
    r"acme_(ca|ca_root|dns)|admin|auto_https|debug|default_sni|email|grace_period|key_type|local_certs|log|metrics"
    r"|ocsp_stapling|persist_config|servers|skip_install_trust|client_ip_headers|protocols|timeouts|trusted_proxies"
)
_ADDRESS = re.compile(r"(https?://)?(?P<host>[^:/]*)(:(?P<port>\d{1,5}))?(?P<path>.*)", re.DOTALL)


def read(configuration: Configuration, containers: Iterable[ProjectService]) -> Iterator[Route]:
    """Yield the routes in a proxy's mounted Caddyfile and command, and in these containers' labels.

    :raises Unreadable: also for a configuration in JSON
    """
    proxy = configuration.proxy
    if short := re.search(r"reverse-proxy .*--from[ =](\S+) .*--to[ =](\S+)", proxy.command):
        yield from _of_site(Directive(short[1], (), (Directive("reverse_proxy", (short[2],)),)))
        return
    option = re.search(r"--(?:config|caddyfile-path)[ =](\S+)", proxy.command)
    path = option[1] if option else proxy.environment.get("CADDY_DOCKER_CADDYFILE_PATH", _DEFAULT_FILE)
    if path.endswith(".json"):
        raise Unreadable(f"{path} is no Caddyfile")
    if path != _DEFAULT_FILE and not configuration.read(path):
        raise Unreadable(f"{path} is not mounted")

    top = _imported(configuration, _files(configuration, path), {}, path)
    if top and top[0].name and not top[0].block:  # the only site needs no braces
        top = [replace(top[0], block=tuple(top[1:]))]
    labelled = {container: _label_tree(container.labels) for container in containers}
    everything = [*top, *(site for sites in labelled.values() for site in sites)]
    snippets = {item.name[1:-1]: item.block for item in everything if item.name.startswith("(")}
    for site in _imported(configuration, top, snippets, path):
        yield from _of_site(site)
    for container, sites in labelled.items():
        for site in _imported(configuration, sites, snippets, path):
            yield from (_at(container, route) for route in _of_site(site))


def of_labels(container: ProjectService) -> list[Route]:
    """Return the routes in a container's labels, without knowing its proxy."""
    sites = [site for site in _label_tree(container.labels) if site.name != "import"]
    return [_at(container, route) for site in sites for route in _of_site(site)]


def _at(container: ProjectService, route: Route) -> Route:
    if not route.upstream or route.doubt or route.upstream.host not in (_OWN_CONTAINER, ""):
        return route
    return replace(route, upstream=replace(route.upstream, host=container.name, project=container.project.name))


def _files(configuration: Configuration, pattern: str) -> list[Directive]:
    def variable(match: re.Match[str]) -> str:
        return configuration.variable(match[1], match[2] or "")

    directives = []
    for path, text in configuration.read(pattern).items():
        tokens = _TOKEN.findall(re.sub(r"\{\$(\w+)(?::([^{}]*))?\}", variable, text))
        configuration.count(len(tokens))
        configuration.variables.update(re.findall(r"\{env\.(\w+)\}", text))
        remaining = (token for token in [*tokens, "\n", "}"] if not token.startswith("#"))
        directives += _parse_block(path, remaining, depth=0)
        if next(remaining, None):
            raise Unreadable(f"{path} has too many closing braces")
    return directives


def _parse_block(path: str, tokens: Iterator[str], depth: int) -> list[Directive]:
    """Consume tokens up to the closing brace, and return their directives."""
    check_depth(path, depth)
    directives = []
    words: list[str] = []
    for token in tokens:
        if token == "\n" and words and words[-1].endswith(","):  # the addresses of a site go on
            continue
        if token not in ("{", "}", "\n"):
            words.append(token[1:-1] if token[0] in '"`' else token)
            continue
        if words or token == "{":
            name, *arguments = words or [""]
            block = _parse_block(path, tokens, depth + 1) if token == "{" else []
            directives.append(Directive(name, tuple(arguments), tuple(block)))
        if token == "}":
            return directives
        words = []
    raise Unreadable(f"{path} lacks a closing brace")


def _imported(
    configuration: Configuration,
    block: Sequence[Directive],
    snippets: Mapping[str, Sequence[Directive]],
    path: str,
    depth: int = 0,
) -> list[Directive]:
    """Return directives with snippets and mounted files in place of their imports. Other imports remain.

    :param path: of the main file
    """
    check_depth(path, depth)
    result = []
    for directive in block:
        if directive.name != "import" or not directive.arguments:
            inner = _imported(configuration, directive.block, snippets, path, depth + 1) if directive.block else ()
            result.append(replace(directive, block=tuple(inner)))
            continue
        source, *values = directive.arguments
        pattern = os.path.normpath(os.path.join(os.path.dirname(path), source))
        content = snippets.get(source) or _files(configuration, pattern)
        if content or glob.has_magic(source):
            content = [_with_values(configuration, item, values) for item in content]
            result += _imported(configuration, content, snippets, path, depth + 1)
        else:
            result.append(directive)
    return result


def _with_values(configuration: Configuration, directive: Directive, values: list[str]) -> Directive:
    """Return a directive with the arguments of its import in place of {args[N]}."""

    def value(match: re.Match[str]) -> str:
        index = int(match[1] or match[2])
        text = values[index] if index < len(values) else match[0]
        configuration.count(len(text))
        return text

    configuration.count(2 + len(directive.arguments))
    name, *arguments = [_ARGUMENT.sub(value, word) for word in (directive.name, *directive.arguments)]
    block = [_with_values(configuration, item, values) for item in directive.block]
    return Directive(name, tuple(arguments), tuple(block))


def _label_tree(labels: Mapping[str, str]) -> list[Directive]:
    """Return the sites that caddy-docker-proxy generates from a container's labels."""
    own = {tuple(key.split(".", MAX_DEPTH)): value for key, value in labels.items() if _LABEL.fullmatch(key)}

    def upstream(match: re.Match[str]) -> str:
        return f"{match[1] or 'http'}://{_OWN_CONTAINER}" + (f":{match[2]}" if match[2] else "")

    def directive(path: tuple[str, ...]) -> Directive:
        value = re.sub(r'\{\{\s*upstreams\s*"?(https?)?"?\s*(\d+)?\s*\}\}', upstream, own.get(path, ""))
        inner = sorted({key[: len(path) + 1] for key in own if key[: len(path)] == path and key != path})
        words = value.split()
        if len(path) > 1:
            words.insert(0, re.sub(r"^\d+_|_\d+$", "", path[-1]))
        name, *arguments = words or [""]
        return Directive(name, tuple(arguments), tuple(map(directive, inner)))

    return [directive(path) for path in sorted({key[:1] for key in own})]


def _of_site(site: Directive) -> Iterator[Route]:
    if site.name.startswith("("):  # a snippet
        return
    if not site.name:
        options = [*site.block, *(option for servers in named(site.block, "servers") for option in servers.block)]
        for option in options:
            if not _GLOBAL_OPTION.fullmatch(option.name):
                yield unknown_routes(not_understood(f"its global option `{option.name}`"))
        return
    if site.name == "import":
        raise Unreadable(f"{' '.join(site.arguments[:1])} is not mounted")

    hosts = []
    doubt = ""
    scheme = "https"
    for address in " ".join([site.name, *site.arguments]).replace(",", " ").split():
        match = _ADDRESS.fullmatch(address)
        assert match  # every part is optional
        hosts.append(match["host"])
        if address.startswith("http://") or match["port"] == "80":
            scheme = "http"  # the site's other names redirect from there
        if match["path"] or match["port"] not in (None, "80", "443"):
            doubt = f"the proxy has a site for only {address}"
    for route in _of_block(tuple(filter(None, hosts)), site.block):
        yield replace(route, is_partial=True).doubted(doubt) if doubt else replace(route, scheme=scheme)


def _of_block(hosts: tuple[str, ...], block: Sequence[Directive]) -> Iterator[Route]:
    """One site for a wildcard certificate has a `handle` for each name."""
    matchers = {item.name: _matched_hosts(item) for item in block if item.name.startswith("@")}
    by_host = []
    rest = []
    for item in block:
        if item.name == "handle" and item.arguments and matchers.get(item.arguments[0]):
            by_host.append(item)
        elif not matchers.get(item.name):
            rest.append(item)
    shared = [item for item in rest if item.name != "handle" or item.arguments]
    if len(by_host) * len(list(descendants(shared))) > MAX_WORDS:
        raise Unreadable(f"it has more than the limit of {MAX_WORDS} words, with what each `handle` inherits")
    for handle in by_host:
        yield from _of_hosts(matchers[handle.arguments[0]], [*shared, *handle.block])
    if not by_host or named(descendants(rest), "reverse_proxy"):
        yield from _of_hosts(hosts, rest)


def _matched_hosts(matcher: Directive) -> tuple[str, ...]:
    """Return the names of a matcher that has no other condition."""
    words = matcher.arguments
    if not words and len(matcher.block) == 1:
        words = (matcher.block[0].name, *matcher.block[0].arguments)
    return words[1:] if words[:1] == ("host",) else ()


def _access(block: list[Directive]) -> tuple[tuple[str, ...], str]:
    """Return `Route.users` and `Route.guard` for the directives of a site."""
    handlers = list(_handlers(block, is_partial=False))
    logins = [item for item, is_partial in handlers if item.name in _LOGINS and not is_partial]
    users = tuple(_user(line) for login in logins for line in login.block)
    if len(logins) > 1 or (logins and not users):
        return users, "the users of its login"
    others = [item for item, is_partial in handlers if item.name not in _LOGINS or is_partial]
    unknown = [item.name for item in others if not _HARMLESS.fullmatch(item.name)]
    unknown += _restrictions(block)
    return users, f"its `{unknown[0]}`" if unknown else ""


def _of_hosts(hosts: tuple[str, ...], block: list[Directive]) -> Iterator[Route]:
    users, guard = _access(block)
    handlers = _handlers(block, is_partial=False)
    proxies = [(directive, is_partial) for directive, is_partial in handlers if directive.name == "reverse_proxy"]
    if not proxies and hosts:
        yield Route(hosts, None)
    matchers = [item for item in descendants(block) if _has_matcher(item) or item.name.startswith(("@", "path"))]
    paths = path_prefixes(word for item in matchers for word in item.arguments)
    for directive, is_partial in proxies:
        obstacle = "it rewrites the requests" if named(directive.block, "rewrite", "method") else _slow_login(users)
        for upstream in _upstreams(directive):
            yield Route(hosts, upstream, users, guard, obstacle, is_partial, paths=paths)


def _slow_login(users: Iterable[str]) -> str:
    """Return the `Route.obstacle` of a login that is only fast because Caddy remembers the passwords; else ""."""
    costs = [int(match[1]) for match in map(_BCRYPT_COST.search, users) if match]
    if max(costs, default=0) <= MAX_BCRYPT_COST:
        return ""
    cause = f"the ingress would compute its password hash (bcrypt, cost {max(costs)}) for each request, which is slow"
    return f"{cause}; replace the hash with one from `htpasswd -nB USER`"


def _restrictions(block: list[Directive]) -> Iterator[str]:
    """Yield the parts of harmless directives that are not known to be harmless too."""
    for directive in descendants(block):
        if known := _KNOWN_OPTIONS.get(directive.name):
            yield from (option.name for option in descendants(directive.block) if not known.fullmatch(option.name))
        elif directive.name == "header_up" and not FORWARDING_HEADER.fullmatch("".join(directive.arguments[:1])):
            yield " ".join([directive.name, *directive.arguments[:1]])
        elif directive.name in _GROUPS and _has_matcher(directive):
            if not named(descendants(directive.block), "reverse_proxy"):  # it keeps these paths from the app
                yield f"{directive.name} {directive.arguments[0]}"
        elif directive.name.startswith("@"):
            conditions = {*directive.arguments[:1], *(item.name for item in directive.block)}
            yield from sorted(conditions - {"host", "path", "path_regexp"})


def _upstreams(directive: Directive) -> list[Upstream]:
    targets = directive.arguments[1:] if _has_matcher(directive) else directive.arguments
    upstreams = [Upstream.parse(target) for target in targets if target not in ("*", "/*")] or [Upstream()]
    if named(descendants(directive.block), "tls", "tls_insecure_skip_verify"):
        return [replace(upstream, scheme="https") for upstream in upstreams]
    return upstreams


def _handlers(block: Iterable[Directive], is_partial: bool) -> Iterator[tuple[Directive, bool]]:
    """Yield (directive, whether it applies to only some requests), with the content of groups in their place."""
    for directive in block:
        if directive.name in _GROUPS:
            yield from _handlers(directive.block, is_partial or _has_matcher(directive))
        else:
            yield directive, is_partial or _has_matcher(directive)


def _has_matcher(directive: Directive) -> bool:
    first = "".join(directive.arguments[:1])
    return first.startswith(("/", "@")) and first != "/*"


def _user(line: Directive) -> str:
    hashed = "".join(line.arguments)
    if not hashed.startswith("$"):  # before version 2.6, Caddy wanted the hash in base64
        try:
            hashed = base64.b64decode(hashed).decode(errors="replace")
        except binascii.Error, ValueError:
            hashed = ""
    return f"{line.name}:{hashed}"
