"""What a project wants beyond its own folder and containers, which its owner must allow. Changes nothing.

A project may come from anywhere. So a key needs a permission unless it is known to be harmless, and what it gets of a
node is read from the converted file that is handed to Docker, never from the project's own text.
"""

from __future__ import annotations

import ipaddress
import os
import re
import stat
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from omega.apps.model import mounts, naming
from omega.apps.model.mounts import Access, Mount
from omega.apps.model.permissions import ROOT, SHARING_EFFECTS, Permission, ability, shown_mount
from omega.apps.model.version import DEFAULT_CAPABILITIES, devices_of
from omega.apps.records.record_store import ADDRESS_PERMISSION, PUBLIC_PERMISSION
from omega.repository import backup_disk
from omega.system import layout, routes, service_data
from omega.system.service_data import within
from rpiomega.apps.project import ingress, node_ports
from rpiomega.apps.project.compose import CLOCK_FILES, Project, all_labels, without_extensions
from rpiomega.site import Site, selection

OF_WORKSTATION = ("env:", "file:")  # the prefixes of the permissions that guard this machine
# These act only on the service's own containers, or are checked by other functions of this module.
_HARMLESS_KEYS = re.compile(
    "attach|blkio_config|cap_add|cap_drop|command|configs|container_name|cpu.*|depends_on|deploy|devices|dns.*"
    "|domainname|entrypoint|environment|expose|extra_hosts|group_add|healthcheck|hostname|image|init|labels|links"
    "|logging|mac_address|mem.*|networks|oom_.*|pids_limit|platform|ports|read_only|restart|scale|secrets|shm_size"
    "|stdin_open|stop_.*|storage_opt|sysctls|tmpfs|tty|ulimits|user|volumes|working_dir"
)
_HARMLESS_VALUES = {
    "cgroup": "private",
    "ipc": "private|shareable|none|service:.*",
    "network_mode": "bridge|none|service:.*",
    "pid": "service:.*",
    "runtime": "runc",
    "security_opt": "no-new-privileges.*",
    "volumes_from": "(?!container:).*",
}
_CAPABILITY_EFFECTS = {
    "IPC_LOCK": "can starve the other apps",
    "NET_ADMIN": "can read and redirect the traffic of its networks",
    "NET_RAW": "can read and redirect the traffic of its networks",
    "SYS_NICE": "can starve the other apps",
    "SYS_RESOURCE": "can starve the other apps",
}
# Root's current folder is / for a service or a package's script, and the admin's home under sudo.
_IN_ROOTS_FOLDER = re.compile(r"(/home/[^/]+)?/(?P<name>[^/.]+)(\.py)?")
# What `python -c`, `python -m` and Salt's commands load from the current folder. Only our own Pythons are isolated.
_LOADED_NAMES = {*sys.stdlib_module_names, "pip", "salt", "Saltfile"}
# Folders in which a user keeps unrelated files. Only Linux translates these names on the disk: see `_user_folders`.
_USER_FOLDERS = ("Desktop", "Documents", "Downloads", "Dropbox", "Movies", "Music", "OneDrive", "Pictures", "Videos")
_LOCAL_LOG_DRIVERS = ("json-file", "journald", "local", "none")
_HARMLESS_NETWORK_OPTIONS = {"com.docker.network.driver.mtu", "encrypted"}
_UPSTREAM_LABEL = re.compile(
    r"traefik\.\w+\.(service|middleware)s\.[^.]+\.(?!headers\.).*\.(url|address)", re.IGNORECASE
)
# With these labels, a container would pass for a part of another deployment.
_RESERVED_LABEL = re.compile(
    r"rpiomega\.(address|app|proxied|supervisor|services)|com\.docker\.(compose|stack|swarm)\..*"
)


_HOST_NETWORK = Permission(
    "network_mode:host", "reaches the cluster's ports, and can read the traffic of the other apps"
)


def wanted(
    project: Project, converted: dict[str, Any], site: Site, is_stack: bool, deployed: Collection[str]
) -> dict[str, str]:
    """Return {name: effect} of each Permission that a project needs. `model.permissions` adds what it shares.

    :param converted: the Compose file that Docker gets: that of the app's version, or of the stack
    :param deployed: the names of all apps and stacks
    """
    name = project.name
    own_mounts = mounts.of_compose(converted)
    others = set(deployed) - {name}
    found = list(_of_workstation(project))
    found += _of_routes(project, is_stack)
    if project.address:  # no probe finds a device that is switched off
        found.append(Permission(ADDRESS_PERMISSION + project.address, "receives your network's traffic to it"))
    for service in converted["services"].values():
        found += _of_keys(service)
        found += _of_capabilities(service, is_stack)
        found += _of_devices(service)
        if is_stack:
            found += _of_mesh_ports(service, site)
    found += _of_paths(name, own_mounts, site, is_stack)
    if is_stack:  # the node of an app refuses these mounts
        found += _of_backups(own_mounts, site)
    for volume in converted["volumes"].values():
        found += _of_volume(volume, name, others)
    for network in converted["networks"].values():
        found += _of_network(network, name, others, site)
    found += _of_external_files(converted)
    return dict(sorted(found))


