"""Turns a version of an app into that of its sealed copy. Pure functions; a key that is not listed here is refused."""

from __future__ import annotations

import copy
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from omega.apps.model import jobs, mounts, naming
from omega.apps.model.version import DEFAULT_CAPABILITIES, AppVersion, devices_of
from omega.system.errors import Refused
from omega.system.service_data import DISPOSABLE, MEMORY_FILE_SYSTEMS, bound_folder, is_system_path, within

NETWORK = "sealed"  # the key of the copy's only network
HOST = "rpiomega-host"  # an idle service, whose network namespace stands in for the node's
FOREIGN_VOLUMES = "/.volumes"  # see `volume_path`

_KEPT_KEYS = re.compile(
    "cap_add|cap_drop|command|configs|cpus|depends_on|entrypoint|environment|group_add|healthcheck|image|init|platform"
    "|pull_policy|read_only|restart|scale|secrets|shm_size|stdin_open|stop_.*|tmpfs|tty|ulimits|user|working_dir"
)
# These are kept too, but only with such values.
_KEPT_VALUES = {
    "cgroup": "private",
    "ipc": "private|shareable|none|service:.*",
    "pid": "service:.*",
    "runtime": "runc",
    "security_opt": "no-new-privileges.*",
    "volumes_from": "(?!container:).*",
}
# Docker accepts these only for a container with a network namespace of its own.
_NAMESPACE_KEYS = ("domainname", "expose", "hostname", "sysctls")
_REPLACED_KEYS = re.compile(
    "attach|blkio_config|container_name|cpu.*|deploy|dns.*|external_links|extra_hosts|labels|links|logging|mac_address"
    "|mem.*|network_mode|networks|oom_.*|pids_limit|ports|storage_opt|volumes|x-.*"
)
_ENGINE_PATHS = [f"{run}/{name}" for run in ("/run", "/var/run") for name in ("docker.sock", "docker", "containerd")]
_LIMITS = {
    "cpu_shares": 128,  # other containers have 1024
    "oom_score_adj": 1000,  # if the node runs out of memory, the kernel kills the copy first
    "pids_limit": 2048,
    "logging": {"driver": "local"},  # dockerd would send to a remote driver from the node's network
}


@dataclass(frozen=True)
class Seal:
    """
    What a copy gets of its node.

    :param name: of its Compose project; see `naming.is_sealed`
    :param memory: {service: the limit of each of its containers, in bytes}
    :param borrowed: the `mounted_paths` that it reads in place. It has all others at their `own_path`
    """

    name: str
    memory: Mapping[str, int]
    borrowed: Collection[str] = ()

    def source(self, path: str) -> str:
        """Return what the copy mounts in place of a path."""
        return path if path in self.borrowed else own_path(self.name, path)


def own_path(name: str, path: str) -> str:
    """Return where the copy `name` has its own instance of a path of the node."""
    return f"{naming.folder_of(name)}/root{path}"


def interface_of(name: str) -> str:
    """Return the parent interface of a copy's network. NetworkManager and dhcpcd leave a veth alone."""
    return f"veths{naming.digest(name)[:10]}"


def volume_path(volume: Mapping[str, Any]) -> str:
    """Return the directory that a volume binds; for any other volume, such as a share, a path that stands for it."""
    return bound_folder(volume.get("driver_opts") or {}) or f"{FOREIGN_VOLUMES}/{volume['name']}"


def mounted_paths(version: AppVersion) -> list[str]:
    """Return the paths behind all mounts of a version, apart from its gate. A directory precedes its contents."""
    paths = {mount.path for mount in mounts.of_compose(version.compose)}
    paths |= {volume_path(volume) for volume in version.compose["volumes"].values() if not _is_in_memory(volume)}
    return sorted(paths - {naming.gate_of(version.name)})


def wants_original(version: AppVersion, path: str) -> bool:
    """Return whether a copy that lacks one of the `mounted_paths` should read the original, or else start empty."""
    if within(path, FOREIGN_VOLUMES):
        return False
    if mounts.Mount(path, writable=True) not in mounts.of_compose(version.compose):
        return True
    if is_system_path(path):  # /etc/localtime often lacks `:ro`, whereas /tmp/cache must be writable
        return within(path, "/etc")
    return version.paths().get(path) != DISPOSABLE and not within(path, naming.folder_of(version.name))


