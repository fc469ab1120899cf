"""Reads the routes of nginx, Nginx Proxy Manager and SWAG. Directives: https://nginx.org/en/docs/dirindex.html"""

from __future__ import annotations

import glob
import os
import re
import string
from collections.abc import Iterator, Sequence
from dataclasses import replace

from rpiomega.apps.proxy import nginx_idioms
from rpiomega.apps.proxy.configuration import Configuration, check_depth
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
    users_in,
)

_MAIN_FILES = ("/config/nginx/nginx.conf", "/etc/nginx/nginx.conf")  # the first one is SWAG's
_DEFAULT_SITES = "/etc/nginx/conf.d/*.conf"
# What the images' own nginx.conf includes: that of nginx, of Debian's, of SWAG, and of Nginx Proxy Manager.
_SITES = (
    _DEFAULT_SITES,
    "/etc/nginx/sites-enabled/*",
    "/config/nginx/site-confs/*.conf",
    "/data/nginx/custom/http*.conf",
    "/data/nginx/custom/root*.conf",
    "/data/nginx/proxy_host/*.conf",
    "/data/nginx/redirection_host/*.conf",
    "/data/nginx/stream/*.conf",
)
_MANAGERS_PROXY = "/etc/nginx/conf.d/include/proxy.conf"  # in the image of Nginx Proxy Manager
_HARMLESS_IMAGE_FILE = re.compile(
    r"/etc/nginx/(mime\.types|proxy_params|conf\.d/include/(assets|block-exploits|force-ssl|letsencrypt|ssl-).*)"
)
_VARIABLE = re.compile(r"\$(?:(\w+)|\{(\w+)\})")
_TOKEN = re.compile(r"""#.*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|[;{}]|(?:\$\{\w+\}|\\.|[^\s;{}])+""")
# These neither keep a client out, nor change where a request goes; or `_of_server` takes them into account.
_KNOWN = re.compile(
    r"(access|error)_log|add_header|auth_basic(_user_file)?|charset|chunked_transfer_encoding|default_type|error_page"
    r"|client_(body_(buffer_size|temp_path|timeout)|header_(buffer_size|timeout)|max_body_size)|expires|gzip(_\w+)?"
    r"|http[23]|index|keepalive_(requests|timeout)|large_client_header_buffers|limit_(conn|rate|req)(_\w+)?|listen"
    r"|location|log_format|log_not_found|proxy_(buffer(s|ing|_size)|busy_buffers_size|cache(_\w+)?|no_cache|pass)"
    r"|proxy_((connect|read|send)_timeout|headers_hash_\w+|hide_header|http_version|ignore_client_abort|redirect)"
    r"|proxy_(max_temp_file_size|next_upstream|request_buffering|set_header|ssl_(server_name|session_reuse|verify))"
    r"|(client_body|fastcgi|proxy|scgi|uwsgi)_temp_path|real_ip_(header|recursive)|resolver(_timeout)?|root|satisfy"
    r"|send_timeout|sendfile|server_(name|tokens)|(server_names|types|variables|map)_hash_\w+|set|set_real_ip_from"
    r"|ssl|ssl_(buffer_size|certificate(_key)?|ciphers|dhparam|early_data|ecdh_curve|prefer_server_ciphers|protocols)"
    r"|ssl_(session_\w+|stapling(_verify)?|trusted_certificate)|tcp_no(delay|push)|daemon|pcre_jit|pid|user|worker_\w+"
    r"|open_file_cache(_\w+)?|quic_retry|reset_timedout_connection|server_name_in_redirect|proxy_cookie_\w+"
    r"|proxy_(intercept_errors|pass_header|socket_keepalive|ssl_protocols|temp_file_write_size)"
)
# Their blocks have servers, or data that only another directive can give an effect.
_SECTIONS = ("events", "geo", "http", "map", "server", "stream", "types", "upstream")
_LISTEN_OPTION = re.compile("default(_server)?|deferred|http2|ipv6only=o(n|ff)|quic|reuseport|ssl")
_ACME_LOCATION = re.compile(r"(=|\^~|~)?\^?/\\?\.well-known/acme-challenge[/.*]*")
_PLAIN_CONDITION = re.compile(r"\(\$(scheme|host|https)!?=[\w.\"'-]*\)")
_TO_HTTPS = re.compile(r"https://\$(host|http_host|server_name)\$request_uri")