def of_new_directories(name: str, paths: Collection[str]) -> set[str]:
    """Return the permissions that need no question, because these paths do not exist yet, and so have nobody's files.

    Not so for a hidden directory, or one of another program in /opt: programs load code from there.
    """
    usual_place = re.compile(rf"/(home/[^/]+|opt/(appdata|docker|stacks|{re.escape(name)}))(/[^/.][^/]*)+")
    return {f"path:{path}" for path in paths if usual_place.fullmatch(path)}


def problems(project: Project) -> Iterator[str]:
    """Yield what no permission allows: links out of the project and out of its site folder, and reserved labels."""
    limits = [os.path.realpath(folder) for folder in (project.folder, project.site_folder) if folder]
    for path in workstation_paths(project):
        target = os.path.realpath(path)
        if within(os.path.normpath(path), str(project.folder)) and not any(within(target, limit) for limit in limits):
            yield f"{path} leads out of the project, to {target}; replace the link with a copy, or name its target"
    for section in ("services", "networks", "volumes", "configs", "secrets"):
        for name, entry in project.model[section].items():
            for key in filter(_RESERVED_LABEL.fullmatch, all_labels(entry)):
                yield f"{section[:-1]} {name}: the label {key} is reserved; remove it"


# -- what the conversion consumes: the workstation's files and variables, builds, and routes ----------------


def _of_workstation(project: Project) -> Iterator[Permission]:
    for name in project.shell_variables:
        yield Permission(f"env:{name}", "gets this variable of your shell")
    ssh_keys = os.path.realpath(Path.home() / ".ssh")
    for path in workstation_paths(project):
        if not path.is_absolute() or (os.path.exists(path) and not _is_own(project, path)):
            has_keys = mounts.overlap(os.path.realpath(path), ssh_keys)
            yield Permission(f"file:{_shown(project, path)}", ROOT if has_keys else "gets it from this machine")
    for service in project.services.values():
        network = service.get("build", {}).get("network", "default")
        if network not in ("default", "none"):
            yield Permission(f"build-network:{network}", "its build reaches the cluster's ports")


def _of_routes(project: Project, is_stack: bool) -> Iterator[Permission]:
    for name, service in project.services.items():
        labels = all_labels(service) if is_stack else ingress.traefik_labels(project, name)
        for route in _public_routes(service, labels):
            yield Permission(
                PUBLIC_PERMISSION + route, "answers everyone on the Internet, once your router forwards the port"
            )
        for key, url in labels.items():
            if _UPSTREAM_LABEL.fullmatch(key):
                effect = "has the ingress send requests there, past any other app's middlewares"
                yield Permission(f"upstream:{url}", effect)


def _public_routes(service: dict[str, Any], labels: Mapping[str, str]) -> Iterator[str]:
    """Yield the names under which a service answers the Internet."""
    # An app's supervisor has the labels of all its services, so another service could enable these routers.
    yield from routes.public_names({**labels, "traefik.enable": "true"})
    for entry in routes.entries(service.get(routes.EXTENSION, [])):
        if not routes.problem(entry) and entry.get("public"):
            yield entry["name"]


def workstation_paths(project: Project) -> Iterator[Path]:
    """Yield the files and directories whose content can reach a node."""
    yield from project.inputs
    for source, _ in project.bind_mounts:
        if path := project.local_path(source):
            yield path
    for definition in (*project.model["configs"].values(), *project.model["secrets"].values()):
        if "file" in definition:
            yield Path(os.path.normpath(os.path.expanduser(definition["file"])))
    for service in project.services.values():
        if build := service.get("build"):
            yield Path(build["context"]).absolute()
            yield Path(build["context"], build.get("dockerfile", "")).absolute()


def _shown(project: Project, path: Path) -> str:
    """Return a path without links, with the current values of its variables, and with ~ for the home directory.

    One in the project's site folder is relative to that, so that its permission holds in each checkout.
    """
    variable = re.compile(r"\$\{(\w+)[^}]*\}|\$(\w+)")
    text = variable.sub(lambda match: project.variables.get(match[1] or match[2]) or match[0], str(path))
    if path.is_absolute():
        text = project.site_path(path.resolve()) or os.path.realpath(path)
    return re.sub(f"^{re.escape(str(Path.home()))}(?=/|$)", "~", text)


