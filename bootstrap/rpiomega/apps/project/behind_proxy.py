"""The key of a service that lists the URLs at which the owner's own reverse proxy serves it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from omega.apps.records import proxied
from omega.apps.records.proxied import ProxiedUrl
from omega.system.routes import NONE
from rpiomega.apps.project.compose import Project

KEY = "x-behind-proxy"
HINT = f"write `{KEY}: {{app: proxy, urls: [https://blog.example.org]}}`, or `{KEY}: {NONE}`"


def urls(project: Project, found: Mapping[str, Any]) -> list[ProxiedUrl]:
    """Return the valid URLs of a project. `found`: {service: the value for KEY, unless it has its own}."""
    by_url: dict[str, ProxiedUrl] = {}
    for name, service in sorted(project.services.items()):
        value = service.get(KEY, found.get(name, NONE))
        if value != NONE and not _problem(value):
            for url in value["urls"]:
                by_url.setdefault(url, ProxiedUrl(url, name, value["app"]))
    return list(by_url.values())


def problems(project: Project, is_stack: bool) -> Iterator[str]:
    """Yield what is wrong with KEY in a project's services."""
    for name, service in project.services.items():
        value = service.get(KEY, NONE)
        if value == NONE:
            continue
        if is_stack:
            yield f"service {name}: {KEY} is for apps, not for stacks; remove it"
        elif problem := _problem(value):
            yield f"service {name}: {KEY} {problem}; {HINT}"


def _problem(value: Any) -> str:
    if not isinstance(value, dict) or set(value) != {"app", "urls"}:
        return "needs the keys app and urls, and no others"
    if not (isinstance(value["app"], str) and proxied.PROXY.fullmatch(value["app"])):
        return "needs the name of the proxy's app, as `rpiomega ps` shows it"
    listed = value["urls"]
    if not (isinstance(listed, list) and all(proxied.URL.fullmatch(str(url)) for url in listed)):
        return "needs a list of URLs, each with a host name in lowercase, and without a port or a query"
    return ""
