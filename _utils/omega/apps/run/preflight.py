"""Checks whether a version of an app can run on this node. Changes nothing."""

from __future__ import annotations

import errno
import glob
import os
import socket
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import quote

from omega.apps.address import claims
from omega.apps.data import storage
from omega.apps.migrate import originals, standalone, tree
from omega.apps.model import groups, ownership
from omega.apps.model.naming import (
    APP_LABEL,
    CREATED_FOR_LABEL,
    PROJECT_LABEL,
    SUPERVISOR_LABEL,
    incoming_of,
    is_original,
)
from omega.apps.model.trees import covered
from omega.apps.model.version import ALWAYS, ONCE, AppVersion, ProjectFile
from omega.apps.run import docker_api, gate, journal, replicas, requirements, runtime
from omega.apps.run.docker_api import engine
from omega.apps.run.runtime import App
from omega.board.network import interface
from omega.system import files, layout, mount_health, mounts
from omega.system.schema import Name
from omega.system.service_data import DISPOSABLE, has_content, is_share, is_system_path, within

SUPERVISOR_SCRIPT = "/usr/local/lib/rpiomega/supervisor.sh"
COMPOSE_PLUGINS = ("/usr/*/docker/cli-plugins/docker-compose", "/usr/local/*/docker/*/docker-compose")
IP_FREEBIND = 15  # ip(7)


@dataclass(frozen=True)
class NodeReport:
    """
    What a node has of the things that an app needs.

    :param problems: why the app cannot run here, each with a hint
    :param has_data: the app's folder has content, or a volume of the app exists from before
    :param found: the paths with content, devices, external volumes and `special_networks` that the node has
    :param new_paths: the directories outside the app's folder that would be created
    :param disks: as `AppVersion.disks`
    :param files_to_send: the project's files that the node needs
    :param kept_files: those that have changed in the project, but whose copy on the node counts
    :param dependents: the other containers that use the app's folder, host paths, volumes or networks
    :param installed: the ID of the app's version on the node
    :param free: bytes, where the app's folder is; with those of an interrupted upload, which the next one deletes
    :param memory: the node's total, in bytes
    :param adopted: {a volume from before that the app will copy: the volume that will keep the original}
    :param contents: {a mounted path or a volume in the app's folder that exists: whether it has content}
    :param has_original: the app was imported from this node, so it needs `AppVersion.beside_original`
    :param shares: as `AppVersion.shares`
    :param new_networks: the external networks that the node lacks
    :param special_networks: those that it has, and that are no bridges, such as a macvlan
    """

    problems: list[str] = field(default_factory=list)
    has_data: bool = False
    found: list[str] = field(default_factory=list)
    new_paths: list[str] = field(default_factory=list)
    disks: dict[str, str] = field(default_factory=dict)
    files_to_send: list[str] = field(default_factory=list)
    kept_files: list[str] = field(default_factory=list)
    dependents: list[Name] = field(default_factory=list)
    installed: Name = ""
    free: int = 0
    memory: int = 0
    adopted: dict[str, str] = field(default_factory=dict)
    contents: dict[str, bool] = field(default_factory=dict)
    has_original: bool = False
    shares: list[str] = field(default_factory=list)
    new_networks: list[str] = field(default_factory=list)
    special_networks: list[str] = field(default_factory=list)


def inspect(version: AppVersion, is_import: bool = False) -> NodeReport:
    """
    Return this node's report. `AppVersion.without_settings` has all that it needs. Raise AppError.

    :param is_import: the app's original will be stopped, and its external volumes will be copied
    """
    has_original = _has_original(version)
    report = _inspect(version.beside_original() if has_original else version, is_import)
    return replace(report, has_original=has_original)


def _has_original(version: AppVersion) -> bool:
    """The record of an import stays when the owner removes the original."""
    if not originals.read(version.name):
        return False
    return bool(originals.containers_of(version.name) or storage.plain_volumes(version))