def _is_own(project: Project, path: Path) -> bool:
    """Return whether a path is in the project's folder. A file that was saved in a shared folder has none."""
    real = os.path.realpath(path)
    folder = os.path.realpath(project.folder)
    is_env_file = real == f"{folder}/.env"
    if project.site_folder and selection.has_own_secrets(project.site_folder, Path(real)):
        return False
    return within(real, folder) and (is_env_file or not _is_shared_folder(folder))


def _is_shared_folder(folder: str) -> bool:
    """Return whether a folder of the workstation, given without links, is one for all kinds of files."""
    if within(os.path.realpath(Path.home()), folder):
        return True
    if os.stat(folder).st_mode & stat.S_ISVTX:  # such as /tmp
        return True
    return os.path.basename(folder) in _USER_FOLDERS or folder in map(os.path.realpath, _user_folders())


def _user_folders() -> Iterator[Path]:
    """Yield the user's folders for downloads, documents and the like, also the renamed ones (user-dirs.dirs(5))."""
    home = Path.home()
    for name in _USER_FOLDERS:
        yield home / name  # it may be a link to another disk
    settings = Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config", "user-dirs.dirs")
    if settings.is_file():
        for path in re.findall(r'(?m)^XDG_\w+_DIR="(.+)"', settings.read_text(errors="replace")):
            yield Path(path.replace("$HOME", str(home)))


# -- the paths of a node ------------------------------------------------------------------------------------


def _of_paths(name: str, own: Sequence[Mount], site: Site, is_stack: bool) -> Iterator[Permission]:
    app_disks = [mounts.normalized(node.app_data) for node in site.nodes.values() if node.app_data]
    for mount in own:
        if mount.path in CLOCK_FILES and not mount.writable:
            continue
        if mount.belongs_to(name) and not is_stack:
            continue
        permission = f"path:{shown_mount(mount)}"
        has_app_disk = any(mounts.overlap(mount.path, disk) for disk in app_disks)
        if mount.access == Access.ROOT or has_app_disk or _can_plant_code(mount):
            yield Permission(permission, ROOT)
        elif within(mount.path, "/dev"):
            yield Permission(permission, "uses this device")
        elif within(mount.path, layout.APP_DATA):
            yield Permission(permission, _app_data_effect(name, mount))
        elif is_stack:  # Swarm starts its tasks, so no node resolves the path first
            yield Permission(permission, f"{ability(mount)} these files of the nodes; if it is a link, its target")
        elif mount.access == Access.PRIVATE:
            yield Permission(permission, f"{ability(mount)} these files of the node")


def _can_plant_code(mount: Mount) -> bool:
    """Return whether root would run what a container writes to a mount, such as /json/__init__.py."""
    match = _IN_ROOTS_FOLDER.fullmatch(mount.path)
    return mount.writable and match is not None and match["name"] in _LOADED_NAMES


def _of_backups(own: Sequence[Mount], site: Site) -> Iterator[Permission]:
    if not site.backup.disk:
        return
    folder = backup_disk.folder(site.backup.disk, site.cluster)
    for mount in own:
        if mount.writable and not mount.is_system and mounts.overlap(mount.path, folder):
            yield Permission(f"backups:{mount.path}", "can delete the cluster's backups")


def _app_data_effect(name: str, mount: Mount) -> str:
    if within(mount.path, naming.folder_of(name)):
        return ROOT  # it may be nested in a volume that an image declares
    return f"{ability(mount)} the data of another app"


# -- services -----------------------------------------------------------------------------------------------


def _of_keys(service: dict[str, Any]) -> Iterator[Permission]:
    for key, value in without_extensions(service).items():
        if not value or _HARMLESS_KEYS.fullmatch(key):
            continue
        items = value if isinstance(value, list) else [value]
        for item in items:
            if re.fullmatch(_HARMLESS_VALUES.get(key, ""), str(item)):
                continue
            name = f"{key}:{item}" if isinstance(item, str) else key
            if name == _HOST_NETWORK.name:
                yield _HOST_NETWORK
            else:
                yield Permission(name, "joins that network" if key == "network_mode" else ROOT)
    driver = service.get("logging", {}).get("driver", "local")
    if driver not in _LOCAL_LOG_DRIVERS:
        yield Permission(f"logging:{driver}", "makes Docker connect from the node's own network")


