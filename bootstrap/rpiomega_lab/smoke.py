"""The smoke service: one task per node behind a host-mode port, on a dedicated overlay network.

Every node must respond with its own name, and every task must reach every other through the overlay. Neither
needs IPVS in the kernel: the port is the host's, and names resolve to tasks (dnsrr).
"""

from __future__ import annotations

import functools
import json
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from omega.system.polling import until, until_clear, with_status
from rpiomega_lab import archives, remote
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

NAME = "rpiomega-smoke"
PORT = 8099
_SERVE = "hostname > /www/index.html; exec httpd -f -p 8080 -h /www"


def load(lab: Lab) -> None:
    """Load the service's image on all nodes."""
    archive = lab.folder / archives.path_of(archives.SMOKE).name
    if not archive.exists():
        raise LabError(f"{lab.folder} has no archive of {archives.SMOKE}: `rpiomega lab up --name {lab.name}`")
    for node in lab.node_names():
        remote.send(lab, node, archive, "/tmp/rpiomega-smoke.tar.gz")
    remote.run_everywhere(lab, "sudo docker load -q -i /tmp/rpiomega-smoke.tar.gz && rm /tmp/rpiomega-smoke.tar.gz")


@contextmanager
def service(lab: Lab) -> Iterator[None]:
    """Run the smoke service for the duration of the block, then remove the service and its network."""
    master = lab.node_names()[0]
    load(lab)
    _remove(lab, master)
    remote.run(lab, master, f"sudo docker network create --driver overlay {NAME}")
    try:
        remote.run(
            lab,
            master,
            f"sudo docker service create --quiet --detach --name {NAME} --mode global --network {NAME} "
            f"--endpoint-mode dnsrr --publish mode=host,published={PORT},target=8080 --stop-grace-period 1s "
            f"--no-resolve-image --hostname '{{{{.Node.Hostname}}}}' {archives.SMOKE} sh -c {remote.quote(_SERVE)}",
        )
        yield
    finally:
        _remove(lab, master)


def answers(lab: Lab, timeout: float = 90) -> dict[str, str]:
    """Wait until each node's host-mode port serves the node's name; return node -> page.

    :raises LabError: a node did not respond within `timeout` seconds
    """
    deadline = time.monotonic() + lab.timeout(timeout)
    pages: dict[str, str] = {}
    for node in lab.node_names():
        url = f"http://{lab.node_address(node)}:{PORT}/"
        description = f"{node}: the smoke service's response at {url}"
        pages[node] = _wait_for_page(deadline, node, functools.partial(_get, url), description)
    return pages


def overlay_traffic(lab: Lab, timeout: float = 90) -> dict[tuple[str, str], str]:
    """Fetch the page of each node's task from each other node's task, over the overlay network.

    :return: (source node, target node) -> page
    :raises LabError: a pair of nodes could not connect within `timeout` seconds
    """
    deadline = time.monotonic() + lab.timeout(timeout)
    tasks = {node: _task(lab, node) for node in lab.node_names()}
    pages = {}
    for source, (container, _) in tasks.items():
        for target, (_, address) in tasks.items():
            if source == target:
                continue
            command = f"sudo docker exec {container} wget -q -T 5 -O - http://{address}:8080/"
            fetch = functools.partial(remote.run, lab, source, command, check=False)
            description = f"traffic of the overlay network from {source} to {target} ({address})"
            pages[source, target] = _wait_for_page(deadline, target, fetch, description)
    return pages


def _wait_for_page(deadline: float, name: str, fetch: Callable[[], str], description: str) -> str:
    """Poll `fetch` until it returns `name`. Raise LabError with the last page at the deadline."""

    def probe() -> tuple[str, str]:
        page = fetch()
        return page if page == name else "", page

    return until(
        with_status(probe), deadline - time.monotonic(), description, failure=lambda error: LabError(error.message)
    )


def _task(lab: Lab, node: str) -> tuple[str, str]:
    """Return the container ID and the overlay address of the node's task."""
    container = remote.run(lab, node, f"sudo docker ps -q --filter label=com.docker.swarm.service.name={NAME}")
    if not container:
        raise LabError(f"{node}: the smoke service has no running task")
    networks = json.loads(remote.run(lab, node, f"sudo docker inspect {container.split()[0]}"))[0]["NetworkSettings"]
    return container.split()[0], networks["Networks"][NAME]["IPAddress"]


def _remove(lab: Lab, master: str) -> None:
    remote.run(lab, master, f"sudo docker service rm {NAME}", check=False)
    command = f"sudo docker network rm {NAME} >/dev/null; sudo docker network ls -q --filter name={NAME}"
    if until_clear(lambda: remote.run(lab, master, command, check=False), lab.timeout(60)):
        raise LabError(f"{master}: network {NAME} cannot be removed: `docker network inspect {NAME}` lists its users")


def _get(url: str) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # the lab's addresses are local
    try:
        with opener.open(url, timeout=5) as response:
            return response.read().decode(errors="replace").strip()
    except (urllib.error.URLError, OSError) as err:
        return str(getattr(err, "reason", err))