def read(configuration: Configuration) -> Iterator[Route]:
    """Yield the routes in the mounted configuration. Raise Unreadable."""
    top = _load(configuration)
    streams = [server for stream in named(top, "stream") for server in named(stream.block, "server")]
    http = [*top, *(directive for block in named(top, "http") for directive in block.block)]
    inherited = [directive for directive in http if directive.name not in _SECTIONS]
    if guard := _guard(configuration.proxy, inherited):  # it may also define servers
        yield unknown_routes(not_understood(guard))
    groups = {}
    for group in named(http, "upstream"):
        groups[group.arguments[0]] = [server.arguments[0] for server in named(group.block, "server")]

    claimed: set[tuple[str, str]] = set()
    for server in named(http, "server"):
        configuration.count(len(inherited))
        own = _claims(configuration, server)
        doubt = "an earlier server of the proxy has its name" if own and own <= claimed else ""
        claimed |= own
        for route in _of_server(configuration, [*inherited, *server.block], groups):
            yield route.doubted(doubt)
    for server in streams:
        for line in named(server.block, "proxy_pass"):
            yield Route((), Upstream.parse(line.arguments[0]), guard="its forwarding of TCP or UDP")


def _claims(configuration: Configuration, server: Directive) -> set[tuple[str, str]]:
    """Return (name, address and port) for a server's requests. Of two that have the same, nginx takes the first."""
    sockets = [line.arguments[0] for line in named(server.block, "listen")] or ["80"]
    hosts = _hosts(server.block)
    configuration.count(len(hosts) * len(sockets))
    return {(host, socket) for host in hosts for socket in sockets}


def _hosts(server: Sequence[Directive]) -> tuple[str, ...]:
    return tuple(host for line in named(server, "server_name") for host in line.arguments if host not in ("", "_"))


def _load(configuration: Configuration) -> list[Directive]:
    for path in _MAIN_FILES:
        if configuration.proxy.is_mounted(path) and configuration.read(path):
            return _include(configuration, path, depth=0)
    return [directive for pattern in _SITES for directive in _include(configuration, pattern, depth=0)]


def _include(configuration: Configuration, pattern: str, depth: int) -> list[Directive]:
    """Return the directives that replace an `include`."""
    pattern = os.path.normpath(os.path.join("/etc/nginx", pattern))
    texts = configuration.read(pattern)
    if pattern == _DEFAULT_SITES:  # the image's entry point writes these there, with its variables
        for path, text in configuration.read("/etc/nginx/templates/*.conf.template").items():
            texts[path] = _VARIABLE.sub(lambda match: configuration.variable(match[1] or match[2], match[0]), text)
    if not texts and pattern == _MANAGERS_PROXY:
        return [Directive("proxy_pass", ("$forward_scheme://$server:$port",))]
    if not texts and not glob.has_magic(pattern) and not _HARMLESS_IMAGE_FILE.fullmatch(pattern):
        return [Directive("include", (pattern,))]
    directives = []
    for path, text in texts.items():
        words = _TOKEN.findall(text)
        configuration.count(len(words))
        tokens = (token for token in [*words, "}"] if not token.startswith("#"))
        directives += _parse_block(configuration, path, tokens, depth)
        if next(tokens, None):
            raise Unreadable(f"{path} has too many closing braces")
    return directives


def _parse_block(configuration: Configuration, path: str, tokens: Iterator[str], depth: int) -> list[Directive]:
    """Consume tokens up to the closing brace, and return their directives."""
    check_depth(path, depth)
    directives: list[Directive] = []
    words: list[str] = []
    for token in tokens:
        if token == "}" and words:
            raise Unreadable(f"{path} lacks a semicolon")
        if token == "}":
            return directives
        if token not in ("{", ";"):
            words.append(token[1:-1] if token[0] in "'\"" else token)
            continue
        name = words[0] if words else ""
        arguments = tuple(words[1:]) or ("",)  # so that each directive has a first and a last one
        words = []
        if name == "include":
            directives += _include(configuration, arguments[0], depth + 1)
        elif token == "{":
            directives.append(Directive(name, arguments, tuple(_parse_block(configuration, path, tokens, depth + 1))))
        elif name:
            directives.append(Directive(name, arguments))
    raise Unreadable(f"{path} lacks a closing brace")


