"""A stand-in for Docker Hub: the nodes use it as their mirror.

It serves stand-ins for the images of the household and the journey (files/registry_images.py), so that a virtual Pi
pulls its images as a real board does. For an image that a mirror lacks, Docker asks Docker Hub. The mirror has
Docker Hub's limit on pulls (files/registry_limit.py).
"""

from __future__ import annotations

from pathlib import Path

import docker

from rpiomega_lab import builds, engine, image, network
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

HOST = 6
PUSH_TIMEOUT = 600  # seconds
_PUSH_PROGRAMS = """
import sys
sys.path.append("/lab")
import registry_images as images
name, programs = sys.argv[1:]
images.push(name, [images.layer(images.BASE), images.layer(f"add {programs}")], {"Env": [images.PATH]})
"""


def url(lab: Lab) -> str:
    """Return the URL of a lab's registry, for `docker.mirrors` of the site file."""
    return f"http://{lab.address(HOST)}:80"


def ensure(client: docker.DockerClient, lab: Lab, tag: str) -> None:
    """Start the lab's registry unless it is running."""
    command = ["python3", "/lab/registry_limit.py", "docker-registry", "serve", "/etc/docker/registry/config.yml"]
    files = {"lab/registry_limit.py": (image.FILES / "registry_limit.py").read_bytes()}
    network.start_service(client, lab, f"{lab.network}-registry", tag, command, lab.address(HOST), files)


def add_platform(client: docker.DockerClient, lab: Lab, card: str, arch: str, report: image.Report) -> None:
    """Add a foreign architecture to the registry's python:3-slim, from the files of the card image `card`."""
    scripts = {name: (image.FILES / name).read_bytes() for name in ("registry_images.py", "registry_platform.py")}
    with engine.translate_errors(f"cannot add {arch} to the registry"):
        container = client.containers.create(
            card,
            ["python3", "/lab/registry_platform.py"],
            environment=image.EMULATED_CPU.get(arch),
            network_mode=f"container:{lab.network}-registry",
            labels={engine.LABEL: lab.name},
        )
        try:
            container.put_archive("/lab", image.archive(scripts))
            container.start()
            if builds.wait_for_container(f"python:3-slim for {arch}", container, report):
                log = container.logs(tail=10).decode(errors="replace").strip()
                raise LabError(f"cannot add {arch} to the registry: {log}")
        finally:
            container.remove(force=True)


def publish_release(client: docker.DockerClient, lab: Lab, name: str, script: str) -> None:
    """Move the tag `name` to a new image, which has the files that a shell script writes to the directory $out."""
    container = client.containers.get(f"{lab.network}-registry")
    engine.run(container, ["python3", "/lab/registry_images.py", name, script])


def add_packages(client: docker.DockerClient, lab: Lab, name: str, packages: str, programs: str) -> None:
    """Add an image of busybox and programs from Debian, which the registry's container installs. Raise LabError.

    :param name: the image with its tag
    :param packages: separated by spaces, as are the absolute paths in `programs`
    """
    container = client.containers.get(f"{lab.network}-registry")
    engine.run(container, f"set -e; . /lab/common.sh; install_packages {packages}", True, PUSH_TIMEOUT)
    engine.run(container, ["python3", "-c", _PUSH_PROGRAMS, name, programs], True, PUSH_TIMEOUT)


def add_program(client: docker.DockerClient, lab: Lab, program: str, binary: Path, *names: str) -> None:
    """Add stand-ins for the images `names` of "consul" or "traefik", unless the registry has them. Raise LabError."""
    with engine.translate_errors(f"cannot add {program} to the registry"):
        container = client.containers.get(f"{lab.network}-registry")
        marker = f"/lab/pushed/{names[0]}"
        if not container.exec_run(["test", "-e", marker]).exit_code:
            return
        container.put_archive("/lab", image.archive({program: binary.read_bytes()}))
    engine.run(container, ["python3", "/lab/registry_program.py", program, *names], True, PUSH_TIMEOUT)
    engine.run(container, ["mkdir", "-p", marker])


def add_storage(client: docker.DockerClient, lab: Lab, tag: str) -> None:
    """Add the images that another registry has stored in /srv/registry of the image `tag`. Raise LabError."""
    with engine.translate_errors(f"cannot add the images of {tag} to the registry"):
        source = client.containers.create(tag, labels={engine.LABEL: lab.name})
        try:
            chunks, _ = source.get_archive("/srv/registry")
            client.containers.get(f"{lab.network}-registry").put_archive("/srv", chunks)
        finally:
            source.remove(force=True)