def require_sealable(version: AppVersion) -> None:
    """Raise Refused (``not_sealable``) if a version has devices, privileges or Docker's socket."""
    if blockers := list(_blockers(version)):
        hint = "`rpiomega restore file` fetches single files from its backups"
        raise Refused("not_sealable", f"a copy cannot be sealed: {'; '.join(blockers)}", hint, version.name)


def _blockers(version: AppVersion) -> Iterator[str]:
    for name, service in version.services.items():
        for blocker in _service_blockers(service):
            yield f"service {name} {blocker}"
    for path in mounted_paths(version):
        if any(mounts.overlap(path, other) for other in _ENGINE_PATHS):
            yield f"it mounts {path}, and so Docker's socket"
        elif within(path, "/proc"):
            yield f"it mounts {path}, and so the node's processes"
        elif within(path, "/dev") and not within(path, "/dev/shm"):
            yield f"it mounts the device {path}"


def _service_blockers(service: dict[str, Any]) -> Iterator[str]:
    for device in devices_of(service):
        yield f"uses the device {device}"
    resources = service.get("deploy", {}).get("resources") or {}
    if resources.get("reservations", {}).get("devices"):
        yield "reserves a device"
    for capability in service.get("cap_add", []):
        if not DEFAULT_CAPABILITIES.fullmatch(capability.upper().removeprefix("CAP_")):
            yield f"has the capability {capability}"
    for key, value in service.items():
        is_known = key in ("devices", *_NAMESPACE_KEYS) or _KEPT_KEYS.fullmatch(key) or _REPLACED_KEYS.fullmatch(key)
        if is_known or not value:
            continue
        items = value if isinstance(value, list) else [value]
        if not all(re.fullmatch(_KEPT_VALUES.get(key, ""), str(item)) for item in items):
            yield f"has privileges (`{key}`)"


def sealed(version: AppVersion, seal: Seal) -> AppVersion:
    """Return the version of a copy. Raise as `require_sealable` does."""
    require_sealable(version)
    services = {name: _service(version, name, seal) for name in version.services}
    services[HOST] = _host_service(version, seal)
    network = {
        "name": seal.name,
        "driver": "macvlan",
        "driver_opts": {"parent": interface_of(seal.name)},
        "internal": True,
    }
    compose: dict[str, Any] = {"name": seal.name, "services": services, "networks": {NETWORK: network}}
    compose["volumes"] = {key: _volume(key, volume, seal) for key, volume in version.compose["volumes"].items()}
    for section in ("configs", "secrets"):
        entries = version.compose.get(section, {})
        compose[section] = {key: {"file": seal.source(entry["file"])} for key, entry in entries.items()}
    return AppVersion(
        copy.deepcopy(compose), forwards=version.forwards, logins=version.logins, fixed_images=version.fixed_images
    )


def _service(version: AppVersion, name: str, seal: Seal) -> dict[str, Any]:
    original = version.services[name]
    service = {key: value for key, value in original.items() if _KEPT_KEYS.fullmatch(key) or key in _KEPT_VALUES}
    if name in version.on_demand:  # a copy has no jobs, so nothing runs it
        service[jobs.ON_DEMAND] = True
    service.update(_LIMITS, mem_limit=seal.memory[name], memswap_limit=seal.memory[name])
    # With a forged sender, a container could have the route's proxy answer to somebody else.
    service["cap_drop"] = sorted({*original.get("cap_drop", []), "NET_RAW"})
    service["labels"] = _labels(seal, original["labels"][naming.DEFINITION_LABEL])
    service["volumes"] = [_mount(version, mount, seal) for mount in original["volumes"]]
    deploy = original.get("deploy", {})
    service["deploy"] = {key: deploy[key] for key in ("replicas", "restart_policy") if key in deploy}

    owner = _namespace_owner(version, name)
    if owner != name:
        service["network_mode"] = f"service:{owner}"
        return service
    service.update({key: original[key] for key in _NAMESPACE_KEYS if key in original})
    if original.get("network_mode") == "none":
        service["network_mode"] = "none"
    else:
        service.update(_attachment(_aliases(version, name)))
    return service


