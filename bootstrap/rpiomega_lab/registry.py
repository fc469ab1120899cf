"""A stand-in for Docker Hub, for machines without access to a registry: the nodes use it as their mirror.

It serves stand-ins for the images of the household stack (files/registry_images.py), so that a virtual Pi pulls its
images as a real board does.
"""

from __future__ import annotations

import docker
import docker.errors
import requests.exceptions

from rpiomega_lab import network
from rpiomega_lab.state import Lab

HOST = 6


def hub_reachable() -> bool:
    """Return whether this machine's Docker reaches Docker Hub within 20 s."""
    try:
        docker.from_env(version="auto", timeout=20).images.get_registry_data("python:3-slim")
    except (docker.errors.DockerException, requests.exceptions.RequestException):
        return False
    return True


def url(lab: Lab) -> str:
    """Return the URL of a lab's registry, for `docker.mirrors` of the site file."""
    return f"http://{lab.address(HOST)}"


def ensure(client: docker.DockerClient, lab: Lab, image: str) -> None:
    """Start the lab's registry unless it is running."""
    command = ["docker-registry", "serve", "/etc/docker/registry/config.yml"]
    network.start_service(client, lab, f"{lab.network}-registry", image, command, lab.address(HOST))
