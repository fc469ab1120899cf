"""Makes the owner's reverse proxy, which is an app of this node, find containers that have changed their addresses."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from omega.apps.run.runtime import App
from omega.system import process, routes

TIMEOUT = 30  # seconds
MAX_ERROR = 300  # characters
NO_SUCH_PROGRAM = (126, 127)  # exit codes of `docker exec`


@dataclass(frozen=True)
class Reload:
    """`is_running`: a container of the proxy has port 80 or 443. `error`: why its nginx has not reloaded, or ""."""

    is_running: bool
    error: str = ""


def reload_proxy(name: str) -> Reload:
    """
    Reload nginx in those containers of an app that have the web ports.

    nginx resolves the name in a `proxy_pass` only when it loads its configuration; Caddy and Traefik need no help.
    Unlike a restart, a reload drops no connection, and an invalid configuration leaves the running one in place
    (https://nginx.org/en/docs/control.html#reconfiguration).
    """
    containers = [item for item in App(name).containers() if item["State"] == "running" and _has_web_port(item)]
    error = ""
    for container in containers:
        result = process.run(["docker", "exec", container["Id"], "nginx", "-s", "reload"], TIMEOUT)
        if result.returncode not in (0, *NO_SUCH_PROGRAM):
            error = result.error[:MAX_ERROR]
    return Reload(bool(containers), error)


def _has_web_port(container: dict[str, Any]) -> bool:
    if container["HostConfig"]["NetworkMode"] == "host":
        return True
    return any(routes.is_web_port(port.get("PublicPort")) for port in container.get("Ports") or [])
