"""
An app's gate: a directory in /run that all its containers mount, so that none starts before the node has what it needs.

The functions raise AppError.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING
from urllib.parse import quote

from omega.apps.data import backup_guard
from omega.apps.model import groups, naming, validation
from omega.apps.model import mounts as app_mounts
from omega.apps.model.version import AppVersion
from omega.apps.run import docker_api, journal, local_names, requirements, running_file
from omega.apps.run.docker_api import AppError
from omega.system import files, service_data
from omega.system.errors import Failure

if TYPE_CHECKING:
    from omega.apps.run.runtime import App


def missing_requirement(app: App, version: AppVersion) -> Failure | None:
    """Return the first lease, disk, data, device, volume or network that the app lacks, or a `violations`."""
    if mixture := journal.unusable_data(app.name):
        return mixture
    if unusable := requirements.unusable_mount(version):
        return unusable
    if version.replicate and not app.is_leased():
        return Failure("waits for its lease", "see `rpiomega help replication troubleshooting`")
    for path, use in {app.folder: "data", **version.paths()}.items():
        if use != service_data.DISPOSABLE and not os.path.exists(path):
            empty = "rpiomega deploy" if path in version.files else f"to start empty: sudo mkdir -p {path}"
            return Failure(f"waits for its data: {path} is missing", f"rpiomega restore app {app.name}; or {empty}")
    for device in version.devices():
        if not os.path.exists(device):
            return Failure(f"waits for the device {device}", "connect it")
    for path in version.system_paths():
        # A directory in its place would keep udev or a daemon from creating it.
        if not os.path.exists(path) and path in app.data_state().system_files:
            return Failure(f"waits for {path}", "connect that device, or start the program that creates it")
    for volume in version.external("volumes"):
        if not docker_api.engine("GET", f"/volumes/{quote(volume)}"):
            return Failure(f"waits for the external volume {volume}", f"rpiomega restore volume {volume}")
    return _missing_network(app, version) or next(violations(app, version), None)


def violations(app: App, version: AppVersion) -> Iterator[Failure]:
    """Yield how a version would get more of this node than its owner has allowed: by a name, volume or link."""
    for problem in validation.problems(version.compose):
        yield Failure(problem)

    own = app_mounts.of_compose(version.compose)
    bound: list[app_mounts.Mount] = []
    for volume in version.compose.get("volumes", {}).values():
        existing = docker_api.engine("GET", f"/volumes/{quote(volume['name'])}") or {}
        options = existing.get("Options") or {}
        if failure := app_mounts.volume_problem(volume, options, own + bound):
            yield failure
        elif directory := service_data.bound_folder(options):
            bound.append(app_mounts.Mount(directory, writable=True))

    yield from backup_guard.problems(version, backup_guard.served_folder(), bound)

    by_app = {other.name: app_mounts.of_compose(other.compose) for other in app.versions_on_node()}
    installed = by_app.pop(app.name, [])
    others = [mount for of_app in by_app.values() for mount in of_app]
    for cause in app_mounts.link_problems(own + bound, others, installed, requirements.hanging_shares()):
        yield Failure(cause, "remove the link, or name another path, such as its target, in the Compose file")


def open_gate(app: App, version: AppVersion) -> None:
    """Let the app's containers start. Raise the `missing_requirement` if there is one."""
    if missing := missing_requirement(app, version):
        raise missing
    try:
        _create_mount_sources(app, version)
    except OSError as error:
        hint = "check the app's `volumes:`, and the node with `rpiomega doctor`"
        raise AppError("mount", f"cannot prepare its mounts: {error}", hint) from None
    for network in version.external("networks"):
        if not docker_api.engine("GET", f"/networks/{quote(network)}"):
            labels = {naming.CREATED_FOR_LABEL: app.name}
            docker_api.engine("POST", "/networks/create", {"Name": network, "CheckDuplicate": True, "Labels": labels})
    register_requirements(app, version)
    os.makedirs(naming.gate_of(app.name), exist_ok=True)
    local_names.write_certificates(app.name)
    files.write(naming.running_file_of(app.name), running_file.render(version), 0o600)


def register_requirements(app: App, version: AppVersion) -> None:
    """Have `omega.apps.run.watcher` check the disks, shares and devices of a version."""
    if naming.is_sealed(app.name):
        return
    found = [*requirements.mounts_of(version), *requirements.devices_of(version)]
    for volume in version.compose.get("volumes", {}).values():
        if requirement := requirements.of_volume(docker_api.engine("GET", f"/volumes/{quote(volume['name'])}") or {}):
            found.append(requirement)
    requirements.register(app.name, found)


def _create_mount_sources(app: App, version: AppVersion) -> None:
    """Create the mounted paths that hold no data. Those in /tmp and /run are gone after each boot."""
    disposable = [path for path, use in version.paths().items() if use == service_data.DISPOSABLE]
    for path in (*disposable, *version.system_paths()):
        if not os.path.lexists(path):
            os.makedirs(path, exist_ok=True)
    app.update_data_state(system_files=[path for path in version.system_paths() if not os.path.isdir(path)])

    timezone_file = naming.timezone_of(app.name)
    if os.path.isdir(timezone_file):  # dockerd has created it, for a container without `create_host_path: false`
        files.remove_tree(timezone_file)
    zone = os.path.realpath("/etc/localtime").partition("/zoneinfo/")[2] or "Etc/UTC"
    files.write(timezone_file, f"{zone}\n")


def _missing_network(app: App, version: AppVersion) -> Failure | None:
    """Return why an external network that this node lacks must not be created as a plain bridge."""
    for key, network in version.compose.get("networks", {}).items():
        name = network["name"]
        if not network.get("external") or docker_api.engine("GET", f"/networks/{quote(name)}"):
            continue
        for other in app.versions_on_node():
            if other.name != version.name and name in groups.defined(other, "networks"):
                return Failure(f"waits for the network {name} of {other.name}", f"rpiomega start {other.name}")
        for service in version.services.values():
            if {"ipv4_address", "ipv6_address"}.intersection(service.get("networks", {}).get(key) or {}):
                hint = "deploy the project that defines it, or on the app's node: sudo docker network create ..."
                return Failure(f"waits for the network {name}, in which it has a fixed address", hint)
    return None
