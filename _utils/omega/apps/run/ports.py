"""
The ports at which an app serves its clients before an update, and so must serve them after it.

A false alarm rolls a good update back. So a port counts only if both versions are meant to have it:

- Both publish it on the node, or have a route to it.
- Clients reach the service directly, as on the host network, and only its image is new. Any other change may close
  such a port on purpose, because no Compose file has to name it.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from omega.apps.model.naming import SERVICE_LABEL
from omega.apps.model.version import AppVersion, Port
from omega.apps.run import docker_api, sockets

PROTOCOLS = tuple(sockets.SERVER_STATES)
# The lowest ports that may have been chosen at random: by the kernel (ip_local_port_range) for TCP. Resolvers choose
# their own UDP ports from 1024, and glibc's bindresvport(3) from 600.
FIRST_RANDOM = {"tcp": 32768, "udp": 600}
RANGE_LENGTH = 5  # so many published ports in a row are for sessions that come and go, as of FTP or WebRTC
SETTINGS = ("command", "entrypoint", "environment", "expose", "network_mode", "networks")
DNS_PORT = 53
# For version.bind, type TXT, class CH (RFC 4892), which a server answers or refuses without the Internet.
DNS_QUERY = b"ro\0\0\0\1\0\0\0\0\0\0\7version\4bind\0\0\x10\0\3"
DNS_TIMEOUT = 1.0  # seconds


class Listeners:
    """
    The sockets of a version's containers at one moment.

    :param containers: their details, by name
    :param address_of: returns the address of a service; "" if it has none
    """

    def __init__(self, version: AppVersion, containers: dict[str, Any], address_of: Callable[[str], str]) -> None:
        self._version = version
        self._containers = containers
        self._address_of = address_of
        self._ports: dict[str, list[Port]] = {}

    def of(self, service: str) -> list[Port]:
        """Return the ports on which a service listens."""
        if service not in self._ports:
            self._ports[service] = list(self._read(service))
        return self._ports[service]

    def has(self, port: Port) -> bool:
        """Return whether a port has a listening socket."""
        return replace(port, is_dns=False) in self.of(port.service)

    def answers_dns(self, port: Port) -> bool:
        """Return whether a port is a UDP port that replies to DNS_QUERY, with whatever result."""
        address = self._address_of(port.service) if port.protocol == "udp" else ""
        if not address:
            return False
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(DNS_TIMEOUT)
            try:
                client.sendto(DNS_QUERY, (address, port.number))
                return client.recv(512)[:2] == DNS_QUERY[:2]
            except OSError:
                return False

    def _read(self, service: str) -> Iterator[Port]:
        for container in self._containers.values():
            if container["Config"]["Labels"][SERVICE_LABEL] != service or not container["State"].get("Pid"):
                continue
            for protocol in PROTOCOLS:
                if _is_on_host(self._version, service):
                    numbers = sockets.listening_ports(container["Id"], protocol)
                else:  # also those of the services that share its network, as behind a VPN
                    numbers = sockets.namespace_ports(container["State"]["Pid"], protocol)
                yield from (Port(service, number, protocol) for number in numbers)


def required(old: AppVersion, new: AppVersion, listeners: Listeners) -> list[Port]:
    """Return the ports at which `new` must answer. `listeners`: those of `old`, which is running."""
    ports = []
    successors = _declared(new)
    for key, port in _declared(old).items():
        if key in successors and listeners.has(port):
            is_dns = port.number == DNS_PORT and listeners.answers_dns(port)
            ports.append(replace(successors[key], is_dns=is_dns))
    for service in new.services:
        if _has_only_new_image(old, new, service):
            ports += _undeclared(old, new, service, listeners)
    return list(dict.fromkeys(ports))


def _declared(version: AppVersion) -> dict[object, Port]:
    """Return the routed and the published ports. The key is what a client uses, so that it survives a new target."""
    routed = [Port(forward.service, forward.port) for forward in version.forwards]
    ports: dict[object, Port] = {port: port for port in routed}
    for name, service in version.services.items():
        entries = [entry for entry in service.get("ports", []) if entry.get("protocol", "tcp") in PROTOCOLS]
        targets = [Port(name, int(entry["target"]), entry.get("protocol", "tcp")) for entry in entries]
        in_ranges = _in_ranges(set(targets))
        for entry, port in zip(entries, targets):
            published = str(entry.get("published") or "0")
            key = port if published == "0" else (entry.get("host_ip", ""), published, port.protocol)
            if port not in in_ranges:
                ports[key] = port
    return ports


def _in_ranges(ports: set[Port]) -> set[Port]:
    """Compose lists each port of a range by itself."""
    found = set()
    for first in ports:
        run = {replace(first, number=first.number + offset) for offset in range(RANGE_LENGTH)}
        if run <= ports:
            found |= run
    return found


def _undeclared(old: AppVersion, new: AppVersion, service: str, listeners: Listeners) -> Iterator[Port]:
    """Yield the ports that clients reach without Docker's help, except those that the new image no longer exposes."""
    is_on_host = _is_on_host(new, service)
    if not is_on_host and not _is_on_shared_network(new, service):
        return
    exposed = _exposed(new, service)
    dropped = _exposed(old, service) - exposed
    for port in listeners.of(service):
        is_exposed = str(port) in exposed
        if str(port) in dropped or not (is_on_host or is_exposed):
            continue
        is_fixed = is_exposed or port.number < FIRST_RANDOM[port.protocol]
        # A socket that answers is a server's, and a server's port is random only if the kernel has chosen it.
        may_be_dns = port.number == DNS_PORT or (not is_fixed and port.number < FIRST_RANDOM["tcp"])
        if may_be_dns and listeners.answers_dns(port):
            yield replace(port, is_dns=True)
        elif is_fixed:
            yield port


def _exposed(version: AppVersion, service: str) -> set[str]:
    """Return the ports of a service's `expose` and of its image's EXPOSE, such as "53/udp"."""
    definition = version.services[service]
    config = (docker_api.image(definition["image"]) or {}).get("Config") or {}
    entries = map(str, [*definition.get("expose", []), *(config.get("ExposedPorts") or ())])
    return {entry if "/" in entry else f"{entry}/tcp" for entry in entries}


def _has_only_new_image(old: AppVersion, new: AppVersion, service: str) -> bool:
    if service not in old.services or old.services[service]["image"] == new.services[service]["image"]:
        return False
    return _settings(old, service) == _settings(new, service)


def _settings(version: AppVersion, service: str) -> list[object]:
    """Return what may tell a service where to listen."""
    files = {path: version.files[path].digest for path in version.mounted_by(service) if path in version.files}
    return [files, *(version.services[service].get(key) for key in SETTINGS)]


def _is_on_host(version: AppVersion, service: str) -> bool:
    return version.endpoint(service)[1] == "host"


def _is_on_shared_network(version: AppVersion, service: str) -> bool:
    """Return whether other apps, or the devices at home, are on one of a service's networks."""
    networks = [version.compose["networks"][key] for key in version.services[service].get("networks", {})]
    return any(network.get("external") or network.get("driver") in ("macvlan", "ipvlan") for network in networks)
