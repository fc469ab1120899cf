"""
Change the image of Traefik's service, which Swarm updates on one manager at a time.

The state `ingress` cannot do this for an upgrade: it includes `docker`, which would restart an undrained engine.
"""

from __future__ import annotations

import contextlib
import http.client
from typing import Any

from omega.board.site import nodes as site_nodes
from omega.cluster.swarm.api import Engine, SwarmError
from omega.cluster.swarm.record import SwarmStore
from omega.cluster.swarm.tasks import Convergence
from omega.master.upgrade.errors import UpgradeError
from omega.stacks.routing import SERVICE
from omega.stacks.run import INGRESS_TIMEOUT, StackOperation
from omega.system.routes import INGRESS_STACK, PUBLISHED_PORTS

# `docker stack deploy` keeps the image's name in this label. With an old value, the next apply would report a change.
IMAGE_LABEL = "com.docker.stack.image"
PING_TIMEOUT = 120  # seconds until a running Traefik must respond


def image_of(spec: dict[str, Any]) -> str:
    """Return the image in a service's spec."""
    return spec["TaskTemplate"]["ContainerSpec"]["Image"]


def responds(address: str) -> bool:
    """Return whether Traefik on a node passes the check that keepalived uses, too."""
    with contextlib.closing(http.client.HTTPConnection(address, PUBLISHED_PORTS[80], timeout=5)) as connection:
        try:
            connection.request("GET", "/ping")
            return connection.getresponse().status == http.HTTPStatus.OK
        except (OSError, http.client.HTTPException):
            return False


class TraefikUpdate(StackOperation):
    """One run of `upgrade.update_traefik`. The arguments are those of the base class."""

    def __init__(self, engine: Engine, store: SwarmStore, site: dict[str, Any]) -> None:
        super().__init__(engine, store, INGRESS_STACK, INGRESS_TIMEOUT)
        self._site = site

    def run(self, image: str) -> None:
        """Set the image, and wait until Traefik runs and responds on each manager that is in service.

        :raises UpgradeError: it does not; the service then has its previous image again
        """
        with self._lock():
            previous = image_of(self.engine.inspect_service(SERVICE)["Spec"])
            self._set_image(image)
            try:
                convergence = Convergence(self.engine, self.name, deployed=True)
                self._wait_until_clear(convergence.unfinished, "Traefik does not run")
                self._wait_until_clear(self._unresponsive, "no response to /ping", timeout=PING_TIMEOUT)
            except SwarmError as error:
                # Swarm rolls back by itself only if a task exits.
                self._set_image(previous)
                cause = f"{image} does not work, so the ingress returns to {previous}: {error}"
                raise UpgradeError("traefik_failed", cause, "check ingress.image in the site file") from None

    def _set_image(self, image: str) -> None:
        def change(spec: dict[str, Any]) -> dict[str, Any]:
            spec["TaskTemplate"]["ContainerSpec"]["Image"] = image
            spec["Labels"][IMAGE_LABEL] = image
            return spec

        self.engine.update_service(SERVICE, change)

    def _unresponsive(self) -> list[str]:
        """Return the names of the managers in service whose Traefik does not respond."""
        managers = [node for node in self.engine.nodes() if node.role == "manager"]
        names = [node.hostname for node in managers if node.ready and node.availability == "active"]
        return [name for name in names if not responds(site_nodes.address(self._site, name))]
