"""
One version of an app: a resolved Compose file whose images have digests, and whose data is in the app's folder.

The master's record has it, and the app's node has a copy outside the data folder. A version never comes from a worker
or a backup, so restored or moved data cannot bring privileges with it. docs/explanation/architecture.md has the design.
"""

from __future__ import annotations

import copy
import json
import os
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Annotated, Any

from omega.apps.model import image_names, jobs
from omega.apps.model.jobs import Job
from omega.apps.model.naming import APP_LABEL, BESIDE_PREFIX, DEFINITION_LABEL, digest, folder_of
from omega.system import compose_file, formats, layout, service_data
from omega.system.schema import Matches, known_fields

EXTENSION = "x-rpiomega"
# When a file or directory of the project replaces the node's copy.
ALWAYS, ONCE, UNLESS_MODIFIED = "always", "once", "unless-modified"
# Docker's defaults (moby, oci/caps/defaults.go), except NET_RAW.
DEFAULT_CAPABILITIES = re.compile(
    "AUDIT_WRITE|CHOWN|DAC_OVERRIDE|FOWNER|FSETID|KILL|MKNOD|NET_BIND_SERVICE|SETFCAP|SETGID|SETPCAP|SETUID|SYS_CHROOT"
)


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
class WebPort:
    """A port in the container of a service that speaks HTTP. `is_page`: as in `omega.apps.run.urls.Answer`."""

    service: str
    port: int
    scheme: Annotated[str, Matches("https?")] = "http"
    is_page: bool = True


@dataclass(frozen=True)
class Port:
    """A port in the container of a service. `is_dns`: it must also answer a query."""

    service: str
    number: int
    protocol: str = "tcp"
    is_dns: bool = False

    def __str__(self) -> str:
        return f"{self.number}/{self.protocol}"


