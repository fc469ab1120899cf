"""The stand-in for Backblaze B2 (`rpiomega_lab.b2`) as a container of a lab, at an address that its nodes reach."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import docker

from omega.system.polling import until
from rpiomega_lab import engine, network
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

HOST = 5
TIMEOUT = 60.0
_KEY_FILE = "/root/b2-admin"
_PACKAGE = "srv/b2/rpiomega_lab"


def container_name(lab: Lab) -> str:
    """Return the container name of a lab's B2 stand-in."""
    return f"{lab.network}-b2"


def endpoint(lab: Lab) -> str:
    """Return the URL of the stand-in: `b2.endpoint` of the site file, and the S3 endpoint of its buckets."""
    return f"http://{lab.address(HOST)}"


def ensure(client: docker.DockerClient, lab: Lab, image: str) -> Path:
    """Start the lab's B2 stand-in unless it is running. Return the path of its account key file (mode 0600).

    Buckets and keys are written to the container's disk when it stops; a kill loses their changes.
    """
    command = ["/opt/b2/bin/python", "-m", "rpiomega_lab.b2", "--address", "0.0.0.0", "--port", "80"]
    command += ["--url", endpoint(lab), "--admin-key-file", _KEY_FILE, "--data-file", "/root/b2-account"]
    files = sources()
    name = container_name(lab)
    network.start_service(client, lab, name, image, command, lab.address(HOST), files=files, working_dir="/srv/b2")
    container = client.containers.get(name)

    def read_key() -> str:
        text = engine.run(container, ["cat", _KEY_FILE], check=False)
        return text if text.startswith("key_id:") and "\nkey:" in text else ""

    timeout_error = LabError(
        f"{name} did not start: see `docker logs {name}`, then `rpiomega lab down --name {lab.name}`"
    )
    key = until(read_key, TIMEOUT, f"the account key of {name}", pause=0.2, failure=timeout_error)
    path = lab.folder / "b2-admin"
    path.unlink(missing_ok=True)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8") as file:
        file.write(key + "\n")
    return path


@contextlib.contextmanager
def unreachable(client: docker.DockerClient, lab: Lab) -> Iterator[None]:
    """Take the stand-in off the lab's network during the block. It keeps its buckets."""
    lan = client.networks.get(lab.network)
    lan.disconnect(container_name(lab))
    try:
        yield
    finally:
        lan.connect(container_name(lab), ipv4_address=lab.address(HOST))


def sources() -> dict[str, bytes]:
    """Return the stand-in's source files, path -> content. The rest of this package is left out."""
    modules = sorted(Path(__file__).with_name("b2").glob("*.py"))
    return {f"{_PACKAGE}/__init__.py": b""} | {f"{_PACKAGE}/b2/{path.name}": path.read_bytes() for path in modules}