def _inspect(version: AppVersion, is_import: bool) -> NodeReport:
    app = App(version.name)
    installed = app.installed()
    fault = requirements.worst_fault(requirements.mounts_of(version), mount_health.TIMEOUT)
    if fault and fault.blocks_data and fault.state != mount_health.ABSENT:  # the other checks would hang or fail
        return NodeReport([f"{fault.message}; {fault.hint}"], installed=installed.id if installed else "")
    replaced = _original_containers(version, is_import)
    others = _other_containers(app, replaced)
    host_paths = [path for path in version.paths() if not within(path, app.folder)]
    hardware = _devices_and_volumes(version, is_import)
    new_networks, special_networks = _external_networks(version)

    problems = [f"it does not have {name}" for name, exists in sorted(hardware.items()) if not exists]
    problems += _software_problems(version)
    problems += _data_problems(app, version)
    problems += [str(violation) for violation in gate.violations(app, version)]
    problems += filter(None, map(storage.PlainVolume.problem, storage.plain_volumes(version)))
    problems += _unfinished_neighbours(version)
    problems += _conflicts(version, others, replaced)
    problems += _network_conflicts(version)
    problems += _replication_problems(app, version)

    sent = app.data_state().sent
    to_send = [path for path, file in version.files.items() if _must_send(path, file, sent.get(path))]
    changed = [path for path, file in version.files.items() if sent.get(path) != file.digest]
    problems += _mounts_in_the_way(to_send)
    return NodeReport(
        problems=problems,
        has_data=has_content(app.folder) or bool(storage.plain_volumes(version)),
        found=[*filter(has_content, host_paths), *filter(hardware.get, hardware), *special_networks],
        new_paths=[path for path in host_paths if not os.path.lexists(path)],
        disks=_disks(app, host_paths),
        files_to_send=to_send,
        kept_files=sorted(set(changed) - set(to_send)),
        dependents=sorted(_name_of(container) for container in others if _is_dependent(container, version)),
        installed=installed.id if installed else "",
        free=files.free_bytes(app.folder) + _interrupted_upload_size(app),
        memory=os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        adopted=_adopted_volumes(version),
        contents=_contents(app, version),
        shares=list(filter(_is_on_share, host_paths)),
        new_networks=new_networks,
        special_networks=special_networks,
    )


def _is_on_share(path: str) -> bool:
    return is_share(mounts.known("1").get(_mount_point(path), ""))


def _external_networks(version: AppVersion) -> tuple[list[str], list[str]]:
    """Return `NodeReport.new_networks` and `special_networks`."""
    missing = []
    special = []
    for name in version.external("networks"):
        network = engine("GET", f"/networks/{quote(name)}")
        if not network:
            missing.append(name)
        elif network.get("Driver", "bridge") not in ("bridge", "host", "null"):
            special.append(name)
    return missing, special


def _network_conflicts(version: AppVersion) -> Iterator[str]:
    """Yield the app's own networks that `gate.open_gate` has created for another app. Compose does not adopt them."""
    for name in sorted(groups.defined(version, "networks")):
        labels = (engine("GET", f"/networks/{quote(name)}") or {}).get("Labels") or {}
        if user := labels.get(CREATED_FOR_LABEL):
            hint = f"declare it as `external`, or run `rpiomega rm {user}` and there `sudo docker network rm {name}`"
            yield f"the network {name} was created as a plain bridge for {user}, which came first; {hint}"


def _contents(app: App, version: AppVersion) -> dict[str, bool]:
    """The version does not yet have the volumes that its images declare."""
    paths = [*version.paths(), *glob.glob(f"{app.folder}/volumes/*")]
    return {path: has_content(path) for path in paths if os.path.exists(path)}


def _adopted_volumes(version: AppVersion) -> dict[str, str]:
    volumes = storage.plain_volumes(version)
    return {volume.name: volume.name_of_original() for volume in volumes if has_content(volume.directory)}


def _mounts_in_the_way(replaced: list[str]) -> Iterator[str]:
    for path in replaced:
        for point in mounts.inside(path):
            yield f"{point} is a mount point in the project's files; unmount it"


def _interrupted_upload_size(app: App) -> int:
    directories = glob.glob(f"{incoming_of(app.name)}*")
    return sum(status.st_blocks * 512 for directory in directories for _, status in tree.walk(directory))