@dataclass(frozen=True)
class AppVersion:
    """
    A version of an app.

    :param compose: the project, without interpolation: a ``$`` is literal
    :param files: by their path on the node
    :param forwards: the supervisor listens on consecutive ports from FIRST_FORWARD_PORT, one for each
    :param disks: {path of the node: the mount point of its disk}, unless that is the root file system
    :param shares: those paths of `disks` that are on a network share
    :param logins: `auths` of Docker's config.json, for the images that need a login
    :param replicate: "" or a mode of `omega.apps.run.replicas`: the app starts only under a lease
    :param fixed_images: those that the project itself names with a digest
    :param rejected: the digests that the owner has rolled back, which are not installed again unasked
    :param address: follows the app, see `omega.apps.address`; or "". Like `replicate`, it is not part of the `id`
    :param uses: {mounted path: ``own`` or ``library``}, as the owner has said; see `omega.apps.model.ownership`.
        ``shared``: the first release has left it out of the backups for that label, so it stays out
    :param renumbered: {a former address of the cluster that a port or a built image names: the present one}. The node
        applies it as it starts the app, so the `id` stays, by which backups and checkpoints refer to the version
    :param is_beside_original: see `beside_original`
    :param read_only_backups: {one of `read_only_paths`: whether the owner wants it in the backups}
    """

    compose: dict[str, Any] = field(repr=False)
    files: dict[str, ProjectFile] = field(default_factory=dict)
    forwards: list[Forward] = field(default_factory=list)
    disks: dict[str, str] = field(default_factory=dict)
    logins: dict[str, Any] = field(default_factory=dict, repr=False)
    replicate: str = ""
    fixed_images: list[str] = field(default_factory=list)
    rejected: list[str] = field(default_factory=list)
    address: str = ""
    uses: dict[str, str] = field(default_factory=dict)
    renumbered: dict[str, str] = field(default_factory=dict)
    is_beside_original: bool = False
    shares: list[str] = field(default_factory=list)
    read_only_backups: dict[str, bool] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """The app's name."""
        return str(self.compose["name"])

    @property
    def project(self) -> str:
        """The name of the app's Compose project on its node."""
        return BESIDE_PREFIX + self.name if self.is_beside_original else self.name

    @property
    def id(self) -> str:
        """The ID of this version, which is the same on any node."""
        return digest([self.compose, [asdict(forward) for forward in self.forwards]])

    @property
    def services(self) -> dict[str, dict[str, Any]]:
        """The services by name."""
        return dict(self.compose["services"])

    @property
    def jobs(self) -> dict[str, Job]:
        """The scheduled jobs by name. They are in `compose`, and so part of the `id`."""
        return jobs.of_compose(self.compose)

    @property
    def on_demand(self) -> list[str]:
        """The services that have a container only while one of the `jobs` runs them."""
        return [name for name, service in self.services.items() if service.get(jobs.ON_DEMAND)]

    @property
    def images(self) -> list[str]:
        """The images of the services, without duplicates."""
        return sorted({service["image"] for service in self.services.values()})

    @property
    def images_with_platform(self) -> list[str]:
        """The images, without digests, whose services choose a `platform`, which need not be the node's."""
        return [service["image"].partition("@")[0] for service in self.services.values() if "platform" in service]

    @property
    def digests(self) -> set[str]:
        """The digests of the images."""
        return {image_names.digest(image) for image in self.images} - {""}

    def rejecting(self, digests: Iterable[str]) -> AppVersion:
        """Return this version with these digests as `rejected`, except those that it runs."""
        return replace(self, rejected=sorted(set(digests) - self.digests))

    def to_text(self) -> str:
        """Return the version as a Compose file."""
        fields = {key: value for key, value in asdict(self).items() if key != "compose"}
        extension = formats.APP_VERSION.stamp(fields)
        return compose_file.dumps(compose_file.escaped({**self.compose, "name": self.project, EXTENSION: extension}))

    @classmethod
    def from_text(cls, text: str, source: str = "the version of an app") -> AppVersion:
        """Return the version of `to_text`, without the fields that a newer release has added. Raise NewerFormat."""
        compose = compose_file.unescaped(json.loads(text))
        stored = {**compose.pop(EXTENSION), "compose": compose}
        extension = known_fields(cls, formats.APP_VERSION.read(stored, source))
        extension["files"] = {
            path: ProjectFile(**known_fields(ProjectFile, entry)) for path, entry in extension["files"].items()
        }
        extension["forwards"] = [Forward(**known_fields(Forward, entry)) for entry in extension["forwards"]]
        compose["name"] = compose["name"].removeprefix(BESIDE_PREFIX)
        return cls(**extension)

    def beside_original(self) -> AppVersion:
        """
        Return this version for a node that keeps the containers and volumes from which the app was imported.

        Compose would take those over, so the project and its volumes get other names. The containers keep theirs.
        """
        if self.is_beside_original:
            return self
        compose = copy.deepcopy(self.compose)
        for volume in compose["volumes"].values():
            if not volume.get("external") and volume.get("driver", "local") == "local":
                volume["name"] = BESIDE_PREFIX + volume["name"]
        for name, service in compose["services"].items():
            if service.get("scale", service.get("deploy", {}).get("replicas", 1)) == 1:
                service.setdefault("container_name", f"{self.name}-{name}-1")
        return replace(self, compose=compose, is_beside_original=True)

    def names(self, section: str) -> set[str]:
        """Return the names that the `volumes` or `networks` have in Docker."""
        return {entry["name"] for entry in self.compose[section].values()}

    def own_volumes(self) -> list[dict[str, Any]]:
        """Return the definitions of the volumes that are in the app's folder."""
        return [volume for volume in self.compose["volumes"].values() if APP_LABEL in volume.get("labels", {})]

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

    def mounted_by(self, name: str, labels: Collection[str] = service_data.EXEMPTIONS) -> dict[str, str]:
        """Return the `paths` of one service. `labels`: the values of the owner's label that count."""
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
                exemption = service_data.exemption(service["labels"], source, mount["target"], labels)
                uses[path] = "read-only" if mount.get("read_only") else exemption or "data"
        return uses

    def system_paths(self) -> list[str]:
        """Return the mounted paths of the node's system, such as /run/dbus or /tmp/cache, without rpiomega's own."""
        mounts = [mount for service in self.services.values() for mount in service["volumes"]]
        sources = {mount["source"] for mount in mounts if mount["type"] == "bind"}
        paths = filter(service_data.is_system_path, sources)
        return sorted(path for path in paths if not service_data.within(path, layout.APP_RUNTIME))

    def data_paths(self) -> list[str]:
        """Return those `paths` that hold data."""
        return [path for path, use in self.paths().items() if use == "data"]

    def shared_paths(self) -> list[str]:
        """Return those `paths` that are labelled as shared."""
        return [path for path, use in self.paths().items() if use == service_data.SHARED]

    def read_only_paths(self) -> list[str]:
        """Return those `paths` of the node that the app only reads, and that may have files of people."""
        paths = [path for path, use in self.paths().items() if use == "read-only"]
        return [path for path in paths if service_data.may_hold_read_only_data(path)]

    def read_only_libraries(self) -> list[str]:
        """Return those `read_only_paths` that are backed up."""
        return [path for path in self.read_only_paths() if self.read_only_backups.get(path)]

    def host_data(self) -> list[str]:
        """Return the paths outside the app's folder that hold its data, except those below another."""
        return self.data_roots()[1:]

    def host_data_of_jobs(self) -> list[str]:
        """Return the data outside the app's folder that `on_demand` services bind. A backup finds no container."""
        paths = set()
        for name in self.on_demand:
            bound = {mount["source"] for mount in self.services[name]["volumes"] if mount["type"] == "bind"}
            paths |= {path for path, use in self.mounted_by(name).items() if path in bound and use == "data"}
        return sorted(paths.intersection(self.host_data()))

    def data_roots(self) -> list[str]:
        """Return the app's folder, then its `host_data`."""
        roots = [folder_of(self.name)]
        for path in sorted(self.data_paths()):  # a directory comes before its contents
            if not any(service_data.within(path, root) for root in roots):
                roots.append(path)
        return roots

    def backed_up_volumes(self) -> list[str]:
        """Return the names of its data in backups. A volume with a mode of its own is not in the folder's snapshot."""
        paths = [*self.data_paths(), *self.shared_paths(), *self.read_only_libraries()]
        return [folder_of(self.name), *paths, *sorted(self.names("volumes"))]

    def may_be_job(self, name: str) -> bool:
        """Return whether a service may be meant to end: it has no port, and Docker does not restart it."""
        service = self.services[name]
        restarts = service.get("restart") in ("always", "unless-stopped")
        return not (restarts or service.get("ports") or any(forward.service == name for forward in self.forwards))

    def endpoint(self, name: str) -> tuple[str, str]:
        """Return (container name, network name) under which a service is reachable. The network may be "host"."""
        service = self.services[name]
        mode = service.get("network_mode", "")
        if mode.startswith("service:"):
            return self.endpoint(mode.removeprefix("service:"))
        container = service.get("container_name") or f"{self.project}-{name}-1"
        if mode:
            return container, mode
        # Other apps are on an external network, so prefer the app's own.
        networks = [self.compose["networks"][key] for key in sorted(service["networks"])]
        return container, min(networks, key=lambda network: (bool(network.get("external")), "driver" in network))[
            "name"
        ]

    def with_images(self, images: Mapping[str, str], volumes: Mapping[str, list[str]]) -> AppVersion:
        """
        Return a version with other images.

        :param images: {service: its image}
        :param volumes: {image: the paths that it declares as volumes}; each gets a volume in the app's folder
        """
        version = replace(self, compose=copy.deepcopy(self.compose))
        for name, image in images.items():
            version.services[name]["image"] = image
        for name, service in version.services.items():
            declared = {os.path.normpath(path) for path in volumes.get(service["image"], [])}
            for path in sorted(declared - version.mount_targets(name, volumes)):
                source = add_volume(version.compose, name, path)
                service["volumes"].append({"type": "volume", "source": source, "target": path})
            version._label_definition(name)
        return version

    def with_successors(self, successors: Mapping[str, str]) -> AppVersion:
        """Return a version in which each image of {image: its successor} is replaced."""
        images = {name: successors.get(service["image"], service["image"]) for name, service in self.services.items()}
        return self.with_images(images, {})

    def mount_targets(self, name: str, volumes: Mapping[str, list[str]]) -> set[str]:
        """Return the paths in a service's container that already have a mount."""
        service = self.services[name]
        targets = [mount["target"] for mount in service["volumes"]]
        targets += [entry.partition(":")[0] for entry in service.get("tmpfs", [])]
        for entry in service.get("volumes_from", []):
            if other := self.services.get(entry.partition(":")[0]):
                targets += [mount["target"] for mount in other["volumes"]]
                targets += volumes.get(other["image"], [])
        return {os.path.normpath(target) for target in targets}

    def _label_definition(self, name: str) -> None:
        """Compose replaces a container whose labels change; with this label, also one whose files have changed."""
        service = self.services[name]
        service["labels"].pop(DEFINITION_LABEL, None)
        sent = [self.files[path] for path in self.mounted_by(name) if path in self.files]
        contents = [file.digest for file in sent if file.policy != ONCE]
        service["labels"][DEFINITION_LABEL] = digest([service, contents])

    def in_network(self, address: str, changes: Mapping[str, str]) -> AppVersion:
        """
        Return this version after the cluster's addresses have changed. A second call changes nothing more.

        :param address: the app's new `address`
        :param changes: {former address: new address}
        """
        named = set()
        for service in self.services.values():
            named |= {port.get("host_ip", "") for port in service.get("ports", [])}
            if image_names.is_built(service["image"]):
                named.add(service["image"].partition(":")[0])
        renumbered = {}
        for original in named:
            present = self.renumbered.get(original, original)
            present = changes.get(present) or changes.get(original) or present
            if present != original:
                renumbered[original] = present
        version = replace(self, address=address, renumbered=renumbered, logins=dict(self.logins))
        for image in filter(image_names.is_built, self.images):
            if login := version.logins.pop(image_names.login_key(self.located(image)), None):
                version.logins[image_names.login_key(version.located(image))] = login
        return version

    def located(self, image: str) -> str:
        """Return the name under which a node pulls and runs an image: a built one has the master's present address."""
        if not image_names.is_built(image):
            return image
        address, _, rest = image.partition(":")
        return f"{self.renumbered.get(address, address)}:{rest}"

    def with_bound_ports(self) -> AppVersion:
        """Return a version with `renumbered` applied, whose ports are at its `address` unless they name another one."""
        if not self.address and not self.renumbered:
            return self
        version = replace(self, compose=copy.deepcopy(self.compose))
        for service in version.services.values():
            if "image" in service:  # see `without_settings`
                service["image"] = self.located(service["image"])
            for port in service.get("ports", []):
                if port.get("host_ip") in self.renumbered:
                    port["host_ip"] = self.renumbered[port["host_ip"]]
                if self.address and port.get("host_ip", "") in ("", "0.0.0.0", self.address):
                    port["host_ip"] = self.address
                    if str(port.get("published", "")) in ("", "0"):  # each node would choose another one
                        port["published"] = str(port["target"])
        return version

    def with_placement_of(self, current: AppVersion) -> AppVersion:
        """Return this version with what a rollback keeps: the disks, the replication, the address and the libraries."""
        uses = self.uses | current.uses
        version = replace(self, disks=current.disks, replicate=current.replicate, address=current.address, uses=uses)
        version = replace(version, read_only_backups=self.read_only_backups | current.read_only_backups)
        return replace(version, renumbered=self.renumbered | current.renumbered, shares=current.shares)

    def without_settings(self) -> AppVersion:
        """Return what `omega.apps.run.preflight` needs. A node that is only a candidate must not see the passwords."""
        keys = ("configs", "container_name", "devices", "network_mode", "networks", "ports", "secrets", "volumes")
        compose = copy.deepcopy(self.compose)
        compose.pop(jobs.KEY, None)
        for name, service in self.services.items():
            reduced = {key: service[key] for key in keys if key in service}
            reduced["labels"] = {key: value for key, value in service["labels"].items() if key == service_data.LABEL}
            compose["services"][name] = reduced
        for volume in compose["volumes"].values():
            options = volume.get("driver_opts", {})
            if not service_data.bound_folder(options):
                options.pop("o", None)  # the login of a share
        return replace(self, compose=compose, logins={})


