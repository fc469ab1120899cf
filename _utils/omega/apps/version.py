"""
One version of an app: a resolved Compose file whose images have digests, and whose data is in the app's folder.

The master's record has it, and the app's node has a copy outside the data folder. A version never comes from a worker
or a backup, so restored or moved data cannot bring privileges with it. docs/explanation/supervisor.md has the design.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Any

from omega.apps.naming import digest, folder_of
from omega.core import layout, service_data

EXTENSION = "x-rpiomega"
# When a file or directory of the project replaces the node's copy.
ALWAYS, ONCE, UNLESS_MODIFIED = "always", "once", "unless-modified"


@dataclass(frozen=True)
class ProjectFile:
    """A file or directory that was sent to the node. `policy`: ALWAYS, ONCE or UNLESS_MODIFIED."""

    policy: str
    digest: str = ""


@dataclass(frozen=True)
class Forward:
    """The target of a route: a service, and the port in its container."""

    service: str
    port: int


@dataclass(frozen=True)
class AppVersion:
    """
    A version of an app.

    :param compose: the project, without interpolation: a ``$`` is literal
    :param files: by their path on the node
    :param forwards: the supervisor listens on consecutive ports from FIRST_FORWARD_PORT, one for each
    :param disks: {path of the node: the mount point of its disk}, unless that is the root file system
    :param logins: `auths` of Docker's config.json, for the images that need a login
    :param replicate: "" or a mode of `omega.apps.replicas`: the app starts only under a lease
    :param fixed_images: those that the project itself names with a digest
    """

    compose: dict[str, Any] = field(repr=False)
    files: dict[str, ProjectFile] = field(default_factory=dict)
    forwards: list[Forward] = field(default_factory=list)
    disks: dict[str, str] = field(default_factory=dict)
    logins: dict[str, Any] = field(default_factory=dict, repr=False)
    replicate: str = ""
    fixed_images: list[str] = field(default_factory=list)

    @property
    def name(self) -> str:
        """The app's name."""
        return str(self.compose["name"])

    @property
    def id(self) -> str:
        """The ID of this version, which is the same on any node."""
        return digest([self.compose, [asdict(forward) for forward in self.forwards]])

    @property
    def services(self) -> dict[str, dict[str, Any]]:
        """The services by name."""
        return dict(self.compose["services"])

    def to_text(self) -> str:
        """Return the version as a Compose file."""
        extension = {key: value for key, value in asdict(self).items() if key != "compose"}
        return json.dumps({**self.compose, EXTENSION: extension}, sort_keys=True, indent=1).replace("$", "$$")

    @classmethod
    def from_text(cls, text: str) -> AppVersion:
        """Return the version of `to_text`."""
        compose = json.loads(text.replace("$$", "$"))
        extension = compose.pop(EXTENSION)
        extension["files"] = {path: ProjectFile(**entry) for path, entry in extension["files"].items()}
        extension["forwards"] = [Forward(**entry) for entry in extension["forwards"]]
        return cls(compose, **extension)

    def external(self, section: str) -> list[str]:
        """Return the names of the external `volumes` or `networks`."""
        return sorted(entry["name"] for entry in self.compose.get(section, {}).values() if entry.get("external"))

    def devices(self) -> list[str]:
        """Return the paths of the node's devices that the services use."""
        sources = {source for service in self.services.values() for source in devices_of(service)}
        return sorted(source for source in sources if source.startswith("/"))

    def paths(self) -> dict[str, str]:
        """Return {mounted path: data, read-only, or an exemption of `service_data`}, without the system's paths."""
        order = ["read-only", service_data.DISPOSABLE, service_data.SHARED, "data"]
        uses = dict[str, str]()
        for name in self.services:
            for path, use in self.mounted_by(name).items():
                uses[path] = max(use, uses.get(path, use), key=order.index)
        return uses

    def mounted_by(self, name: str) -> dict[str, str]:
        """Return the `paths` of one service."""
        service = self.services[name]
        uses = dict[str, str]()
        for section in ("configs", "secrets"):
            uses |= {self.compose[section][entry["source"]]["file"]: "read-only" for entry in service.get(section, [])}
        for mount in service["volumes"]:
            path = source = mount.get("source", "")
            if mount["type"] == "volume":
                volume = self.compose["volumes"][source]
                path = service_data.bound_folder(volume.get("driver_opts", {}))
                source = volume["name"]
            if path.startswith("/") and not service_data.is_system_path(path):
                exemption = service_data.exemption(service["labels"], source, mount["target"])
                uses[path] = "read-only" if mount.get("read_only") else exemption or "data"
        return uses

    def system_paths(self) -> list[str]:
        """Return the mounted paths of the node's system, such as /run/dbus or /tmp/cache, without rpiomega's own."""
        mounts = [mount for service in self.services.values() for mount in service["volumes"]]
        sources = {mount["source"] for mount in mounts if mount["type"] == "bind"}
        paths = filter(service_data.is_system_path, sources)
        return sorted(path for path in paths if not service_data.within(path, layout.APP_RUNTIME))

    def host_data(self) -> list[str]:
        """Return the paths outside the app's folder that hold its data, except those below another."""
        paths = [path for path, use in self.paths().items() if use == "data"]
        outer = [folder_of(self.name), *paths]
        return sorted(path for path in paths if not any(path != o and service_data.within(path, o) for o in outer))

    def endpoint(self, name: str) -> tuple[str, str]:
        """Return (container name, network name) under which a service is reachable. The network may be "host"."""
        service = self.services[name]
        mode = service.get("network_mode", "")
        if mode.startswith("service:"):
            return self.endpoint(mode.removeprefix("service:"))
        container = service.get("container_name") or f"{self.name}-{name}-1"
        if mode:
            return container, mode
        # Other apps are on an external network, so prefer the app's own.
        networks = [self.compose["networks"][key] for key in sorted(service["networks"])]
        return container, min(networks, key=lambda network: (bool(network.get("external")), "driver" in network))[
            "name"
        ]


def devices_of(service: dict[str, Any]) -> list[str]:
    """Return the source of each device of a service: a path of the node, or the name of a CDI device."""
    entries = service.get("devices", [])  # text before Compose 2.29
    return [entry.partition(":")[0] if isinstance(entry, str) else entry["source"] for entry in entries]
