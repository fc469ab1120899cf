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

from rpiomega.apps.proxy.container import Container, Unreadable
from rpiomega.apps.proxy.route import Directive, Route, Upstream, descendants, named

MAX_IMPORT_DEPTH = 10
_DEFAULT_FILE = "/etc/caddy/Caddyfile"
_TOKEN = re.compile(r'#.*|"(?:\\.|[^"\\])*"|`[^`]*`|\S+|\n')
_LABEL = re.compile(r"caddy(_\d+)?(\..+)?")
_OWN_CONTAINER = "this.container"  # in place of the template {{upstreams}}
_LOGINS = ("basic_auth", "basicauth")
# These neither keep a client out, nor change where a request goes; nor does the definition of a matcher.
_HARMLESS = re.compile("@.*|encode|handle_errors|header|log|request_body|reverse_proxy|tls")
_GROUPS = ("handle", "handle_path", "route")


def read(proxy: Container, containers: Iterable[Container] = ()) -> list[Route]:
    """Return the routes in a proxy's mounted Caddyfile and command, and in these containers' labels.

    :raises Unreadable: also for a configuration in JSON
    """
    command = " ".join(proxy.service.get("command") or [])
    if short := re.search(r"reverse-proxy .*--from[ =](\S+) .*--to[ =](\S+)", command):
        return list(_of_site(Directive(short[1], (), (Directive("reverse_proxy", (short[2],)),))))
    option = re.search(r"--(?:config|caddyfile-path)[ =](\S+)", command)
    path = option[1] if option else proxy.environment.get("CADDY_DOCKER_CADDYFILE_PATH", _DEFAULT_FILE)
    if path.endswith(".json"):
        raise Unreadable(f"{path} is no Caddyfile")

    top = _imported(proxy, _files(proxy, path), {}, os.path.dirname(path))
    if top and top[0].name and not top[0].block:  # the only site needs no braces
        top = [replace(top[0], block=tuple(top[1:]))]
    labelled = {container: _label_tree(container.labels) for container in containers}
    everything = [*top, *(site for sites in labelled.values() for site in sites)]
    snippets = {item.name[1:-1]: item.block for item in everything if item.name.startswith("(")}
    found = [route for site in _imported(proxy, top, snippets, os.path.dirname(path)) for route in _of_site(site)]
    for container, sites in labelled.items():
        for site in _imported(proxy, sites, snippets, os.path.dirname(path)):
            found += [_at(container, route) for route in _of_site(site)]
    return found


def of_labels(container: Container) -> list[Route]:
    """Return the routes in a container's labels, without knowing its proxy."""
    return [_at(container, route) for site in _label_tree(container.labels) for route in _of_site(site)]


def _at(container: Container, route: Route) -> Route:
    if not route.upstream or route.upstream.host not in (_OWN_CONTAINER, ""):
        return route
    return replace(route, upstream=replace(route.upstream, host=container.name, project=container.project.name))


def _files(proxy: Container, pattern: str) -> list[Directive]:
    def variable(match: re.Match[str]) -> str:
        return proxy.environment.get(match[1], match[2] or "")

    directives = []
    for path, text in proxy.read(pattern).items():
        tokens = _TOKEN.findall(re.sub(r"\{\$(\w+)(?::([^}]*))?\}", variable, text))
        remaining = (token for token in [*tokens, "\n", "}"] if not token.startswith("#"))
        directives += _parse_block(path, remaining)
        if next(remaining, None):
            raise Unreadable(f"{path} has too many closing braces")
    return directives


def _parse_block(path: str, tokens: Iterator[str]) -> list[Directive]:
    """Consume tokens up to the closing brace, and return their directives."""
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
            block = _parse_block(path, tokens) if token == "{" else []
            directives.append(Directive(name, tuple(arguments), tuple(block)))
        if token == "}":
            return directives
        words = []
    raise Unreadable(f"{path} lacks a closing brace")


