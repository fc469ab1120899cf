"""Directives of nginx that may keep clients out, but do not in these forms, which SWAG's samples have."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from rpiomega.apps.proxy.route import Directive, descendants, named

_PRIVATE_NETWORKS = {"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"}
_STRIPS_PREFIX = re.compile(r"\^?(/[\w-]+)+/?\(/?\.\*\)\$? /?\$1 break")
_PATH_HEADER = re.compile("referer|x-deluge-base|x-script-name", re.IGNORECASE)
_SITE_LOCATIONS = (("/",), ("~", r"^(.+\.php)(.*)$"), ("~", r"\.php$"))
_SERVES_FILES = re.compile(
    r"try_files \$uri .*|fastcgi_(index|pass|split_path_info) .*|include /etc/nginx/fastcgi_params|(index|root) .*"
)
_MISSING_SCRIPT = Directive("if", ("(!-f", "$document_root$fastcgi_script_name)"), (Directive("return", ("404",)),))
_HIDES_HTPASSWD = Directive("location", ("~", r"/\.ht"), (Directive("deny", ("all",)),))


@dataclass
class PlainServer:
    """A server without its idioms. The other fields are those of `Route`."""

    directives: list[Directive]
    obstacle: str = ""
    is_private: bool = False


def simplify(server: Sequence[Directive]) -> PlainServer:
    """Return a server without the directives that certainly keep no client at home from an upstream."""
    locations = named(server, "location")
    if not any(_forwards(location) and location.arguments[-1] == "/" for location in locations):
        # Its upstreams have only subfolders, and the rest is a site of its own.
        server = [directive for directive in server if not _serves_files(directive)]
    plain = PlainServer([])
    plain.directives = _simplify_block(server, plain)
    return plain


def _simplify_block(block: Sequence[Directive], plain: PlainServer) -> list[Directive]:
    forwarded = {location.arguments[-1] for location in named(block, "location") if _takes_prefix(location)}
    result = []
    for directive in block:
        if _only_adds_headers(directive) or _passes_header_on(directive) or _adds_slash(directive, forwarded):
            continue
        if obstacle := _obstacle(directive):
            plain.obstacle = obstacle
            continue
        inner = list(directive.block)
        if directive.name == "location" and _admits_all_private_networks(inner):
            plain.is_private = True
            inner = [line for line in inner if line.name not in ("allow", "deny")]
        if directive.name == "location":
            inner = _simplify_block(inner, plain)
        result.append(replace(directive, block=tuple(inner)))
    return result


def _forwards(location: Directive) -> bool:
    return bool(named(descendants(location.block), "proxy_pass"))


def _takes_prefix(location: Directive) -> bool:
    return location.arguments[:-1] in ((), ("^~",)) and _forwards(location)


def _serves_files(directive: Directive) -> bool:
    if directive == _HIDES_HTPASSWD:
        return True
    if directive.name != "location" or directive.arguments not in _SITE_LOCATIONS:
        return False
    lines = [" ".join([line.name, *line.arguments]) for line in directive.block if line != _MISSING_SCRIPT]
    return all(map(_SERVES_FILES.fullmatch, lines))


def _only_adds_headers(directive: Directive) -> bool:
    return directive.name == "if" and all(line.name == "add_header" for line in directive.block)


def _passes_header_on(directive: Directive) -> bool:
    """Return whether a directive passes request headers on as the client has sent them."""
    if directive == Directive("proxy_pass_request_headers", ("on",)):
        return True
    own_value = f"$http_{directive.arguments[0].lower().replace('-', '_')}"
    return directive.name == "proxy_set_header" and directive.arguments[1:] == (own_value,)


def _adds_slash(directive: Directive, forwarded: set[str]) -> bool:
    """Return whether a location only redirects /app to /app/, which is one of the `forwarded` prefixes."""
    path = f"{directive.arguments[-1]}/"
    redirection = Directive("return", ("301", f"$scheme://$host{path}"))
    return directive.name == "location" and path in forwarded and directive.block == (redirection,)


def _obstacle(directive: Directive) -> str:
    """Return the `Route.obstacle` for a directive that adapts the requests to an app's path; else ""."""
    if directive.name == "rewrite" and _STRIPS_PREFIX.fullmatch(" ".join(directive.arguments)):
        return "it rewrites the requests"
    if directive.name == "proxy_set_header" and _PATH_HEADER.fullmatch(directive.arguments[0]):
        return f"it sets the request header {directive.arguments[0]}"
    return ""


def _admits_all_private_networks(block: Sequence[Directive]) -> bool:
    """The first rule that matches a client counts."""
    allowed: set[str] = set()
    for rule in named(block, "allow", "deny"):
        if rule.name == "deny":
            return rule.arguments == ("all",) and allowed >= _PRIVATE_NETWORKS
        allowed.add(rule.arguments[0])
    return False
