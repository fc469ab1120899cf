"""Stand-ins for Docker's and Salt's apt repositories.

Package names, versions, paths and signatures follow the vendors', so that key, source file, pin, hold and upgrade are
really exercised. files/vendor_docker.py and files/vendor_salt.py build them. One container per lab serves them.
"""

from __future__ import annotations

import json
from typing import Any

import docker

from rpiomega_lab import engine, network
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

HOST = 4
# Paths below a build's folder: the repository's files, its `uri` in the site file, its signing key.
PATHS = {
    "docker": {"root": "docker/linux/debian", "uri": "docker/linux", "key": "docker/linux/debian/gpg"},
    "salt": {"root": "salt/saltproject-deb", "uri": "salt/saltproject-deb/", "key": "salt/public"},
}
_SOURCES = {
    "onedir": "the vendor's packages",
    "pip": "by pip",
    "vendor": "the vendor's packages",
    "distribution": "Debian's packages",
}


def container_name(lab: Lab) -> str:
    """Return the name of the container that serves a lab's repositories."""
    return f"{lab.network}-vendor"


def describe(client: docker.DockerClient, lab: Lab) -> list[str]:
    """Return a line each for the Salt and the Docker that a lab's nodes get."""
    sources = {"salt": _SOURCES[lab.salt], "docker": _SOURCES[lab.docker]}
    if lab.vendor:
        for part, served in repositories(client, lab).items():
            sources[part] = f"stand-in packages with {served['programs']}"
    return [f"{part.title()}: {source}" for part, source in sources.items()]


def ensure(client: docker.DockerClient, lab: Lab, image: str) -> None:
    """Start the lab's repository server unless it is running."""
    command = ["python3", "-m", "http.server", "80", "--directory", "/srv/www"]
    network.start_service(client, lab, container_name(lab), image, command, lab.address(HOST))


def repositories(client: docker.DockerClient, lab: Lab) -> dict[str, dict[str, Any]]:
    """Return ``docker`` or ``salt`` -> `repository` (as in the site file), `versions` (oldest first), `programs`."""
    with engine.translate_errors(f"no repositories in lab {lab.name}"):
        container = client.containers.get(container_name(lab))
    build = engine.run(container, ["ls", "/srv/www"])
    result = {}
    for part in lab.vendor:
        paths = PATHS[part]
        base_url = f"http://{lab.address(HOST)}/{build}"
        try:
            metadata = json.loads(engine.run(container, ["cat", f"/srv/www/{build}/{paths['root']}/about.json"]))
        except ValueError as err:
            raise LabError(f"{container.name} serves a broken {part} repository: `rpiomega lab down --purge`") from err
        repository = {"uri": f"{base_url}/{paths['uri']}", "key_url": f"{base_url}/{paths['key']}"}
        result[part] = {
            "repository": {**repository, "fingerprint": metadata["fingerprint"]},
            "versions": metadata["versions"],
            "programs": metadata["programs"],
        }
    return result