def _of_capabilities(service: dict[str, Any], is_stack: bool) -> Iterator[Permission]:
    for written in service.get("cap_add", []):
        capability = written.upper().removeprefix("CAP_")
        if capability == "NET_RAW" and not is_stack:  # an app has bridges of its own
            continue
        if not DEFAULT_CAPABILITIES.fullmatch(capability):
            yield Permission(f"cap_add:{capability}", _CAPABILITY_EFFECTS.get(capability, ROOT))


def _of_devices(service: dict[str, Any]) -> Iterator[Permission]:
    for device in devices_of(service):
        is_harmless = mounts.is_harmless_device(os.path.normpath(device)) and ".." not in device
        yield Permission(f"device:{device.rstrip('/')}", "uses this device" if is_harmless else ROOT)
    resources = service.get("deploy", {}).get("resources") or {}
    if resources.get("reservations", {}).get("devices"):
        yield Permission("device:reserved", "uses devices of the node")


def _of_mesh_ports(service: dict[str, Any], site: Site) -> Iterator[Permission]:
    """The routing mesh takes a port even if a program of the node listens there, also on the loopback interface."""
    for port in service.get("ports", []):
        if port.get("published") in node_ports.in_use(site):
            effect = "receives the traffic of SSH or the cluster on all nodes"
            yield Permission(f"port:{port['published']}", effect)


# -- volumes, networks, configs and secrets -----------------------------------------------------------------


def _is_foreign(entry: dict[str, Any], project: str, others: Collection[str]) -> bool:
    """Return whether a volume or network may be that of the cluster, or of one of the `others` deployments."""
    name = entry["name"]
    if entry.get("external") or name.startswith("rpiomega-") or not _is_named_after(name, project):
        return True
    for other in others:
        if name.startswith(f"{other}_"):
            return True
        if _is_named_after(name, other) and len(other) > len(project):
            return True
    return False


def _is_named_after(name: str, project: str) -> bool:
    return name == project or name.startswith((f"{project}_", f"{project}-"))


def _of_volume(volume: dict[str, Any], project: str, others: Collection[str]) -> Iterator[Permission]:
    name = volume["name"]
    if name.startswith("rpiomega-"):
        yield Permission(f"volume:{name}", ROOT)
    elif _is_foreign(volume, project, others):
        yield Permission(f"volume:{name}", SHARING_EFFECTS["volume"])

    options = volume.get("driver_opts") or {}
    kind = volume.get("driver", "local")
    if kind == "local":
        kind = options.get("type", "")
        if not options or mounts.bound_directory(volume) or kind in service_data.MEMORY_FILE_SYSTEMS:
            return
    effect = "mounts this share with the node's address" if kind in service_data.NETWORK_FILE_SYSTEMS else ROOT
    yield Permission(f"mount:{kind}:{options.get('device', '')}", effect)


def _of_network(network: dict[str, Any], project: str, others: Collection[str], site: Site) -> Iterator[Permission]:
    name = network["name"]
    # A project chooses its name. So it could be called like a network that the owner or Docker has created.
    is_shared = name in (project, "docker_gwbridge")
    if name == "host":
        yield _HOST_NETWORK
    elif name != routes.NETWORK and (is_shared or _is_foreign(network, project, others)):  # NETWORK is replaced
        yield Permission(f"network:{name}", SHARING_EFFECTS["network"])
    options = set(network.get("driver_opts", ())) - _HARMLESS_NETWORK_OPTIONS
    if options or network.get("driver", "bridge") not in ("bridge", "overlay"):
        yield Permission(f"network-driver:{name}", "can pose as a node, or as another device in your network")
    for config in network.get("ipam", {}).get("config", []):
        if "subnet" in config and _hides_addresses(config["subnet"], site):
            yield Permission(f"subnet:{config['subnet']}", "receives the node's traffic to these addresses")


def _of_external_files(converted: dict[str, Any]) -> Iterator[Permission]:
    for kind in ("config", "secret"):
        for entry in converted[f"{kind}s"].values():
            if entry.get("external"):
                yield Permission(f"{kind}:{entry['name']}", "can read it, even if it is another stack's")


def _hides_addresses(subnet: str, site: Site) -> bool:
    try:
        network = ipaddress.ip_network(subnet, strict=False)
    except ValueError:  # Docker refuses it
        return False
    in_use = [f"{node.address}/{site.network.prefix}" for node in site.home_nodes.values()]
    in_use.append(str(site.tunnel_network))
    return network.is_global or any(network.overlaps(ipaddress.ip_network(item, strict=False)) for item in in_use)