def _imported(
    proxy: Container, block: Sequence[Directive], snippets: Mapping[str, Sequence[Directive]], base: str, depth: int = 0
) -> list[Directive]:
    """Return directives with snippets and mounted files in place of their imports. Other imports remain."""
    if depth > MAX_IMPORT_DEPTH:
        raise Unreadable("a snippet or file imports itself")
    result = []
    for directive in block:
        if directive.name != "import" or not directive.arguments:
            result.append(replace(directive, block=tuple(_imported(proxy, directive.block, snippets, base, depth))))
            continue
        source, *values = directive.arguments
        content = snippets.get(source) or _files(proxy, os.path.normpath(os.path.join(base, source)))
        if content or glob.has_magic(source):
            result += _imported(proxy, [_with_values(item, values) for item in content], snippets, base, depth + 1)
        else:
            result.append(directive)
    return result


def _with_values(directive: Directive, values: list[str]) -> Directive:
    """Return a directive with the arguments of its import in place of {args[N]}."""
    words = [directive.name, *directive.arguments]
    for index, value in enumerate(values):
        words = [word.replace(f"{{args[{index}]}}", value).replace(f"{{args.{index}}}", value) for word in words]
    return Directive(words[0], tuple(words[1:]), tuple(_with_values(item, values) for item in directive.block))


def _label_tree(labels: Mapping[str, str]) -> list[Directive]:
    """Return the sites that caddy-docker-proxy generates from a container's labels."""
    own = {tuple(key.split(".")): value for key, value in labels.items() if _LABEL.fullmatch(key)}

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
    if not site.name or site.name.startswith("("):  # the global options, or a snippet
        return
    if site.name == "import":
        raise Unreadable(f"{' '.join(site.arguments[:1])} is not mounted")
    addresses = " ".join([site.name, *site.arguments]).replace(",", " ").split()
    addresses = [re.sub(r"^https?://|:(80|443)$", "", address) for address in addresses]

    # One site for a wildcard certificate has a `handle` for each name.
    matchers = {item.name: _matched_hosts(item) for item in site.block if item.name.startswith("@")}
    by_host = [item for item in named(site.block, "handle") if item.arguments and matchers.get(item.arguments[0])]
    rest = [item for item in site.block if item not in by_host]
    shared = [item for item in rest if item.name != "handle" or item.arguments]
    for handle in by_host:
        yield from _of_hosts(matchers[handle.arguments[0]], [*shared, *handle.block])
    if not by_host or named(descendants(rest), "reverse_proxy"):
        yield from _of_hosts(tuple(filter(None, addresses)), rest)


def _matched_hosts(matcher: Directive) -> tuple[str, ...]:
    """Return the names of a matcher that has no other condition."""
    words = matcher.arguments
    if not words and len(matcher.block) == 1:
        words = (matcher.block[0].name, *matcher.block[0].arguments)
    return words[1:] if words[:1] == ("host",) else ()


def _of_hosts(hosts: tuple[str, ...], block: list[Directive]) -> Iterator[Route]:
    handlers = list(_handlers(block, is_partial=False))
    logins = [item for item, is_partial in handlers if item.name in _LOGINS and not is_partial]
    users = tuple(_user(line) for login in logins for line in login.block)
    unknown = [item.name for item, _ in handlers if item not in logins and not _HARMLESS.fullmatch(item.name)]
    unknown += _restrictions(block)
    guard = f"its `{unknown[0]}`" if unknown else ""
    if logins and not users:
        guard = "the users of its login"

    proxies = [(directive, is_partial) for directive, is_partial in handlers if directive.name == "reverse_proxy"]
    if not proxies and hosts:
        yield Route(hosts, None)
    for directive, is_partial in proxies:
        obstacle = "it rewrites the requests" if named(directive.block, "rewrite", "method") else ""
        for upstream in _upstreams(directive):
            yield Route(hosts, upstream, users, guard, obstacle, is_partial)


def _restrictions(block: list[Directive]) -> Iterator[str]:
    """Yield the options of harmless directives that can keep a client out."""
    for directive in descendants(block):
        if directive.name in ("client_auth", "handle_response"):
            yield directive.name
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
        except (binascii.Error, ValueError):
            hashed = ""
    return f"{line.name}:{hashed}"
