"""A service of a project, with the files that it mounts."""

from __future__ import annotations

import fnmatch
import functools
import glob
import posixpath
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from omega.system import routes
from omega.system.service_data import within
from omega.system.small_files import MAX_SIZE
from rpiomega.apps.project.compose import Project, all_labels

# Takes a glob pattern of the machine that has the mounts' sources, and returns as `omega.system.small_files.read`.
FileReader = Callable[[str], dict[str, str] | None]


class Unreadable(Exception):
    """A configuration cannot be read or parsed. The message never quotes it."""


def _no_files(_pattern: str) -> dict[str, str]:
    return {}


def configs_of(project: Project, name: str) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield (path in the container, definition) for the configs and secrets of a service."""
    for section, directory in (("configs", "/"), ("secrets", "/run/secrets")):
        for entry in project.services[name].get(section, []):
            target = posixpath.join(directory, entry.get("target") or entry["source"])
            yield target, project.model[section][entry["source"]]


@dataclass(frozen=True, eq=False)
class ProjectService:
    """The service `name` of a project.

    :param mounts: {path in the container: its source for `reader`, or "" if that is out of reach}
    :param image_ports: the TCP ports that its image exposes, as far as they are known
    :param unread: why its definition does not tell what runs, as a phrase; "" if it does
    """

    project: Project
    name: str
    mounts: Mapping[str, str] = field(default_factory=dict)
    reader: FileReader = _no_files
    image_ports: Collection[int] = ()
    unread: str = ""

    def __str__(self) -> str:
        return f"{self.project.name}/{self.name}"

    @property
    def service(self) -> dict[str, Any]:
        """Its definition."""
        return self.project.services[self.name]

    @property
    def labels(self) -> dict[str, str]:
        """Its labels."""
        return all_labels(self.service)

    @functools.cached_property
    def environment(self) -> dict[str, str]:
        """Its variables that have a value."""
        return {key: str(value) for key, value in self.service.get("environment", {}).items() if value is not None}

    @property
    def command(self) -> str:
        """Its command, with spaces between the words; "" for that of its image."""
        return " ".join(self.service.get("command") or [])

    @property
    def networks(self) -> dict[str, str]:
        """{name of a network in Docker: its key in the project}"""
        return {self.project.model["networks"][key]["name"]: key for key in self.service.get("networks", {})}

    @property
    def is_on_host_network(self) -> bool:
        """Whether it has the network of its machine."""
        return self.service.get("network_mode") == "host"

    @property
    def network_namespace(self) -> str:
        """The container whose ports it shares; itself unless it has `network_mode: service:NAME`."""
        mode = self.service.get("network_mode", "")
        return f"{self.project.name}/{mode.removeprefix('service:')}" if mode.startswith("service:") else str(self)

    @property
    def dns_names(self) -> set[str]:
        """The names under which other containers find it."""
        service = self.service
        names = {self.name, service.get("container_name", f"{self.project.name}-{self.name}-1")}
        names.add(service.get("hostname", self.name))
        for options in service.get("networks", {}).values():
            names.update((options or {}).get("aliases", []))
        return names | self.fixed_addresses

    @property
    def fixed_addresses(self) -> set[str]:
        """Its values of `ipv4_address`."""
        networks = [options or {} for options in self.service.get("networks", {}).values()]
        return {options["ipv4_address"] for options in networks if "ipv4_address" in options}

    @property
    def published(self) -> dict[int, int]:
        """{TCP port of its machine: the port in the container}"""
        ports = [port for port in self.service.get("ports", []) if port.get("protocol", "tcp") == "tcp"]
        return {int(port["published"]): port["target"] for port in ports if str(port.get("published")).isdigit()}

    @property
    def exposed(self) -> set[int]:
        """The ports in the container that its image or its service names."""
        listed = {int(port) for port in self.service.get("expose", []) if str(port).isdigit()}
        return {*self.image_ports, *listed, *self.published.values()}

    @property
    def web_ports(self) -> set[int]:
        """The ports in the container that get the requests to the ports 80 and 443 of its machine."""
        if self.is_on_host_network:
            return set(routes.WEB_PORTS)
        return {target for published, target in self.published.items() if routes.is_web_port(published)}

    def target_port(self, published: int) -> int:
        """Return the port in the container that gets the requests to a TCP port of its machine, or 0."""
        return published if self.is_on_host_network else self.published.get(published, 0)

    @property
    def web_address(self) -> str:
        """An address to which its port 80 or 443 is restricted, or ""."""
        ports = [port for port in self.service.get("ports", []) if routes.is_web_port(port.get("published"))]
        return max({port.get("host_ip") or "" for port in ports} - {"0.0.0.0", "::"}, default="")

    @functools.cached_property
    def copied(self) -> dict[str, str]:
        """{path: text} of the configs and secrets without a file. Compose copies them, so they are not `mounts`."""
        texts = {}
        for target, definition in configs_of(self.project, self.name):
            if "file" not in definition:
                variable = definition.get("environment", "")
                texts[target] = self.project.variables.get(variable, definition.get("content", ""))
        return texts

    def is_mounted(self, path: str) -> bool:
        """Return whether a path comes from a mount, and not from the image."""
        return path in self.copied or any(within(path, target) for target in self.mounts)

    def read(self, pattern: str) -> dict[str, str]:
        """Return {path: text} of the mounted files that match a glob pattern, sorted. Raise Unreadable."""
        found: dict[str, str] = {}
        parts = pattern.split("/")
        holder = max((target for target in self.mounts if within(pattern, target)), key=len, default="")
        for target, source in sorted(self.mounts.items()):  # an inner mount hides the files of an outer one
            depth = target.count("/") + 1
            if len(target) < len(holder) or depth > len(parts) or not fnmatch.fnmatch(target, "/".join(parts[:depth])):
                continue
            texts = self.reader("/".join([glob.escape(source), *parts[depth:]])) if source else None
            if texts is None:
                raise Unreadable(f"{pattern} is out of reach, or larger than the limit of {MAX_SIZE // 10**6} MB")
            for path, text in texts.items():
                found[target + path.removeprefix(source)] = text
        for path, text in self.copied.items():
            if path.count("/") == pattern.count("/") and fnmatch.fnmatch(path, pattern):
                found[path] = text
        return dict(sorted(found.items()))
