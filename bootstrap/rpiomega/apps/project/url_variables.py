"""The variables with which a Compose file refers to its own URL and host names.

Their values depend on the site, on the file's `x-ingress`, and on an `--ingress` that the master remembers. So
`compose.load` gives Compose placeholders, and a deployment replaces those with `resolve`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from omega.apps.model.naming import host_name
from omega.system import routes
from rpiomega.apps.project.compose import URL_PLACEHOLDERS, Project
from rpiomega.apps.project.names import NONE, NameOption
from rpiomega.site import Site


def resolve(project: Project, site: Site, ingress_option: str = "") -> Project:
    """Return a project with the values of its variables RPIOMEGA_URL, _URLS, _HOST, _HOSTS and _DOMAIN.

    :param ingress_option: the value of `--ingress`, given or remembered
    :raises BadInput: that value is invalid
    """
    route = _main_route(project, NameOption.parse(ingress_option).name)
    domains = [domain for domain in (site.ingress.domain, "local") if domain]
    hosts = [f"{route['name']}.{domain}" for domain in domains]
    scheme = "https" if route.get("tls", True) else "http"
    urls = [f"{scheme}://{host}" for host in hosts]
    values = {
        "RPIOMEGA_URL": urls[0],
        "RPIOMEGA_URLS": ",".join(urls),
        "RPIOMEGA_HOST": hosts[0],
        "RPIOMEGA_HOSTS": ",".join(hosts),
        "RPIOMEGA_DOMAIN": domains[0],
    }
    replacements = {placeholder: values[name] for name, placeholder in URL_PLACEHOLDERS.items()}
    model = _replaced(project.model, replacements)
    return replace(project, model=model, variables=_replaced(project.variables, replacements))


def _main_route(project: Project, chosen: str) -> dict[str, Any]:
    """Return the entry of `x-ingress` that stands for the app, or its equivalent. `chosen`: the option's name."""
    entries: dict[str, dict[str, Any]] = {}
    for _, service in sorted(project.services.items()):
        for entry in routes.entries(service.get(routes.EXTENSION, [])):
            if not routes.problem(entry):
                entries[entry["name"]] = entry
    if chosen not in ("", NONE):
        return entries.get(chosen, {"name": chosen})
    name = host_name(project.name)
    if entries and name not in entries:
        return next(iter(entries.values()))
    return entries.get(name, {"name": name})


def _replaced(value: Any, replacements: Mapping[str, str]) -> Any:
    if isinstance(value, dict):
        return {_replaced(key, replacements): _replaced(item, replacements) for key, item in value.items()}
    if isinstance(value, list):
        return [_replaced(item, replacements) for item in value]
    if isinstance(value, str):
        for placeholder, text in replacements.items():
            value = value.replace(placeholder, text)
    return value
