"""
The route to a sealed copy, on a manager: a second supervisor, which only forwards the ingress's connections.

Its Swarm service has the app's routers under other names, so mDNS and the certificates follow as for any service.
`omega.ingress.daemon` removes it when its time is up.
"""

from __future__ import annotations

import copy
import re
import time
from collections.abc import Mapping
from typing import Any

from omega.apps.model import naming
from omega.apps.records import supervisor_service
from omega.apps.run.docker_api import engine
from omega.apps.sealed.copies import LIFETIME
from omega.system import remote_placement, routes
from omega.system.errors import Refused

_LABEL = re.compile(r"traefik\.http\.(routers|services)\.([^.]+)\.(.+)", re.IGNORECASE)
_HOST_MATCHER = re.compile(r"\bHost(?:Header|SNI)?\s*\([^)]*\)", re.IGNORECASE)
_ROUTER_OPTIONS = ("middlewares", "priority", "tls", "tls.options")
_PORT = "loadbalancer.server.port"
_SERVICE_OPTIONS = (_PORT, "loadbalancer.server.scheme", "loadbalancer.serverstransport", "loadbalancer.passhostheader")

Spec = dict[str, Any]


def labels_for(app: str, live: Mapping[str, str], domain: str) -> dict[str, str]:
    """
    Return Traefik's labels for the copy of an app; none if the app has no HTTP route.

    The routers are private. They refer to the app's middlewares, so a login in front of the app protects the copy too.

    :param live: the labels of the app's supervisor
    :param domain: `ingress.domain`, or ""
    """
    names = _host_names(app, live)
    if not names or routes.is_disabled(live) or "traefik.swarm.network" not in live:
        return {}
    prefix = f"{naming.TRY_PREFIX}{app}-"
    labels = {"traefik.enable": "true", "traefik.swarm.network": live["traefik.swarm.network"]}
    targets = {}
    for name, options in _definitions(live, "services").items():
        if _PORT in options:
            targets[name] = prefix + name
            for key in options.keys() & _SERVICE_OPTIONS:
                labels[f"traefik.http.services.{prefix}{name}.{key}"] = options[key]
    for name, options in _definitions(live, "routers").items():
        entry_points = {routes.HTTP, routes.HTTPS} & {*options.get("entrypoints", routes.HTTPS).split(",")}
        if not entry_points or "rule" not in options:
            continue
        router = {key: options[key] for key in options.keys() & _ROUTER_OPTIONS}
        router.setdefault("priority", str(len(options["rule"])))  # Traefik's default, which the new names would change
        router["rule"] = _renamed(options["rule"], names, domain)
        router["entrypoints"] = ",".join(sorted(entry_points))
        # Any other target may be the live app. The router stays, because it may be there to block a path.
        router["service"] = targets.get(options.get("service", "").removesuffix("@swarm"), "noop@internal")
        labels.update({f"traefik.http.routers.{prefix}{name}.{key}": value for key, value in router.items()})
    return labels


def _definitions(labels: Mapping[str, str], section: str) -> dict[str, dict[str, str]]:
    """Return {name: {option in lower case: value}} of the HTTP `routers` or `services`."""
    found: dict[str, dict[str, str]] = {}
    for match in filter(None, map(_LABEL.fullmatch, labels)):
        if match[1].lower() == section:
            found.setdefault(match[2], {})[match[3].lower()] = labels[match[0]]
    return found


def _host_names(app: str, live: Mapping[str, str]) -> dict[str, str]:
    """Return {host name of the app: that of the copy, without a domain}. The app's main name becomes APP-try."""
    short = {host: host.partition(".")[0] for host in routes.hosts({"Labels": live})}
    own = app.replace("_", "-")
    main = min(short.values(), key=lambda name: (name != own, len(name)), default="")
    return {host: (own if name == main else name) + naming.TRY_SUFFIX for host, name in short.items()}


def _renamed(rule: str, names: Mapping[str, str], domain: str) -> str:
    def replacement(matcher: re.Match[str]) -> str:
        old = routes.hosts({"Labels": {"traefik.http.routers.any.rule": matcher[0]}})
        new = {f"{names[host]}.{suffix}" for host in old if host in names for suffix in ("local", domain) if suffix}
        if not new:  # such as an IP address, whose requests must keep going to the live app
            return "ClientIP(`255.255.255.255`)"
        return "(" + " || ".join(f"Host(`{host}`)" for host in sorted(new)) + ")"

    return _HOST_MATCHER.sub(replacement, rule)


def service_spec(app: str, live: Spec, labels: Mapping[str, str], node_id: str) -> Spec:
    """Return the spec of the route's service. `live`: that of the app's supervisor."""
    name = naming.TRY_PREFIX + app
    task = copy.deepcopy(live["TaskTemplate"])
    container = task["ContainerSpec"]
    container["Command"][-1] = name
    container["Labels"] = {naming.SUPERVISOR_LABEL: name}
    container["Mounts"] = [mount for mount in container["Mounts"] if mount["Source"] != naming.folder_of(app)]
    confinement = (remote_placement.LABEL, remote_placement.MEMBER, "node.hostname")
    constraints = [item for item in task["Placement"]["Constraints"] if any(key in item for key in confinement)]
    task["Placement"] = {"Constraints": [*constraints, f"node.id == {node_id}"]}
    return {
        "Name": name,
        "Labels": dict(labels),
        "TaskTemplate": task,
        "Mode": {"Global": {}},  # a maintenance neither moves such a task nor waits for it
        "EndpointSpec": {"Mode": "dnsrr"},
    }


def preview(app: str, domain: str) -> list[str]:
    """Return the URLs that a copy of an app would have. Raise Refused (``name_taken``)."""
    return routes.urls({"Labels": _free_labels(app, domain, _specs())})


def create(app: str, domain: str, node_id: str) -> None:
    """Create the route to the running copy of an app, for LIFETIME. Raise Failure."""
    specs = _specs()
    labels = _free_labels(app, domain, specs)
    labels[naming.EXPIRES_LABEL] = str(int(time.time() + LIFETIME))
    engine("POST", "/services/create", service_spec(app, specs[supervisor_service.name_of(app)], labels, node_id))


def remove(app: str) -> None:
    """Remove the route to the copy of an app, if there is one."""
    if naming.TRY_PREFIX + app in _specs():
        engine("DELETE", f"/services/{naming.TRY_PREFIX}{app}")


def _specs() -> dict[str, Spec]:
    return {service["Spec"]["Name"]: service["Spec"] for service in engine("GET", "/services")}


def _free_labels(app: str, domain: str, specs: Mapping[str, Spec]) -> dict[str, str]:
    live = specs.get(supervisor_service.name_of(app), {})
    labels = labels_for(app, live.get("Labels") or {}, domain)
    for name, spec in specs.items():
        taken = routes.claimed_hosts(labels) & routes.claimed_hosts(spec.get("Labels") or {})
        if taken and name != naming.TRY_PREFIX + app:
            raise Refused("name_taken", f"the name {min(taken)} belongs to service {name}", "rename that route")
    return labels
