"""A lab's ingress: the Traefik binary for the stand-in of its image, and a client for .local names."""

from __future__ import annotations

import asyncio
import base64
import http.client
import shutil
import socket
import ssl
import tempfile
from pathlib import Path

from rpiomega.setup.scan import mdns
from rpiomega.site.ingress import Ingress
from rpiomega_lab.engine import LabError
from rpiomega_lab.folders import atomic_file, cache_folder
from rpiomega_lab.state import Lab

HOST = 9  # of ingress.address, in the lab's network
OLDER_IMAGE = "traefik:v3.7.0"  # to upgrade from
MDNS_TIMEOUT = 1.5  # seconds


def traefik_binary() -> Path:
    """Return the traefik in PATH, or else conda-forge's, which is downloaded on first use.

    :raises LabError: if the download fails
    """
    if program := shutil.which("traefik"):
        return Path(program)
    # Any patch release: conda-forge may lack the newest.
    series = Ingress().image.partition(":v")[2].rpartition(".")[0]
    path = cache_folder() / f"traefik-{series}" / "traefik"
    if not path.exists():
        with tempfile.TemporaryDirectory() as work, atomic_file(path) as temporary:
            installed = asyncio.run(_install_traefik(series, Path(work)))
            shutil.copyfile(installed, temporary)
            temporary.chmod(0o755)
    return path


async def _install_traefik(series: str, work: Path) -> Path:
    import rattler  # only the extra `lab` has it

    try:
        gateway = rattler.Gateway(cache_dir=work / "index")
        system = rattler.VirtualPackage.detect()
        records = await rattler.solve(["conda-forge"], [f"traefik={series}"], gateway=gateway, virtual_packages=system)
        await rattler.install(records, work / "env", cache_dir=work / "packages", show_progress=False)
    except Exception as error:  # rattler's errors have no other base class
        raise LabError(f"cannot get Traefik {series} from conda-forge: {error}", "put traefik into PATH") from error
    return work / "env/bin/traefik"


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