def _other_containers(app: App, replaced: list[dict[str, Any]]) -> list[dict[str, Any]]:
    ignored = {item["Id"] for item in replaced}
    others = [item for item in docker_api.containers() if item["Id"] not in ignored and not is_original(item)]
    others = [item for item in others if SUPERVISOR_LABEL not in item["Labels"]]
    return [item for item in others if item["Labels"].get(APP_LABEL) != app.name]


def _original_containers(version: AppVersion, is_import: bool) -> list[dict[str, Any]]:
    """Return the containers that an import will stop before the app starts."""
    if not (is_import and version.is_beside_original):
        return []
    return docker_api.containers(f"{PROJECT_LABEL}={version.name}") or standalone.list_project(version.name)


def _name_of(container: dict[str, Any]) -> str:
    return container["Names"][0].removeprefix("/")


def _devices_and_volumes(version: AppVersion, is_import: bool) -> dict[str, bool]:
    """Return whether this node has each device and each external volume."""
    exists = {device: os.path.exists(device) for device in version.devices()}
    for volume in version.external("volumes"):
        exists[volume] = is_import or bool(engine("GET", f"/volumes/{quote(volume)}"))
    return exists


def _must_send(path: str, file: ProjectFile, sent_digest: str | None) -> bool:
    """Return whether the project's file replaces the node's copy. What the app has written is never replaced."""
    if not os.path.lexists(path):
        return True
    if sent_digest == file.digest or file.policy == ONCE:
        return False
    if file.policy == ALWAYS:
        return True
    current = files.sha256(path) if os.path.isfile(path) else ""
    return current in (sent_digest, file.digest)


def _disks(app: App, host_paths: list[str]) -> dict[str, str]:
    disks = {path: _mount_point(path) for path in (app.folder, *host_paths)}
    if replicas.is_mounted(app.name):  # the folder itself is a mount of the pool
        disks[app.folder] = _mount_point(layout.APP_DATA)
    return {path: disk for path, disk in disks.items() if disk != "/"}


def _mount_point(path: str) -> str:
    path = os.path.realpath(path)
    while not os.path.ismount(path):
        path = os.path.dirname(path)
    return path


def _software_problems(version: AppVersion) -> Iterator[str]:
    if not os.path.exists(SUPERVISOR_SCRIPT) or (version.address and not os.path.exists(claims.SETTINGS)):
        yield "it is not set up for apps; run `rpiomega apply`"
    elif not any(glob.glob(pattern) for pattern in COMPOSE_PLUGINS):
        yield "it has no Compose 2, which Debian 12 lacks; set `docker: {source: vendor}`, and apply"


def _data_problems(app: App, version: AppVersion) -> Iterator[str]:
    """Yield the absent disks, and the lost data that a deployment would replace with an empty directory."""
    state = app.data_state()
    previous = app.installed() if state.version or state.is_damaged else None
    disks = dict(version.disks)
    if previous:
        disks.update(previous.disks)
    for path, use in {app.folder: "data", **version.paths()}.items():
        # A path with content needs its former disk no longer: the owner has moved the data.
        former_disk = "" if has_content(path) else disks.get(path, "")
        if disk := runtime.absent_disk(path, former_disk):
            yield f"the disk at {disk} is not mounted; connect it, then: sudo mount --mkdir {disk}"
        elif use != DISPOSABLE and _mount_point(path) == "/run" and not has_content(path):
            yield f"no disk is mounted for {path}, so it would be in memory; mount the disk through /etc/fstab"
        elif previous and use == previous.paths().get(path) == "data" and not os.path.exists(path):
            yield f"{path} is missing; run `rpiomega restore app {app.name}`, or to start empty: sudo mkdir -p {path}"


def _unfinished_neighbours(version: AppVersion) -> Iterator[str]:
    """A path that changed its owner in the middle of a release could be returned only in part."""
    for entry in map(journal.read, set(journal.apps()) - {version.name}):
        if not entry or not entry.checkpoint:
            continue
        for claim in ownership.claims_of(version):
            if covered(os.path.realpath(claim.path), entry.checkpoint.trees):
                yield f"an unfinished change of {entry.version.name} includes {claim.path}; see `rpiomega status`"


