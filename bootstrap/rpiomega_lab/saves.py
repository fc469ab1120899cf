"""Saves a lab with all its disks, and restores it: a cluster then starts without being set up again.

A save has an image of each container, one volume with a copy of each of the lab's volumes, and a copy of the lab's
folder. It has the lab's name and subnets, which the nodes know, so only one copy of it can run at a time.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import docker
import docker.errors
from docker.models.containers import Container

from rpiomega_lab import engine, folders, lifecycle, network, pi, state
from rpiomega_lab.cloud import instances
from rpiomega_lab.engine import LabError
from rpiomega_lab.image import Report
from rpiomega_lab.state import Lab

REPOSITORY = "rpiomega/save"
TIMEOUT = 1200  # seconds for one commit or copy
STOP_TIMEOUT = 60  # seconds for a service to write its data
# A new container blanks these three files. files/pi-init puts them back.
_BEFORE_POWER_CUT = "mkdir -p /var/lib/lab-saved && cp -a /etc/hostname /etc/hosts /etc/resolv.conf /var/lib/lab-saved"


@dataclass(frozen=True)
class Save:
    """A complete save of the lab `name`.

    :param time: seconds since 1970
    :param recipe: identifies how a test has built the lab; empty for `lab save`
    :param containers: name -> the body of the Engine API's request "Create a container"
    :param volumes: their names
    """

    name: str
    time: float
    recipe: str
    containers: dict[str, dict[str, Any]]
    volumes: list[str]


def load(name: str) -> Save | None:
    """Return the save of a lab, or None if it has no complete one."""
    try:
        return Save(**json.loads((_folder(name) / "save.json").read_text()))
    except FileNotFoundError:
        return None


def names() -> list[str]:
    """Return the names of all saves on this machine, including incomplete ones."""
    return sorted(path.name for path in folders.cache_folder().glob("saves/*"))


def save(lab: Lab, report: Report, recipe: str = "") -> Lab:
    """Cut the power of a running lab, save it in place of its previous save, and start it again. Return the lab.

    :raises LabError: if a node is off, or the lab has virtual machines, cloud instances or a VPS
    """
    client = engine.connect(TIMEOUT)
    _check_supported(client, lab)
    remove(client, lab.name)
    report(f"saving lab {lab.name}")
    containers = lifecycle.containers(client, lab.name)
    volumes = [volume.name for volume in lifecycle.volumes(client, lab.name)]
    with engine.translate_errors(f"cannot save lab {lab.name}"), ThreadPoolExecutor() as pool:
        _power_off(lab, containers)
        # The folder comes first, so that `names` lists an interrupted save.
        shutil.copytree(lab.folder, _folder(lab.name) / "lab", symlinks=True)
        requests = dict(pool.map(lambda container: (container.name, _commit(lab, container)), containers))
        saved = Save(lab.name, time.time(), recipe, requests, volumes)
        list(pool.map(lambda volume: _copy(client, saved, volume, "/live", f"/saved/{volume}"), volumes))
    with folders.atomic_file(_folder(lab.name) / "save.json") as new:
        new.write_text(json.dumps(asdict(saved)))
    return lifecycle.up(client, lab, report)


def restore(name: str, report: Report) -> Lab:
    """Create a lab from its save, and return it with all nodes booted. They return as after a power cut.

    :raises LabError: if there is no save, the lab exists, or another network has its subnet
    """
    client = engine.connect(TIMEOUT)
    saved = load(name)
    if saved is None:
        raise LabError(f"lab {name} has no save", f"run `rpiomega lab save --name {name}` while it runs")
    if lifecycle.leftovers(client, name):
        raise LabError(f"lab {name} exists", f"remove it first: `rpiomega lab down --name {name}`")
    report(f"restoring lab {name}, saved at {time.strftime('%Y-%m-%d %H:%M', time.localtime(saved.time))}")
    shutil.copytree(_folder(name) / "lab", Lab(name).folder, symlinks=True)
    lab = state.existing(name)
    network.create(client, lab, lab.network, [lab.subnet])
    if lab.internet:
        network.create(client, lab, lab.internet_network, [lab.internet], upper_half=True)
    with engine.translate_errors(f"cannot restore lab {name}"), ThreadPoolExecutor() as pool:
        list(pool.map(lambda volume: _copy(client, saved, volume, f"/saved/{volume}", "/live"), saved.volumes))
        for container_name, request in saved.containers.items():
            client.api.create_container_from_config(request, container_name)
    return lifecycle.up(client, lab, report)


def remove(client: docker.DockerClient, name: str) -> None:
    """Remove the save of a lab, if it has one. A lab that was restored from it keeps running."""
    (_folder(name) / "save.json").unlink(missing_ok=True)
    with engine.translate_errors(f"cannot remove the save of lab {name}"):
        # The images that a restored lab still uses only lose their tags. The next call removes them.
        for image in client.images.list(name=f"{REPOSITORY}-{name}"):
            client.images.remove(image.tags[0], force=True)
        client.images.prune({"dangling": True, "label": f"{engine.LABEL}={name}"})
        with contextlib.suppress(docker.errors.NotFound):
            client.volumes.get(_volume(name)).remove(force=True)
    shutil.rmtree(_folder(name), ignore_errors=True)


def _folder(name: str) -> Path:
    return folders.cache_folder() / "saves" / state.check_name(name)


def _volume(name: str) -> str:
    return f"rpiomega.save.{name}"


def _check_supported(client: docker.DockerClient, lab: Lab) -> None:
    if lab.machines:
        raise LabError(f"lab {lab.name} has virtual machines, which cannot be saved")
    if instances.containers(client, lab):
        raise LabError(f"lab {lab.name} has cloud instances or a VPS, which cannot be saved")
    for node in lab.node_names():
        if pi.find(client, lab, node).status != "running":
            raise LabError(f"{node} is off", f"run `rpiomega lab start --name {lab.name} {node}`")


def _power_off(lab: Lab, containers: list[Container]) -> None:
    """Cut the power of all boards at once, so that none sees another fail; then stop the services."""
    board_names = [pi.container_name(lab, node) for node in lab.node_names()]
    boards = [container for container in containers if container.name in board_names]
    services = [container for container in containers if container not in boards]
    with ThreadPoolExecutor(len(containers)) as pool:
        list(pool.map(lambda board: engine.run(board, _BEFORE_POWER_CUT), boards))
        list(pool.map(pi.kill, boards))
        list(pool.map(lambda service: service.stop(timeout=STOP_TIMEOUT), services))


def _commit(lab: Lab, container: Container) -> dict[str, Any]:
    """Save a container's files as an image. Return the request that creates the container again from that image."""
    repository = f"{REPOSITORY}-{lab.name}"
    container.commit(repository, container.name)
    host = container.attrs["HostConfig"]
    # `lifecycle.up` connects the NAT router to its second network.
    endpoint = container.attrs["NetworkSettings"]["Networks"][host["NetworkMode"]]
    addresses = {"IPAMConfig": endpoint["IPAMConfig"], "MacAddress": endpoint["MacAddress"]}
    return container.attrs["Config"] | {
        "Image": f"{repository}:{container.name}",
        "HostConfig": host,
        "NetworkingConfig": {"EndpointsConfig": {host["NetworkMode"]: addresses}},
    }


def _copy(client: docker.DockerClient, saved: Save, volume: str, source: str, target: str) -> None:
    """Copy a folder, in a container that has a volume of the lab at /live, and the save's volume at /saved."""
    client.containers.run(
        saved.containers[f"{Lab(saved.name).network}-router"]["Image"],
        ["cp", "--archive", "--no-target-directory", source, target],
        volumes=[f"{volume}:/live", f"{_volume(saved.name)}:/saved"],
        cap_add=["SYS_ADMIN"],  # for the `trusted` attributes of overlayfs
        network_mode="none",
        remove=True,
    )
