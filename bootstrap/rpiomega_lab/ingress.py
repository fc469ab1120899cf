"""A lab's ingress: the Traefik binary for the stand-in of its image, and a client for .local names."""

from __future__ import annotations

import base64
import http.client
import io
import os
import shutil
import socket
import ssl
import subprocess
import tarfile
import tempfile
import urllib.request
from pathlib import Path

from omega.core import process
from rpiomega.provision.scan import mdns
from rpiomega.site.ingress import Ingress
from rpiomega_lab.consul import binary
from rpiomega_lab.engine import LabError
from rpiomega_lab.folders import atomic_file, cache_folder
from rpiomega_lab.state import Lab

HOST = 9  # of ingress.address, in the lab's network
RELEASES = "https://github.com/traefik/traefik/releases/download"
OLDER_IMAGE = "traefik:v3.7.0"  # to upgrade from
INSTALL_TIMEOUT = 600  # seconds
MDNS_TIMEOUT = 1.5  # seconds


def traefik_binary() -> Path:
    """Return the traefik in PATH, or else download one on first use: with micromamba if it is in PATH, else Traefik's.

    :raises LabError: if the download fails
    """
    if program := shutil.which("traefik"):
        return Path(program)
    version = Ingress().image.partition(":v")[2]
    download = _from_release
    if shutil.which("micromamba"):
        version = version.rpartition(".")[0]  # any patch release: conda-forge may lack the newest
        download = _from_conda_forge
    path = cache_folder() / f"traefik-{version}" / "traefik"
    if not path.exists():
        with atomic_file(path) as temporary:
            temporary.write_bytes(download(version))
            temporary.chmod(0o755)
    return path


def _from_conda_forge(version: str) -> bytes:
    with tempfile.TemporaryDirectory() as work:
        command = ["micromamba", "create", "--yes", "--quiet", "--no-deps", "--prefix", f"{work}/env"]
        command += ["--override-channels", "--channel", "conda-forge", f"traefik={version}"]
        environment = os.environ | {"MAMBA_ROOT_PREFIX": work}
        done = subprocess.run(
            command, capture_output=True, text=True, env=environment, timeout=INSTALL_TIMEOUT, check=False
        )
        if done.returncode:
            cause = f"micromamba cannot install Traefik {version}: {process.last_line(done.stderr)}"
            raise LabError(cause, "put a traefik binary into PATH")
        return Path(work, "env/bin/traefik").read_bytes()


def _from_release(version: str) -> bytes:
    url = f"{RELEASES}/v{version}/traefik_v{version}_linux_{binary.architecture()}.tar.gz"
    try:
        with urllib.request.urlopen(url, timeout=INSTALL_TIMEOUT) as response:
            packed = io.BytesIO(response.read())
        with tarfile.open(fileobj=packed) as archive:
            return archive.extractfile("traefik").read()  # type: ignore[union-attr]  # it is a regular file
    except (OSError, http.client.HTTPException, tarfile.TarError, KeyError) as error:
        raise LabError(f"cannot download {url}: {error}", "put traefik or micromamba into PATH") from error


def resolve(lab: Lab, name: str) -> str:
    """Return the address of a .local name, by mDNS on the lab's network. Raise LabError if no node answers."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((lab.address(HOST), 443))  # sends nothing, but selects this machine's address
        own_address = probe.getsockname()[0]
    answers = mdns.lookup([own_address], lab.timeout(MDNS_TIMEOUT), [(name, mdns.A)])
    for address, names in answers.names.items():
        if name.removesuffix(".local") in names:
            return address
    raise LabError(f"{name} does not resolve by mDNS")


def get(address: str, name: str, ca_file: Path, path: str = "/", timeout: float = 10) -> bytes:
    """Return the result of `request` with the method GET."""
    return request(address, name, ca_file, "GET", path, timeout=timeout)


def dashboard(lab: Lab, password: str, path: str = "/") -> str:
    """Return the text at a path of https://CLUSTER.local. Raise LabError."""
    login = {"Authorization": f"Basic {base64.b64encode(f':{password}'.encode()).decode()}"}
    name = f"{lab.name}.local"
    return request(lab.address(HOST), name, lab.ca_file, "GET", path, None, login, lab.timeout(90)).decode()


def request(
    address: str,
    name: str,
    ca_file: Path,
    method: str,
    path: str,
    content: str | None = None,
    headers: dict[str, str] | None = None,
    timeout: float = 10,
    statuses: tuple[int, ...] = (http.client.OK, http.client.CREATED),
) -> bytes:
    """Return the body of https://NAME/PATH from the server at `address`, whose certificate must be of that CA.

    :param timeout: seconds for each step of the request
    :raises LabError: if the request fails, or its status is not one of `statuses`
    """
    context = ssl.create_default_context(cafile=ca_file)
    connection = http.client.HTTPConnection(name)
    try:
        with socket.create_connection((address, 443), timeout) as plain:
            connection.sock = context.wrap_socket(plain, server_hostname=name)
        connection.request(method, path, content, headers or {})
        response = connection.getresponse()
        body = response.read()
    except (OSError, http.client.HTTPException) as error:
        raise LabError(f"https://{name}{path}: {error}") from None
    finally:
        connection.close()
    if response.status not in statuses:
        raise LabError(f"https://{name}{path}: status {response.status}")
    return body
