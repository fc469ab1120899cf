"""What a project wants beyond its own folder and containers, which its owner must allow. Changes nothing.

A project may come from anywhere. So a key needs a permission unless it is known to be harmless.
"""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from omega.apps import replicas
from omega.apps.version import devices_of
from omega.core import built_images, layout, routes, service_data
from omega.core.service_data import within
from rpiomega.apps import ingress
from rpiomega.apps.compose import CLOCK_FILES, Project, all_labels, bound_directory, without_extensions
from rpiomega.site import Site
from rpiomega.site.firewall import CLUSTER_PORTS

ROOT = "root"  # the effect of a permission that gives control of the node
ALL = "all"  # of --allow
PUBLIC = "public:"  # the prefix of the permission for a public route

# These act only on the service's own containers, or are checked by other functions of this module.
_HARMLESS_KEYS = re.compile(
    "attach|blkio_config|build|cap_add|cap_drop|command|configs|container_name|cpu.*|depends_on|deploy|develop|devices"
    "|dns.*|domainname|entrypoint|env_file|environment|expose|extends|extra_hosts|group_add|healthcheck|hostname|image"
    "|init|label_file|labels|links|logging|mac_address|mem.*|networks|oom_.*|pids_limit|platform|ports|profiles"
    "|pull_policy|read_only|restart|scale|secrets|shm_size|stdin_open|stop_.*|storage_opt|sysctls|tmpfs|tty|ulimits"
    "|user|volumes|working_dir"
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
# Docker's defaults (moby, oci/caps/defaults.go), except NET_RAW.
_DEFAULT_CAPABILITIES = {
    *("AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "SETFCAP"),
    *("SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"),
}
_EFFECTS = {
    **dict.fromkeys(("cap_add:NET_ADMIN", "cap_add:NET_RAW"), "can read and redirect the traffic of its networks"),
    **dict.fromkeys(("cap_add:IPC_LOCK", "cap_add:SYS_NICE", "cap_add:SYS_RESOURCE"), "can starve the other apps"),
    "network_mode:host": "reaches the cluster's ports, and can read the traffic of the other apps",
}
# Reading these gives the node's credentials, or a socket, which a read-only mount does not protect.
_SECRET_PATHS = (
    *("/etc/rpiomega", "/etc/salt", "/etc/shadow", "/etc/ssh", "/etc/wireguard", "/root", "/proc", "/var/cache/salt"),
    *("/var/lib/docker", "/var/lib/containerd", "/var/lib/rpiomega"),
    *(f"{run}/{name}" for run in ("/run", "/var/run") for name in ("containerd", "docker", "docker.sock", "dbus")),
    *(f"{run}/{name}" for run in ("/run", "/var/run") for name in ("rpiomega", "salt", "systemd")),
)
_DATA_PATH = re.compile(r"/(?!(etc|usr|var|run|boot|bin|sbin|lib\w*|sys|dev)(/|$)|(opt|srv)/(rpiomega|saltstack)(/|$))")
_HOME_PATH = re.compile(r"/home(/[^/]+(/\..*)?)?")  # with the files that a login runs
# Any other device may be a disk, the memory or the console.
_DEVICE = re.compile(
    r"/dev/(tty[A-Z]\w*|(serial|dri|snd|dvb)(/.*)?|net/tun|vchiq|zero|null"
    r"|(video|media|gpiochip|gpiomem|hidraw|i2c-|spidev|apex_)[\d.]*)"
)
_UPSTREAM_LABEL = re.compile(
    r"traefik\.\w+\.(service|middleware)s\.[^.]+\.(?!headers\.).*\.(url|address)", re.IGNORECASE
)
# With these labels, a container would pass for a part of another deployment.
_RESERVED_LABEL = re.compile(r"rpiomega\.(app|supervisor|services)|com\.docker\.(compose|stack|swarm)\..*")


def wanted(project: Project, site: Site, is_stack: bool, deployments: Collection[str]) -> dict[str, str]:
    """Return {permission, as `--allow` takes it: what it lets the project do, or ROOT}.

    :param deployments: the names of all apps and stacks
    """
    found = {f"env:{name}": "gets this variable of your shell" for name in project.shell_variables}
    for path in _workstation_paths(project):
        if not path.is_absolute() or (os.path.exists(path) and not _is_own(project, path)):
            found[f"file:{_shown(project, path)}"] = "gets it from this machine"
    for name, service in project.services.items():
        found.update(_of_service(service, site, is_stack))
        labels = all_labels(service) if is_stack else ingress.traefik_labels(project, name)
        for route in _public_routes(service, labels):
            found[PUBLIC + route] = "answers everyone on the Internet, once your router forwards the port"
        for key, url in labels.items():
            if _UPSTREAM_LABEL.fullmatch(key):
                found[f"upstream:{url}"] = "has the ingress send requests there, past any other app's middlewares"
    found.update([*_of_mounts(project), *_of_resources(project, site, {*deployments} - {project.name})])
    return dict(sorted(found.items()))


def problems(project: Project) -> Iterator[str]:
    """Yield what no permission allows: links out of the project, and reserved labels."""
    for path in _workstation_paths(project):
        target = os.path.realpath(path)
        if within(os.path.normpath(path), str(project.folder)) and not within(target, os.path.realpath(project.folder)):
            yield f"{path} leads out of the project, to {target}; replace the link with a copy, or name its target"
    for name, service in project.services.items():
        for key in filter(_RESERVED_LABEL.fullmatch, all_labels(service)):
            yield f"service {name}: the label {key} is reserved; remove it"


def lines(permissions: Mapping[str, str], site: Site, node: str = "") -> list[str]:
    """Return a line for each result of `wanted`. `node`: that of an app; the services of a stack may run on any."""
    if not node:
        root = "controls the whole cluster on a manager, and any other node that runs it"
    elif {"master", "manager"} & {*site.nodes[node].roles}:
        root = (
            f"controls the whole cluster, because {node} is {'the master' if node == site.master.name else 'a manager'}"
        )
    else:
        root = f"controls {node}, and all apps there"
    width = min(40, max(map(len, permissions), default=0))
    return [f"  {name:<{width}}  {root if effect == ROOT else effect}" for name, effect in permissions.items()]


def _public_routes(service: dict[str, Any], labels: Mapping[str, str]) -> Iterator[str]:
    """Yield the names under which a service answers the Internet."""
    # An app's supervisor has the labels of all its services, so another service could enable these routers.
    yield from routes.public_names({**labels, "traefik.enable": "true"})
    for entry in routes.entries(service.get(routes.EXTENSION, [])):
        if not routes.problem(entry) and entry.get("public"):
            yield entry["name"]


def _workstation_paths(project: Project) -> Iterator[Path]:
    """Yield the files and directories whose content can reach a node."""
    yield from project.inputs
    yield from filter(None, (project.local_path(source) for source, _ in project.bind_mounts))
    for definition in (*project.model["configs"].values(), *project.model["secrets"].values()):
        if "file" in definition:
            yield Path(os.path.normpath(os.path.expanduser(definition["file"])))
    for build in [service["build"] for service in project.services.values() if "build" in service]:
        yield from (Path(build["context"]).absolute(), Path(build["context"], build.get("dockerfile", "")).absolute())


def _shown(project: Project, path: Path) -> str:
    """Return a path without links, with the current values of its variables, and with ~ for the home directory."""
    variable = re.compile(r"\$\{(\w+)[^}]*\}|\$(\w+)")
    text = variable.sub(lambda match: project.variables.get(match[1] or match[2]) or match[0], str(path))
    text = os.path.realpath(path) if path.is_absolute() else text
    return re.sub(f"^{re.escape(str(Path.home()))}(?=/|$)", "~", text)


def _is_own(project: Project, path: Path) -> bool:
    """Return whether a path is in the project's folder. A file that was saved in the home directory has no folder."""
    real = os.path.realpath(path)
    folder = os.path.realpath(project.folder)
    is_env_file = real == f"{folder}/.env"
    return within(real, folder) and (is_env_file or not within(os.path.realpath(Path.home()), folder))


def _of_mounts(project: Project) -> Iterator[tuple[str, str]]:
    mounts = [(project.local_path(source), source, writable) for source, writable in project.bind_mounts]
    paths = [(str(local or "/" + os.path.normpath(source).lstrip("/")), local, rw) for local, source, rw in mounts]
    for path, local, writable in paths:
        # A container could replace it with a link, which Docker follows when it restarts the container.
        if any(other != path and is_written and within(path, other) for other, _, is_written in paths):
            yield f"nested-mount:{os.path.relpath(path, project.folder) if local else path}", ROOT
        if not local and path not in CLOCK_FILES:
            yield f"path:{path}{'' if writable else ':ro'}", _path_effect(path, writable)


def _path_effect(path: str, writable: bool) -> str:
    if within(path, "/dev"):
        return "uses this device" if _DEVICE.fullmatch(path) else ROOT
    is_system = path in ("/opt", "/srv") or not _DATA_PATH.match(path) or _HOME_PATH.fullmatch(path)
    if (writable and is_system) or any(within(path, secret) or within(secret, path) for secret in _SECRET_PATHS):
        return ROOT
    files = "the data of other apps" if within(path, layout.APP_DATA) else "these files of the node"
    return f"can read{' and change' * writable} {files}"


def _of_service(service: dict[str, Any], site: Site, is_stack: bool) -> Iterator[tuple[str, str]]:
    for key, value in without_extensions(service).items():
        for item in () if _HARMLESS_KEYS.fullmatch(key) or not value else value if isinstance(value, list) else [value]:
            if not re.fullmatch(_HARMLESS_VALUES.get(key, ""), str(item)):
                name = f"{key}:{item}" if isinstance(item, str) else key
                yield name, _EFFECTS.get(name, "joins that network" if key == "network_mode" else ROOT)
    for capability in {name.upper().removeprefix("CAP_") for name in service.get("cap_add", [])}:
        if capability not in _DEFAULT_CAPABILITIES and (is_stack or capability != "NET_RAW"):
            yield f"cap_add:{capability}", _EFFECTS.get(f"cap_add:{capability}", ROOT)
    for device in map(os.path.normpath, devices_of(service)):
        yield f"device:{device}", "uses this device" if _DEVICE.fullmatch(device) else ROOT
    if ((service.get("deploy") or {}).get("resources") or {}).get("reservations", {}).get("devices"):
        yield "device:reserved", "uses devices of the node"
    if (driver := service.get("logging", {}).get("driver", "local")) not in ("json-file", "journald", "local", "none"):
        yield f"logging:{driver}", "makes Docker connect from the node's own network"
    if service.get("build", {}).get("network", "default") not in ("default", "none"):
        yield f"build-network:{service['build']['network']}", "its build reaches the cluster's ports"
    # The routing mesh takes a port even if a program of the node listens there, also on the loopback interface.
    for port in service.get("ports", []) if is_stack else ():
        number = port.get("published", "").partition("-")[0].lstrip("+0")
        if f"{number}/{port.get('protocol', 'tcp')}" in _node_ports(site):
            yield f"port:{number}", "receives the traffic of SSH or the cluster, with its tokens, on all nodes"


def _node_ports(site: Site) -> set[str]:
    """Return the ports of docs/reference/states.md on which the site's nodes listen."""
    tcp = [site.users.port, 8500, 8600, *built_images.PORTS.values(), *[9090, 9093, 19100] * bool(site.monitoring_node)]
    tcp += [replicas.PORT] * bool(site.replication.size) + [3142] * site.cache.packages + [5000] * site.cache.images
    return {*CLUSTER_PORTS, "8600/udp", *(f"{port}/tcp" for port in tcp)}


def _of_resources(project: Project, site: Site, others: Collection[str]) -> Iterator[tuple[str, str]]:
    def is_foreign(entry: dict[str, Any]) -> bool:
        name = entry["name"]
        has_own_name = re.match(rf"{project.name}($|[_-])", name) and not name.startswith("rpiomega-")
        return bool(entry.get("external") or not has_own_name or name.startswith(tuple(f"{it}_" for it in others)))

    for entry in project.model["volumes"].values():
        options = entry.get("driver_opts") or {}
        if is_foreign(entry):
            is_ours = entry["name"].startswith("rpiomega-")
            yield f"volume:{entry['name']}", ROOT if is_ours else "can read and change it, even if another app has it"
        kind = options.get("type", "") if entry.get("driver", "local") == "local" else entry["driver"]
        if (kind or options) and not bound_directory(entry) and kind not in service_data.MEMORY_FILE_SYSTEMS:
            effect = "mounts this share with the node's address" if kind in service_data.NETWORK_FILE_SYSTEMS else ROOT
            yield f"mount:{kind}:{options.get('device', '')}", effect
    for entry in [entry for entry in project.model["networks"].values() if entry["name"] != routes.NETWORK]:
        if entry["name"] == "host":
            yield "network_mode:host", _EFFECTS["network_mode:host"]
        elif is_foreign(entry):
            yield (
                f"network:{entry['name']}",
                "can reach and overhear the other apps on it; the ingress does not need it",
            )
        options = {*entry.get("driver_opts", ())} - {"com.docker.network.driver.mtu", "encrypted"}
        if options or entry.get("driver", "bridge") not in ("bridge", "overlay"):
            yield f"network-driver:{entry['name']}", "can pose as a node, or as another device in your network"
        for subnet in [config["subnet"] for config in entry.get("ipam", {}).get("config", []) if "subnet" in config]:
            if _hides_addresses(subnet, site):
                yield f"subnet:{subnet}", "receives the node's traffic to these addresses"
    for section in ("configs", "secrets"):
        for entry in [entry for entry in project.model[section].values() if entry.get("external")]:
            yield f"{section[:-1]}:{entry['name']}", "can read it, even if it is another stack's"


def _hides_addresses(subnet: str, site: Site) -> bool:
    try:
        network = ipaddress.ip_network(subnet, strict=False)
    except ValueError:  # Docker refuses it
        return False
    in_use = [site.tunnel_network, *(f"{node.address}/{site.network.prefix}" for node in site.home_nodes.values())]
    return network.is_global or any(network.overlaps(ipaddress.ip_network(item, strict=False)) for item in in_use)