def keep_in_folder(compose: dict[str, Any], key: str) -> None:
    """Make a volume of a project a directory in the app's folder."""
    volume = compose["volumes"][key]
    device = f"{folder_of(compose['name'])}/volumes/{key}"
    volume.update(driver="local", driver_opts={"type": "none", "o": "bind", "device": device})
    volume.setdefault("labels", {})[APP_LABEL] = compose["name"]


def add_volume(compose: dict[str, Any], service: str, target: str) -> str:
    """Add a named volume to a project in place of an anonymous one, and return its key."""
    key = f"{service}_{service_data.slug(target)}"
    names = {volume.get("name") for volume in compose["volumes"].values()}
    # An image chooses the target, and must neither get another volume nor replace its definition.
    while key in compose["volumes"] or f"{compose['name']}_{key}" in names:
        key += f"-{digest([service, target])}"
    compose["volumes"][key] = {"name": f"{compose['name']}_{key}"}
    keep_in_folder(compose, key)
    return key


def devices_of(service: dict[str, Any]) -> list[str]:
    """Return the source of each device of a service: a path of the node, or the name of a CDI device."""
    entries = service.get("devices", [])  # text before Compose 2.29
    return [entry.partition(":")[0] if isinstance(entry, str) else entry["source"] for entry in entries]