def _host_service(version: AppVersion, seal: Seal) -> dict[str, Any]:
    aliases = {"host.docker.internal"}
    for name in version.services:
        if _namespace_owner(version, name) == HOST:
            aliases |= _aliases(version, name)
    return {
        "image": naming.SUPERVISOR_IMAGE,  # it has only links to the programs in /host
        "command": ["/bin/sleep", "infinity"],
        "user": "65534:65534",
        "cap_drop": ["ALL"],
        "stop_signal": "SIGKILL",
        "labels": _labels(seal, HOST),
        "volumes": [_bind("/", "/host", read_only=True)],
        **_attachment(aliases),
    }


def _labels(seal: Seal, definition: str) -> dict[str, str]:
    """The original's labels would have a Traefik, a Watchtower or a backup take the copy for the app."""
    return {naming.APP_LABEL: seal.name, naming.DEFINITION_LABEL: definition, "traefik.enable": "false"}


def _attachment(aliases: Collection[str]) -> dict[str, Any]:
    # Docker's embedded resolver asks a server of `dns` from within the container, where none listens. It may ask the
    # node's own servers from the node's network, even for an internal network (CVE-2024-29018).
    return {"networks": {NETWORK: {"aliases": sorted(aliases)}}, "dns": ["127.0.0.2"]}


def _namespace_owner(version: AppVersion, name: str) -> str:
    """Return the service in whose network namespace the copy of a service runs."""
    service = version.services[name]
    kind, _, target = service.get("network_mode", "").partition(":")
    if kind == "service":
        return _namespace_owner(version, target)
    if kind == "host":
        return HOST
    # A service on the host network calls the published ports of the others on localhost.
    has_host_service = any(other.get("network_mode") == "host" for other in version.services.values())
    is_published = any(str(port.get("published")) == str(port["target"]) for port in service.get("ports", []))
    return HOST if has_host_service and is_published else name


def _aliases(version: AppVersion, name: str) -> set[str]:
    """Return the names by which the app's other services may call a service. They exist only in the copy's network."""
    service = version.services[name]
    aliases = {name, service.get("hostname", name), service.get("container_name", f"{version.name}-{name}-1")}
    for attachment in service.get("networks", {}).values():
        aliases.update((attachment or {}).get("aliases", []))
    for other in version.services.values():
        aliases.update(link.partition(":")[2] for link in other.get("links", []) if link.startswith(f"{name}:"))
    return aliases


def _mount(version: AppVersion, mount: dict[str, Any], seal: Seal) -> dict[str, Any]:
    if mount["type"] == "volume":
        path = volume_path(version.compose["volumes"][mount["source"]])
        # Not as a volume: Docker would fill an empty one from the image, even for a read-only mount.
        return _bind(path, mount["target"], read_only=True) if path in seal.borrowed else mount
    if mount["type"] != "bind":
        return mount
    path = mounts.normalized(mount["source"])
    if path == naming.gate_of(version.name):
        return _bind(naming.gate_of(seal.name), mount["target"], read_only=True)
    return _bind(seal.source(path), mount["target"], read_only=path in seal.borrowed or bool(mount.get("read_only")))


def _bind(source: str, target: str, read_only: bool) -> dict[str, Any]:
    options = {"create_host_path": False}
    return {"type": "bind", "source": source, "target": target, "read_only": read_only, "bind": options}


def _volume(key: str, volume: dict[str, Any], seal: Seal) -> dict[str, Any]:
    options = {"type": "none", "o": "bind", "device": own_path(seal.name, volume_path(volume))}
    if _is_in_memory(volume):
        options = volume["driver_opts"]
    return {"name": f"{seal.name}.{key}", "driver_opts": options, "labels": {naming.APP_LABEL: seal.name}}


def _is_in_memory(volume: Mapping[str, Any]) -> bool:
    return (volume.get("driver_opts") or {}).get("type") in MEMORY_FILE_SYSTEMS and not mounts.bound_directory(volume)
