"""Converts an app's record back to a project for plain Compose, with all its data in one folder. Contacts no node."""

from __future__ import annotations

import copy
import os
import re
import shlex
import zlib
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from omega.apps.model import image_names, jobs, naming
from omega.apps.model.mounts import bound_directory
from omega.apps.model.trees import Tree, outermost
from omega.apps.model.version import AppVersion, Forward
from omega.apps.records.record_store import AppRecord, AppRoutes
from omega.system import files, routes, service_data
from omega.system.service_data import within
from rpiomega.apps.project.compose import DEFAULT_FILES, OVERRIDE_FILES
from rpiomega.apps.project.jobs import as_written
from rpiomega.apps.project.names import ALL_ADDRESSES
from rpiomega.migrate import compose_text
from rpiomega.site.firewall import INGRESS_PORT

MAIN_FILE = "compose.yaml"
PINS_FILE = "compose.override.yaml"
FIRST_PORT = 8000  # of the PORT_COUNT that replace routes
PORT_COUNT = 1000
JOBS_PROFILE = "jobs"  # keeps `docker compose up` from starting the services that only jobs run
LOOPBACK = "127.0.0.1"
UNUSED = "unused"  # the directory for what no service mounts of the app's folder
_OWN_LABELS = (naming.APP_LABEL, naming.DEFINITION_LABEL, service_data.IMAGE_LABEL)
# What Compose reads, and the directories of an export.
_RESERVED = {
    *DEFAULT_FILES,
    *OVERRIDE_FILES,
    ".env",
    "",
    "files",
    "home",
    "host",
    "images",
    "parent",
    "project",
    "volumes",
    UNUSED,
}
# What a route may have if every client at home reaches all of its pages. Anything else counts as a restriction.
_OPEN_ENTRY_KEYS = {"name", "port", "scheme", "tls", "public"}
_HOST_RULE = r"\s*Host\([\w\s`\",.-]+\)\s*"
_ENTRY_POINT = rf"\s*({'|'.join([*routes.ENTRY_POINTS, *routes.PUBLIC_ENTRY_POINTS])})\s*"
_OPEN_LABEL = re.compile(
    r"traefik\.(enable=true|(docker|swarm)\.network=.*"
    rf"|http\.routers\.[^.]+\.(rule={_HOST_RULE}(\|\|{_HOST_RULE})*|entrypoints={_ENTRY_POINT}(,{_ENTRY_POINT})*)"
    r"|http\.routers\.[^.]+\.(service|priority|tls|tls\.certresolver)=.*"
    r"|http\.services\.[^.]+\.loadbalancer\.(server\.(port|scheme)|serverstransport|passhostheader)=.*)",
    re.IGNORECASE,
)
_PINS_COMMENT = "# The exact images that the app ran. Delete this file to follow the tags again.\n"


@dataclass(frozen=True)
class Surroundings:
    """What an export depends on, besides the app.

    :param left: the paths of the node that are not copied
    :param addresses: those of the nodes
    :param others: the versions of the other apps
    :param is_restricted: whether the cluster's firewall keeps clients from a port such as ``22/tcp``
    """

    left: Collection[str] = ()
    addresses: Collection[str] = ()
    others: Collection[AppVersion] = ()
    is_restricted: Callable[[str], bool] = lambda _port: False


@dataclass
class PlainProject:
    """A project that needs nothing of the cluster. Paths in the folder are relative to it.

    :param pins: {service: its image with the digest}
    :param trees: {path in the folder: what it gets}; the tree's path may be the name of an external volume
    :param images: {path in the folder: the image whose build context it gets}
    :param mounted: the paths in the folder that the containers mount
    :param notes: what the owner must know or do
    """

    compose: dict[str, Any] = field(repr=False)
    pins: dict[str, str] = field(default_factory=dict)
    trees: dict[str, Tree] = field(default_factory=dict)
    images: dict[str, str] = field(default_factory=dict)
    mounted: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def texts(self) -> dict[str, str]:
        """Return {name: content} of the Compose files. The main one is last, since it makes a folder a project."""
        texts = {}
        if self.pins:
            services = {name: {"image": image} for name, image in self.pins.items()}
            texts[PINS_FILE] = _PINS_COMMENT + compose_text.dumps({"services": services})
        texts[MAIN_FILE] = compose_text.dumps({key: section for key, section in self.compose.items() if section})
        return texts