def _of_server(configuration: Configuration, server: list[Directive], groups: dict[str, list[str]]) -> Iterator[Route]:
    """Yield a route for each location and upstream. `groups`: {name of an `upstream`: its servers}."""
    server = [directive for directive in server if not _is_replaced_by_ingress(directive)]
    hosts = _hosts(server)
    plain = nginx_idioms.simplify(server)
    scopes = list(_locations(configuration, plain.directives, []))
    if not any(named(scope, "proxy_pass") for _, scope in scopes):
        if hosts and named(descendants(server), "root", "return", "fastcgi_pass", "alias"):
            yield Route(hosts, None)
        return

    guard = _guard(configuration.proxy, plain.directives)
    scheme = _scheme(configuration.proxy, server)
    error_pages = {("=", line.arguments[-1]) for line in named(server, "error_page")}
    for path, scope in scopes:
        if path in error_pages and not named(scope, "proxy_pass"):
            continue
        users, missing = _login(configuration, scope)
        is_partial = path not in (("/",), ("^~", "/"))
        for upstream in _upstreams(scope, groups):
            route = Route(hosts, upstream, users, guard or missing, plain.obstacle, is_partial)
            yield replace(route, paths=path_prefixes(path), is_private=plain.is_private, scheme=scheme)


def _scheme(proxy: ProjectService, server: list[Directive]) -> str:
    """Return `Route.scheme` for a server."""
    sockets = [line.arguments for line in named(server, "listen")] or [("80",)]
    ports = {(address.rpartition(":")[2], "ssl" in options) for address, *options in sockets}
    if (str(proxy.target_port(443)), True) in ports:
        return "https"
    return "http" if (str(proxy.target_port(80)), False) in ports else ""


def _is_replaced_by_ingress(directive: Directive) -> bool:
    """Return whether a directive only answers Let's Encrypt, or redirects to HTTPS."""
    subject = "".join(directive.arguments)
    if directive.name == "location" and _ACME_LOCATION.fullmatch(subject):
        return True
    if directive.name in ("if", "location"):
        is_plain = subject == "/" or _PLAIN_CONDITION.fullmatch(subject)
        return bool(is_plain and directive.block) and all(map(_is_replaced_by_ingress, directive.block))
    return directive.name == "return" and bool(_TO_HTTPS.fullmatch(directive.arguments[-1]))


def _locations(
    configuration: Configuration, block: Sequence[Directive], outer: list[Directive]
) -> Iterator[tuple[tuple[str, ...], list[Directive]]]:
    """Yield (arguments, the directives that apply to it, the innermost last) for each location in a block."""
    inherited = [*outer, *(directive for directive in block if directive.name != "proxy_pass")]
    for location in named(block, "location", "if", "limit_except"):  # each can have its own `proxy_pass`
        configuration.count(len(inherited))
        yield location.arguments, [*inherited, *location.block]
        yield from _locations(configuration, location.block, inherited)


def _guard(proxy: ProjectService, server: list[Directive]) -> str:
    """Return what may keep clients out of any part of a server, besides basic authentication."""
    for directive in descendants(server):
        if directive.name == "listen":
            address, _, port = directive.arguments[0].rpartition(":")
            if address not in ("", "*", "0.0.0.0", "[::]") or port not in map(str, proxy.web_ports):
                return f"its restriction to `listen {directive.arguments[0]}`"
            if not all(map(_LISTEN_OPTION.fullmatch, directive.arguments[1:])):
                return "the options of its `listen`"
        elif directive.name == "proxy_set_header" and not FORWARDING_HEADER.fullmatch(directive.arguments[0]):
            return f"its request header {directive.arguments[0]}"
        elif directive.name in ("allow", "deny"):
            return "its list of allowed addresses"
        elif directive.name == "include":
            return f"what {directive.arguments[0]} does, which is not mounted"
        elif not _KNOWN.fullmatch(directive.name):
            return f"its `{directive.name}`"
    return ""


def _upstreams(scope: list[Directive], groups: dict[str, list[str]]) -> Sequence[Upstream | None]:
    passes = named(scope, "proxy_pass")
    if not passes:
        return [None]
    variables = {line.arguments[0].removeprefix("$"): line.arguments[-1] for line in named(scope, "set")}
    url = string.Template(passes[-1].arguments[0]).safe_substitute(variables, request_uri="")
    scheme, _, rest = url.partition("://")
    host, slash, path = rest.partition("/")
    if servers := groups.get(host):
        return [Upstream.parse(f"{scheme}://{server}{slash}{path}") for server in servers]
    return [Upstream.parse(url)]


def _login(configuration: Configuration, scope: list[Directive]) -> tuple[tuple[str, ...], str]:
    """Return a location's `Route.users`, and its `guard` if they cannot be read."""
    realms = named(scope, "auth_basic")
    if not realms or realms[-1].arguments == ("off",):
        return (), ""
    files = named(scope, "auth_basic_user_file")
    path = os.path.join("/etc/nginx", files[-1].arguments[0]) if files else ""
    users = users_in(configuration.read(path).get(path, ""))
    return users, "" if users else f"the users of its login, which are not in {path or 'a file'}"