def _replication_problems(app: App, version: AppVersion) -> Iterator[str]:
    if version.replicate:
        pool = replicas.read_status()
        if not pool:
            yield "it has no pool; run `rpiomega apply`"
        elif pool.problem:
            yield pool.problem
    if app.is_fenced():
        yield "it has no lease for the app; see `rpiomega status`"


def _conflicts(version: AppVersion, others: list[dict[str, Any]], replaced: list[dict[str, Any]]) -> Iterator[str]:
    """Yield what other containers or programs hold of the app's names, volumes and ports."""
    container_names = {f"/{service.get('container_name')}" for service in version.services.values()}
    plain_volumes = {volume.name for volume in storage.plain_volumes(version)}
    for container in others:
        if container["Labels"].get(PROJECT_LABEL) == version.name:
            yield f"Compose already runs {version.name} there; bring it in with `rpiomega import`"
        elif container_names & set(container["Names"]):
            yield f"another container has the name {_name_of(container)}; change `container_name`"
        elif any(mount.get("Name") in plain_volumes for mount in container["Mounts"]):
            yield f"container {_name_of(container)} uses a volume of {version.name}; remove that container"

    for volume in version.own_volumes():
        existing = engine("GET", f"/volumes/{quote(volume['name'])}") or {}
        owner = (existing.get("Labels") or {}).get(APP_LABEL, version.name)
        if owner != version.name:
            yield f"volume {volume['name']} belongs to the app {owner}; declare it as `external`"

    for conflict in port_conflicts(version, replaced):
        yield f"{conflict}; choose another port under `ports:`"


def _is_dependent(container: dict[str, Any], version: AppVersion) -> bool:
    if version.names("networks") & container["NetworkSettings"]["Networks"].keys():
        return True
    for mount in container["Mounts"]:
        if mount.get("Name") in version.names("volumes"):
            return True
        source = mount["Source"]
        overlaps = any(within(source, path) or within(path, source) for path in version.host_data())
        if within(source, App(version.name).folder) or (overlaps and not is_system_path(source)):
            return True
    return False


def _is_of_node(address: str) -> bool:
    """A bind does not tell: it always succeeds once the node has held the address of an app."""
    own = [entry.address for entry in interface.addresses() if not entry.is_of_app]
    return address in ("", "0.0.0.0", *own) or address.startswith("127.")


def port_conflicts(version: AppVersion, replaced: Sequence[dict[str, Any]] = ()) -> Iterator[str]:
    """Yield the published ports that this node cannot bind, except those of the app and of `replaced` containers."""
    own = [*docker_api.containers(f"{APP_LABEL}={version.name}"), *replaced]
    held = {(port.get("PublicPort"), port["Type"]) for item in own for port in item["Ports"] or []}
    for port in [port for service in version.with_bound_ports().services.values() for port in service.get("ports", [])]:
        number = str(port.get("published", ""))
        protocol = port.get("protocol", "tcp")
        if number.isdigit() and (int(number), protocol) not in held:
            address = port.get("host_ip", "")
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            with socket.socket(family, socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, protocol != "udp")
                if address and address == version.address:  # the node gets it only when the app starts
                    probe.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
                elif family == socket.AF_INET and not _is_of_node(address):
                    yield f"port {address}:{number}/{protocol}: the node does not have that address"
                    continue
                try:
                    probe.bind((address, int(number)))
                except OSError as error:
                    cause = _describe_bind_error(error, int(number), protocol)
                    yield f"port {address}:{number}/{protocol} {cause}".replace(" :", " ")


def _describe_bind_error(error: OSError, number: int, protocol: str) -> str:
    if error.errno != errno.EADDRINUSE:
        return f"cannot be opened: {error.strerror}"
    for container in docker_api.containers(APP_LABEL):
        if any((port.get("PublicPort"), port["Type"]) == (number, protocol) for port in container["Ports"] or []):
            return f"is already in use by the app {container['Labels'][APP_LABEL]}"
    return "is already in use (`sudo ss -ltunp` there shows the program)"
