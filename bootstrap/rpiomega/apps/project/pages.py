"""The names of the pages in a file that has several: each service's own name, such as https://films.local."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from omega.apps.model.naming import host_name
from omega.system import routes

# These name a role in an app. They would mean nothing on the home screen, and many files have them.
MAIN_ROLES = ("app", "web", "www", "frontend", "ui", "webui", "webserver", "server", "main", "nginx", "proxy")
OTHER_ROLES = ("admin", "api", "backend", "db", "database", "worker", "dashboard", "docs")


def is_main(app: str, service: str) -> bool:
    """Return whether the name of a service shows that its page is that of the whole app."""
    roles = [*MAIN_ROLES, *(f"{host_name(app)}-{role}" for role in MAIN_ROLES)]
    return host_name(service) in (host_name(app), *roles)


def choose_names(app: str, services: Iterable[str], taken: Collection[str]) -> dict[str, str]:
    """Return {service: SERVICE, or else APP-SERVICE}, without the services for which all names are `taken`.

    A service for which `is_main` holds prefers APP.
    """
    chosen: dict[str, str] = {}
    for service in services:
        options = [host_name(service), host_name(f"{app}-{service}")]
        if is_main(app, service):
            options.insert(0, host_name(app))
        for name in options:
            is_free = name not in (*taken, *chosen.values(), *MAIN_ROLES, *OTHER_ROLES)
            if is_free and not routes.problem({"name": name, "port": 1}):
                chosen[service] = name
                break
    return chosen
