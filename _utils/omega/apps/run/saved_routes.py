"""A manager's own copy of the swarm's routes, for the time in which the swarm has no quorum, and lists nothing."""

from __future__ import annotations

import json
import re
from typing import Any

from omega.apps.model import naming
from omega.system import files, routes

PATH = "/var/lib/rpiomega/ingress/services.json"
TRAEFIK = f"{routes.INGRESS_STACK}_traefik"
# Any other option of a router, such as a middleware or tls.options, may be what protects the app.
_PLAIN_OPTION = re.compile(r"rule|service|entrypoints|priority|tls|tls\.domains.*")
_LABEL = re.compile(r"traefik\.http\.(\w+)\.([^.]+)\.(.+)")


def save(services: list[dict[str, Any]]) -> None:
    """Keep the names and labels of these services of the Engine API, and Traefik's container. Raise OSError."""
    specs = {}
    for service in services:
        spec = service["Spec"]
        specs[spec["Name"]] = {"Name": spec["Name"], "Labels": spec.get("Labels") or {}}
        if spec["Name"] == TRAEFIK:
            specs[TRAEFIK]["ContainerSpec"] = spec["TaskTemplate"]["ContainerSpec"]
    text = json.dumps(specs, sort_keys=True)
    if files.read(PATH) != text:
        files.write(PATH, text, 0o600)


def read() -> dict[str, dict[str, Any]]:
    """Return {service: what `save` has kept of its Spec}."""
    try:
        return dict(json.loads(files.read(PATH) or "{}"))
    except ValueError:
        return {}


def labels_of(app: str) -> dict[str, str]:
    """Return the labels of an app's supervisor; none if its routes need more than a rule and a port."""
    labels: dict[str, str] = read().get(f"{app}_{naming.SUPERVISOR}", {}).get("Labels", {})
    for router in section(labels, "routers").values():
        rule = router.get("rule", "")
        # A rule is a project's text. Traefik runs its files as templates, and YAML lacks JSON's surrogate pairs.
        if not all(map(_PLAIN_OPTION.fullmatch, router)) or "{{" in rule or not rule.isascii():
            return {}
    return labels


def section(labels: dict[str, str], name: str) -> dict[str, dict[str, str]]:
    """Return the HTTP ``routers`` or ``services`` of some labels as {name: {option: value}}, with lowercase keys."""
    found: dict[str, dict[str, str]] = {}
    for key, value in labels.items():
        match = _LABEL.fullmatch(key.lower())
        if match and match[1] == name:
            found.setdefault(match[2], {})[match[3]] = value
    return found


def urls(app: str) -> list[str]:
    """Return the URLs that this node serves for an app without a quorum."""
    return routes.urls({"Labels": labels_of(app)})
