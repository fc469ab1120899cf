"""The download cache that all labs of this machine share, so that N nodes fetch a file once.

One container with apt-cacher-ng and proxpi; it joins the network of every lab, and its data outlives the labs.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

import docker
import docker.errors

from rpiomega_lab import engine
from rpiomega_lab.state import Lab

if TYPE_CHECKING:
    from docker.models.containers import Container

NAME = "rpiomega-cache"
APT_PORT, PIP_PORT = 3142, 5000


def ensure(client: docker.DockerClient, lab: Lab, image: str) -> None:
    """Start the cache and connect it to the lab's network."""
    with engine.translate_errors(f"cannot start {NAME}"):
        container = _container(client, image)
        network = client.networks.get(lab.network)
        if lab.network not in container.attrs["NetworkSettings"]["Networks"]:
            network.connect(container, ipv4_address=lab.address(3))
        container.start()


def sources(lab: Lab) -> dict[str, str]:
    """Return the `sources` section of the lab's site file: the URLs of the cache."""
    return {
        "apt_proxy": f"http://{lab.address(3)}:{APT_PORT}",
        "pip_index": f"http://{lab.address(3)}:{PIP_PORT}/index/",
    }


def leave(client: docker.DockerClient, lab_network: str) -> None:
    """Disconnect the cache from a lab's network, and remove its container if no other lab uses it."""
    try:
        container = client.containers.get(NAME)
    except docker.errors.NotFound:
        return
    with engine.translate_errors(f"cannot disconnect {NAME} from {lab_network}"):
        if lab_network in container.attrs["NetworkSettings"]["Networks"]:
            client.networks.get(lab_network).disconnect(container, force=True)
            container.reload()
        if not _labs(container):
            container.remove(force=True)


def purge(client: docker.DockerClient) -> list[str]:
    """Remove the cache and its data, unless labs still use it. Return the names of those labs."""
    with engine.translate_errors(f"cannot remove {NAME}"):
        with contextlib.suppress(docker.errors.NotFound):
            container = client.containers.get(NAME)
            if labs := _labs(container):
                return labs
            container.remove(force=True)
        with contextlib.suppress(docker.errors.NotFound):
            client.volumes.get(NAME).remove()
    return []


def _container(client: docker.DockerClient, image: str) -> Container:
    try:
        container = client.containers.get(NAME)
        # Any release's image works. Replacing the container would interrupt the labs that use it.
        if image in container.image.tags or _labs(container):
            return container
        container.remove(force=True)
    except docker.errors.NotFound:
        pass
    return client.containers.create(
        image,
        ["/usr/local/sbin/cache-init"],
        name=NAME,
        environment=engine.inherited_environment(*engine.PROXY_VARIABLES, *engine.PIP_VARIABLES),
        volumes={NAME: {"bind": "/data", "mode": "rw"}},
        labels={engine.LABEL: "cache"},
        restart_policy={"Name": "unless-stopped"},
    )


def _labs(container: Container) -> list[str]:
    """Return the names of the labs whose networks the cache has joined."""
    networks = container.attrs["NetworkSettings"]["Networks"]
    return [name.removeprefix("rpiomega-") for name in networks if name.startswith("rpiomega-")]
