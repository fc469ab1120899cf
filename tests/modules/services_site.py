"""A swarm of three managers with services that answer HTTP, and a client that asks one of them without a pause."""

from __future__ import annotations

import collections
import contextlib
import http.client
import itertools
import sys
import threading
import time

import pytest
import tiny_image
from dockerds import Dockerds
from swarm_catalog import Catalog
from swarm_minion import Minion
from swarm_site import Site, until

from omega.cluster.consul import client as consul_client
from omega.cluster.services import view
from omega.cluster.swarm import maintenance
from omega.cluster.swarm.api import Engine
from omega.cluster.swarm.record import SwarmStore

NODES = ["pi1", "pi2", "pi3"]
IMAGE = "127.0.0.1:1/tiny:1"  # of a registry that refuses at once
PORT = 8000
RATE = 50  # requests a second
SECOND = 10**9  # the engine counts in nanoseconds

# In the host's network, so each task has a port of its own: the service's base and the task's slot. A task counts as
# running once it is healthy, which is once it listens.
_SERVER = """
import http.server, os, signal, sys
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200); self.send_header("Content-Length", "2"); self.end_headers(); self.wfile.write(b"ok")
    def log_message(self, *_): pass
server = http.server.ThreadingHTTPServer(("0.0.0.0", int(os.environ["BASE"]) + int(os.environ["SLOT"])), Handler)
open("/listens", "w").close()
server.serve_forever()
"""


class Swarm:
    """The swarm for these tests; `engine` and `store` are the first manager's."""

    def __init__(self, site: Site) -> None:
        self.site, self.minion = site, Minion(site, "pi1")
        self.engine = Engine(site.dockerds["pi1"].base_url)
        self.store = SwarmStore(consul_client.connect(site.consul_url, site.tokens["pi1"]), "pi1")
        self._bases = itertools.count(PORT, 100)

    def create(self, name: str, replicas: int = 3, on: str = "", wait: bool = True, **changed) -> str:
        """
        Create a service that sleeps; return its ID.

        :param on: name of the node that all its tasks start on; the others are paused meanwhile
        :param changed: order, constraints, volume, global_, memory, placement (None: none), web (True: answers HTTP),
            port (published in mode host), network (ID of one to be in instead of the node's)
        """
        container = {"Image": IMAGE, "Command": ["/bin/sleep", "10000"], "StopGracePeriod": SECOND}
        if changed.get("web"):
            container = {**container, **_serving(next(self._bases))}
        if changed.get("volume"):
            volume = {"Type": "volume", "Source": changed["volume"], "Target": "/data"}
            container["Mounts"] = [*container.get("Mounts", []), volume]
        placement = {"Constraints": changed["constraints"]} if changed.get("constraints") else {}
        template = {
            "ContainerSpec": container,
            "Networks": [{"Target": changed.get("network", "host")}],
            "Placement": changed.get("placement", placement),
            "Resources": {"Reservations": {"MemoryBytes": changed.get("memory", 0)}},
        }
        template = {key: value for key, value in template.items() if value is not None}
        spec = {
            "Name": name,
            "TaskTemplate": template,
            "Mode": {"Global": {}} if changed.get("global_") else {"Replicated": {"Replicas": replicas}},
            # Not the defaults: they have to be the same afterwards.
            "UpdateConfig": {"Order": changed.get("order", "start-first"), "Parallelism": 2, "Monitor": SECOND},
        }
        if changed.get("port"):
            port = {"Protocol": "tcp", "PublishMode": "host", "TargetPort": 80, "PublishedPort": changed["port"]}
            spec["EndpointSpec"] = {"Ports": [port]}
        others = [one for one in NODES if on and one != on]
        for other in others:
            self.set(other, "pause")
        answer = self.engine.api._post_json(self.engine.api._url("/services/create"), data=spec)
        assert answer.status_code == 201, answer.text
        if wait:
            self.runs()
        for other in others:
            self.set(other, "active")
        return answer.json()["ID"]

    @contextlib.contextmanager
    def overlay(self, name: str):
        """An overlay network, by its ID; the services in it are gone after the block."""
        network = self.engine.api.create_network(name, driver="overlay")["Id"]
        try:
            yield network
        finally:
            self.clear()
            until(lambda: self.engine.remove("networks", network) or True, 30, "the network to be free")

    def set(self, name: str, availability: str, **labels) -> None:
        """What an owner does by hand."""
        node = self.engine.find(name)
        new = {"Availability": availability}
        self.engine.update_node(node.id, lambda spec: {**spec, **new, "Labels": {**spec["Labels"], **labels}})

    def tasks(self, name: str, running: bool = True) -> dict[str, str]:
        """{ID: name of its node} of a service's tasks that run, or that are to."""
        now = view.read_view(self.engine)
        service = next(one for one in now.services.values() if one.name == name)
        found = service.running_tasks() if running else service.desired_tasks
        return {task["ID"]: now.nodes[task["NodeID"]].hostname for task in found if task.get("NodeID")}

    def spread(self, name: str) -> dict[str, int]:
        """{node: how many tasks of the service run there}."""
        return dict(collections.Counter(self.tasks(name).values()))

    def runs(self, *but: str) -> None:
        """Wait until each task that is to run does; `but` are services that are not asked."""

        def all_run():
            services = [one for one in view.read_view(self.engine).services.values() if one.name not in but]
            enough = [len(one.desired_tasks) >= one.replicas for one in services]  # 1 for a global service
            return all(enough) and all(len(one.running_tasks()) == len(one.desired_tasks) for one in services)

        until(all_run, 60, "all tasks to run")

    @contextlib.contextmanager
    def image_only_on(self, name: str):
        """While the block runs no other node has the image, and none can get it."""
        others = [self.site.dockerds[one].client(60) for one in NODES if one != name]
        for client in others:
            client.images.remove(IMAGE, force=True)
        try:
            yield
        finally:
            for client in others:
                client.api.tag(tiny_image.TAG, IMAGE.rpartition(":")[0], "1")

    def specs(self) -> dict:
        """What of the owners' has to be the same afterwards: {service: spec}, {node: (availability, labels)}."""
        nodes = {node.hostname: (node.availability, node.labels) for node in self.engine.nodes()}
        return {"services": {one["Spec"]["Name"]: one["Spec"] for one in self.engine.services()}, "nodes": nodes}

    def clear(self) -> None:
        """No service, no maintenance, all nodes active and without labels."""
        for service in self.engine.services():
            self.engine.remove("services", service["ID"])
        for name in maintenance.records(self.store.client):
            self.store.client.delete(maintenance.KEYS + name)
        for node in self.engine.nodes():
            self.engine.update_node(node.id, lambda spec: {**spec, "Availability": "active", "Labels": {}})
        until(lambda: not self.engine.listed("tasks"), 60, "the tasks to be gone")


