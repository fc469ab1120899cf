"""
Serve an app's private routes without Swarm, during an `override`.

Traefik reads the routes from a file. No container can join its overlay networks now, so HAProxy listens on Traefik's
loopback interface, and connects to the app from the node. After a boot, Swarm starts no Traefik: a plain container
stands in.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
from typing import Any

from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, replicas, saved_routes
from omega.apps.run.docker_api import engine
from omega.apps.run.runtime import App
from omega.system import files, netns, routes

DIRECTORY = "/var/lib/rpiomega/ingress/dynamic"  # ingress.dynamic_dir in salt/rpiomega/defaults.yaml
STAND_IN = "rpiomega-ingress-stand-in"
PROXY = """\
global
    nbthread 1
    maxconn 1000
    uid 65534
    gid 65534
defaults
    mode tcp
    timeout connect 2s
    timeout client 1d
    timeout server 1d
"""


class DirectRoutes:
    """The routes of one app. The methods raise Failure or OSError."""

    def __init__(self, app: App) -> None:
        self.app = app
        self._file = f"{DIRECTORY}/{app.name}.direct.yml"
        self._proxy: subprocess.Popen[bytes] | None = None
        self._connected: tuple[int, dict[str, str]] | None = None  # the arguments of `_start_proxy`

    def serve(self) -> None:
        """Start what is missing, and follow the containers of Traefik and the app when they restart."""
        version = self.app.installed()
        labels = saved_routes.labels_of(self.app.name)
        if not (version and version.forwards and labels and saved_routes.TRAEFIK in saved_routes.read()):
            return
        if not os.path.exists(self._file):
            files.write(self._file, "{}", 0o600)  # first, because it tells `withdraw` that there may be a stand-in
        targets = _targets(version)
        ends = (_ensure_traefik(), targets)
        is_current = ends == self._connected and self._proxy and self._proxy.poll() is None
        if is_current or not targets:
            return
        self._stop_proxy()
        ports = self._start_proxy(*ends)
        files.write(self._file, json.dumps(configuration(self.app.name, labels, ports)), 0o600)
        self._connected = ends

    def withdraw(self) -> None:
        """Remove the routes, if there are any, and the stand-in, whose ports Swarm's Traefik needs."""
        if os.path.exists(self._file):
            self._stop_proxy()
            engine("DELETE", f"/containers/{STAND_IN}?force=true")  # another app's `serve` would start it again
            files.remove(self._file)

    def _start_proxy(self, traefik_pid: int, targets: dict[str, str]) -> dict[str, int]:
        """Start HAProxy for the `_targets`. Return {the supervisor's port: the port that replaces it}."""
        text = PROXY
        ports = {}
        descriptors = []
        with contextlib.ExitStack() as sockets:
            for port, target in targets.items():
                with netns.entered(netns.of_process(traefik_pid)):
                    listener = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
                text += f"listen port-{port}\n    bind fd@{listener.fileno()}\n    server app {target}\n"
                ports[port] = listener.getsockname()[1]
                descriptors.append(listener.fileno())
            path = f"{self.app.runtime}/haproxy.cfg"
            files.write(path, text, 0o600)
            self._proxy = subprocess.Popen(["haproxy", "-db", "-f", path], pass_fds=descriptors)
        return ports

    def _stop_proxy(self) -> None:
        self._connected = None
        if self._proxy:
            self._proxy.kill()
            self._proxy.wait()


def configuration(app: str, labels: dict[str, str], ports: dict[str, int]) -> dict[str, Any]:
    """
    Return Traefik's dynamic configuration for the labels of a supervisor. No route answers the Internet.

    :param ports: {a port of the supervisor: the port on Traefik's loopback interface that replaces it}
    """
    routers = {}
    services = {}
    for number, router in enumerate(saved_routes.section(labels, "routers").values()):
        service = saved_routes.section(labels, "services").get(router.get("service", "").lower().partition("@")[0], {})
        port = ports.get(service.get("loadbalancer.server.port", ""))
        entry_points = {routes.HTTP, routes.HTTPS} & set(router.get("entrypoints", routes.HTTPS).split(","))
        if not (port and entry_points and "rule" in router):
            continue
        name = f"rpiomega-direct-{app}-{number}"
        priority = int(router["priority"]) if router.get("priority", "").isdecimal() else len(router["rule"])
        routers[name] = {
            "rule": router["rule"],
            "service": name,
            "entryPoints": sorted(entry_points),
            "priority": priority + 1,  # Traefik still has the last routers that it got from Swarm
        }
        scheme = "https" if service.get("loadbalancer.server.scheme") == "https" else "http"
        servers = [{"url": f"{scheme}://127.0.0.1:{port}"}]
        services[name] = {"loadBalancer": {"servers": servers, "serversTransport": routes.SELF_SIGNED}}
    return {"http": {"routers": routers, "services": services}} if routers else {}


def _targets(version: AppVersion) -> dict[str, str]:
    """Return {a port of the supervisor: ADDRESS:PORT of its service}, for the services that run."""
    site = replicas.settings()
    targets = {}
    for port, forward in enumerate(version.forwards, naming.FIRST_FORWARD_PORT):
        name, network = version.endpoint(forward.service)
        address = ""
        if network == "host":
            address = site["managers"][site["node"]]
        elif container := engine("GET", f"/containers/{name}/json"):
            address = container["NetworkSettings"]["Networks"].get(network, {}).get("IPAddress")
        if address:
            targets[str(port)] = f"{address}:{forward.port:d}"
    return targets


def _ensure_traefik() -> int:
    """Return the PID of Swarm's Traefik on this node; if there is none, start the stand-in, and return its PID."""
    tasks = docker_api.containers(f"com.docker.swarm.service.name={saved_routes.TRAEFIK}")
    running = [task for task in tasks if task["State"] == "running" and naming.APP_LABEL not in task["Labels"]]
    if running:
        return _pid_of(running[0]["Id"])
    if not engine("GET", f"/containers/{STAND_IN}/json"):
        spec = saved_routes.read()[saved_routes.TRAEFIK]["ContainerSpec"]
        engine("POST", f"/containers/create?name={STAND_IN}", _stand_in(spec))
    engine("POST", f"/containers/{STAND_IN}/start")
    return _pid_of(STAND_IN)


def _pid_of(name: str) -> int:
    container = engine("GET", f"/containers/{name}/json")
    if not (container and container["State"]["Pid"]):
        raise docker_api.AppError("engine", "Traefik does not start", f"see `docker logs {name}`")
    return int(container["State"]["Pid"])


def _stand_in(spec: dict[str, Any]) -> dict[str, Any]:
    """Return the request for a container like the ContainerSpec of salt/ingress/files/compose.jinja."""
    bindings = {f"{port}/tcp": [{"HostPort": str(published)}] for port, published in routes.PUBLISHED_PORTS.items()}
    return {
        "Image": spec["Image"],
        "Entrypoint": spec["Command"],
        "Cmd": [argument for argument in spec["Args"] if not argument.startswith("--providers.swarm.")],
        "ExposedPorts": {"80/tcp": {}, "443/tcp": {}},
        "HostConfig": {
            "Mounts": spec["Mounts"],
            "NetworkMode": "docker_gwbridge",  # as for a task; the firewall admits it to the dashboard
            "PortBindings": bindings,
            "ReadonlyRootfs": True,
            "CapDrop": ["ALL"],
            "CapAdd": ["NET_BIND_SERVICE"],
        },
    }