def convert(record: AppRecord, surroundings: Surroundings) -> PlainProject:
    """Return the project of an app's current version."""
    return _Converter(record, surroundings).convert()


def crontab(version: AppVersion, folder: str) -> list[str]:
    """Return the lines of a crontab that run an app's jobs under plain Compose, with its project in `folder`."""
    lines = []
    for name, job in version.jobs.items():
        words = ["exec", "-T"] if job.is_exec else ["run", "--rm", "--no-deps", "-T"]
        if job.user:
            words.append(f"--user={job.user}")
        command = shlex.join(["docker", "compose", *words, job.service, *job.command])
        # Cron takes a % for a line break, and the line ends at a real one.
        command = f"cd {shlex.quote(folder)} && {command}".replace("%", r"\%")
        if "\n" in command:
            command = f"SCRIPT  # job {name} has several lines: put the command from {MAIN_FILE} into a script"
        lines += [f"{schedule} {command}" for schedule in job.schedules]
    return lines


def host_paths(version: AppVersion) -> dict[str, str]:
    """Return the `AppVersion.paths` outside the app's folder."""
    return {path: use for path, use in version.paths().items() if not within(path, naming.folder_of(version.name))}


class _Converter:
    def __init__(self, record: AppRecord, surroundings: Surroundings) -> None:
        self.record = record
        self.version = record.version
        self.name = record.version.name
        self.surroundings = surroundings
        self.compose = copy.deepcopy(record.version.compose)
        self.result = PlainProject(self.compose)
        self.places = self._choose_places()

    def convert(self) -> PlainProject:
        for name, service in self.compose["services"].items():
            self._convert_image(name, service)
            self._convert_mounts(service)
            self._unbind_ports(name, service)
            if service.get("container_name") == f"{self.name}-{name}-1":  # from `AppVersion.beside_original`
                del service["container_name"]
            service["labels"] = {key: value for key, value in service["labels"].items() if key not in _OWN_LABELS}
        for section in ("configs", "secrets"):
            used = {entry["source"] for service in self.version.services.values() for entry in service.get(section, [])}
            self.compose[section] = {key: {"file": self._relative(self.compose[section][key]["file"])} for key in used}
        self._keep_shares()
        self._convert_networks()
        self._publish_routes()
        self._convert_jobs()
        for service in self.compose["services"].values():
            for key in ("environment", "labels", "volumes"):
                if not service.get(key):
                    service.pop(key, None)
        return self.result

    def _convert_jobs(self) -> None:
        """Plain Compose ignores `x-jobs`, and `rpiomega deploy` finds them again."""
        for name in self.version.on_demand:
            del self.compose["services"][name][jobs.ON_DEMAND]
            self.compose["services"][name]["profiles"] = [JOBS_PROFILE]
        if self.version.jobs:
            self.compose[jobs.KEY] = {name: as_written(job) for name, job in self.version.jobs.items()}

    # -- data ----------------------------------------------------------------------------------------------

    def _choose_places(self) -> dict[str, str]:
        """Return {a path of the node or an external volume: its path in the folder}, none below another."""
        folder = naming.folder_of(self.name)
        roots = outermost(path for path in self.version.paths() if path not in self.surroundings.left)
        inside = {path: os.path.relpath(path, folder) for path in roots if within(path, folder)}
        places = {path: f"host{path}" for path in roots if path not in inside}

        # ./data stays ./data, unless one of the project's paths would be in the way.
        own = [place.partition("/")[2] for place in inside.values() if within(place, "project")]
        keeps_paths = not any(place.partition("/")[0].lower() in _RESERVED for place in own)
        for path, place in inside.items():
            if within(place, "files"):
                wanted = f"files/{os.path.basename(unquote(place))}"
                places[path] = files.free_name(wanted, exists=lambda name: name in places.values())
            else:
                places[path] = place.removeprefix("project/") if keeps_paths else place
        for key, volume in self.compose["volumes"].items():
            if volume.get("external"):
                places[volume["name"]] = f"volumes/{key}"
        timezone = naming.timezone_of(self.name)
        places[timezone] = files.free_name("files/timezone", exists=lambda name: name in places.values())
        return places

    def _relative(self, source: str) -> str:
        """Return a mount's source for the Compose file, and list what has to be copied for it."""
        if source in self.surroundings.left:
            return source
        for root, place in self.places.items():
            if within(source, root):
                self.result.trees[place] = Tree(root).without(self.surroundings.left)
                self.result.mounted.append(place + source.removeprefix(root))
                return f"./{self.result.mounted[-1]}"
        return source

    def _convert_mounts(self, service: dict[str, Any]) -> None:
        service["volumes"] = [mount for mount in service["volumes"] if mount["target"] != naming.GATE]
        for mount in service["volumes"]:
            if mount["type"] == "volume":
                self._bind_volume(mount)
            if mount["type"] != "bind":
                continue
            use = self.version.paths().get(mount["source"], service_data.DISPOSABLE)
            mount["source"] = self._relative(mount["source"])
            # Docker must not start the app on an empty directory in place of its data.
            may_be_empty = use == service_data.DISPOSABLE and mount["source"].startswith("/")
            mount["bind"] = {**mount.get("bind", {}), "create_host_path": may_be_empty}

    def _bind_volume(self, mount: dict[str, Any]) -> None:
        """A volume would not do: Docker prefers any older volume of that name, whatever the Compose file says."""
        volume = self.version.compose["volumes"][mount["source"]]
        source = volume["name"] if volume.get("external") else bound_directory(volume)
        if source:
            subpath = mount.pop("volume", {}).get("subpath", "")
            mount.update(type="bind", source=os.path.normpath(os.path.join(source, subpath)))

    def _keep_shares(self) -> None:
        """Keep only the volumes that Docker mounts from elsewhere."""
        mounts = [mount for service in self.compose["services"].values() for mount in service["volumes"]]
        used = {mount["source"] for mount in mounts if mount["type"] == "volume"}
        self.compose["volumes"] = {key: volume for key, volume in self.compose["volumes"].items() if key in used}
        for key, volume in self.compose["volumes"].items():
            del volume["name"]
            self.result.notes.append(f"NOT COPIED: volume {key}, which its driver or share provides")

    # -- images --------------------------------------------------------------------------------------------

    def _convert_image(self, name: str, service: dict[str, Any]) -> None:
        image = service["image"]
        if image_names.is_built(image) or not image_names.digest(image):
            located = self.version.located(image)
            known = {other: place for place, other in self.result.images.items()}
            place = known.get(located, f"images/{name}")
            self.result.images[place] = located
            del service["image"]
            service.pop("pull_policy", None)
            service["build"] = f"./{place}"
            self.result.notes.append(f"{name}: its image is in ./{place}, and needs the CPU architecture of its node")
            return
        if image not in self.version.fixed_images:
            self.result.pins[name] = image
            service["image"] = image.partition("@")[0]
        if image_names.login_key(image) in self.version.logins:
            self.result.notes.append(f"{name}: its image may need `docker login {image_names.registry(image)}`")

    # -- networks and ports --------------------------------------------------------------------------------

    def _convert_networks(self) -> None:
        shared = {name for other in self.surroundings.others for name in other.names("networks")}
        for key, network in self.compose["networks"].items():
            if not network.get("external"):
                if network["name"] == f"{self.name}_{key}":  # so that it follows a new name of the project
                    del network["name"]
            elif network["name"] in shared or self._has_static_address(key):
                command = f"start the project that defines it, or run `docker network create {network['name']}`"
                self.result.notes.append(f"it needs the external network {network['name']}: {command}")
            else:
                self.compose["networks"][key] = {}
                self.result.notes.append(f"the external network {network['name']} is now the project's own")
        for name, service in self.compose["services"].items():
            if service.get("network_mode", "").startswith("container:"):
                self.result.notes.append(f"{name} needs the {service['network_mode']} of another project")

    def _has_static_address(self, network: str) -> bool:
        settings = [service.get("networks", {}).get(network) or {} for service in self.version.services.values()]
        return any("ipv4_address" in entry or "ipv6_address" in entry for entry in settings)

    def _unbind_ports(self, name: str, service: dict[str, Any]) -> None:
        addresses = {*self.surroundings.addresses, *self.version.renumbered, self.version.address} - {""}
        for port in service.get("ports", []):
            address = port.get("host_ip") or ""
            key = f"{port.get('published')}/{port.get('protocol', 'tcp')}"
            if address in addresses:
                before = f"only on {address}"
            elif address in ALL_ADDRESSES and self.surroundings.is_restricted(key):
                before = "restricted by firewall.allow"
            else:
                continue
            port["host_ip"] = "::1" if address == "::" else LOOPBACK
            change = f"was {before}, and is now on {port['host_ip']}"
            self.result.notes.append(f"{name}: port {port['target']} {change}; set its `host_ip` in {MAIN_FILE}")

    def _publish_routes(self) -> None:
        """Without the ingress, only a published port reaches a page."""
        is_guarded = not _is_open(self.record.routes) or self.surroundings.is_restricted(INGRESS_PORT)
        if is_guarded and self.version.forwards:
            self.result.notes.append(f"its routes may have had a login or a filter, so new ports are on {LOOPBACK}")
        for forward in self.version.forwards:
            self.result.notes.append(
                f"{forward.service}: port {forward.port} is at {self._publish(forward, is_guarded)}"
            )
        if self.version.forwards:
            self.result.notes.append("its names and HTTPS stay with the cluster; if the app knows its URL, change that")

    def _publish(self, forward: Forward, is_guarded: bool) -> str:
        """Publish the target of a route unless it has a port, and return its ADDRESS:PORT."""
        service = self.compose["services"][forward.service]
        while service.get("network_mode", "").startswith("service:"):
            service = self.compose["services"][service["network_mode"].removeprefix("service:")]
        if service.get("network_mode") == "host":
            return f"HOST:{forward.port}"
        for port in service.setdefault("ports", []):
            if port["target"] == forward.port and port.get("protocol", "tcp") == "tcp" and port.get("published"):
                return _address_of(port)
        port = {"target": forward.port, "published": next(self._free_ports())}
        if is_guarded:
            port["host_ip"] = LOOPBACK
        service["ports"].append(port)
        return _address_of(port)

    def _free_ports(self) -> Iterator[str]:
        """Begin at a port that depends on the name, so that several exports can run on one machine."""
        services = [*self.compose["services"].values()]
        services += [service for other in self.surroundings.others for service in other.services.values()]
        taken = {str(port.get("published")) for service in services for port in service.get("ports", [])}
        first = FIRST_PORT + zlib.crc32(self.name.encode()) % PORT_COUNT
        return (str(number) for number in range(first, first + PORT_COUNT) if str(number) not in taken)


def _is_open(own: AppRoutes) -> bool:
    """Return whether all routes are known to admit every client at home."""
    if not all(_OPEN_LABEL.fullmatch(f"{key}={value}") for key, value in own.labels.items()):
        return False
    return all(entry.keys() <= _OPEN_ENTRY_KEYS for entry in own.entries)


def _address_of(port: Mapping[str, Any]) -> str:
    return f"{port.get('host_ip') or 'HOST'}:{port['published']}"