def _serving(base: int) -> dict:
    """The part of a container's spec that has this machine's Python answer in a task."""
    folders = dict.fromkeys(["/usr", "/lib", "/lib64", "/etc", sys.base_prefix])
    mounts = [{"Type": "bind", "Source": one, "Target": one, "ReadOnly": True} for one in folders]
    return {
        "Command": [f"{sys.base_prefix}/bin/python3", "-E", "-S", "-c", _SERVER],
        "Env": [f"BASE={base}", "SLOT={{.Task.Slot}}"],
        "Mounts": mounts,
        "Healthcheck": {"Test": ["CMD-SHELL", "[ -e /listens ]"], "Interval": SECOND // 2, "Retries": 20},
    }


class Traffic:
    """
    Context manager: RATE requests a second to a service, as from a container that resolves its name for each of them.
    This machine's kernel may have no IPVS, so no virtual IP is asked: the addresses are those of the tasks that run and
    are to, which is what the engine's DNS answers (`endpoint_mode: dnsrr`).
    """

    def __init__(self, swarm: Swarm, name: str) -> None:
        self.name, self.failed, self.sent, self.slowest = name, [], 0, 0.0
        self._engine = Engine(swarm.site.dockerds["pi1"].base_url)
        self._addresses = {node.id: node.address for node in self._engine.nodes()}
        self._over, self._known = threading.Event(), []
        self._threads = [threading.Thread(target=one, daemon=True) for one in (self._resolve, self._ask)]

    def _look(self) -> list[tuple[str, int]]:
        found = []
        for task in self._engine.listed("tasks", {"service": self.name, "desired-state": "running"}):
            if task["Status"]["State"] == "running":
                env = dict(line.split("=") for line in task["Spec"]["ContainerSpec"]["Env"])
                found.append((self._addresses[task["NodeID"]], int(env["BASE"]) + task["Slot"]))
        return found

    def _resolve(self) -> None:
        while not self._over.wait(0.1):
            self._known = self._look()

    def _ask(self) -> None:
        due = time.monotonic()
        while not self._over.is_set():
            due += 1 / RATE
            began, known = time.monotonic(), self._known
            self.sent += 1
            try:
                if not known:
                    raise OSError("the name has no address")
                connection = http.client.HTTPConnection(*known[self.sent % len(known)], timeout=5)
                connection.request("GET", "/")
                assert connection.getresponse().read() == b"ok"
                connection.close()
            except (OSError, http.client.HTTPException) as error:
                self.failed.append(f"{time.strftime('%X')} {known}: {error!r}")
            self.slowest = max(self.slowest, time.monotonic() - began)
            self._over.wait(max(0.0, due - time.monotonic()))

    def __enter__(self) -> Traffic:
        self._known = self._look()
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_exc) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join(20)
        print(f"{self.name}: {self.sent} requests, {len(self.failed)} failed, the slowest took {self.slowest:.3f} s")


@pytest.fixture(scope="module")
def formed(consul, tmp_path_factory):
    """The Swarm of a test file; it takes these fixtures, and `consul` of swarm_site, by an assignment."""
    with Dockerds(NODES) as dockerds, Catalog(consul, dockerds) as catalog:
        site = Site(dockerds, dict.fromkeys(NODES, "manager"), consul, tmp_path_factory.mktemp("site"))
        for name in NODES:
            catalog.set(name)
            client = dockerds[name].client(timeout=60)
            client.api.tag(tiny_image.build(client), IMAGE.rpartition(":")[0], "1")
        site.form()
        yield Swarm(site)


@pytest.fixture
def swarm(formed):
    """The same without services, all nodes in service."""
    formed.clear()
    return formed
