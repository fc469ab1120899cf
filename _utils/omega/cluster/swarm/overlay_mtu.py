"""
Find the overlay networks whose packets do not fit into the tunnel to the remote nodes. Pure functions.

A network's option OPTION is the MTU of the link below VXLAN: the engine subtracts VXLAN's 50 bytes, and the overhead of
encryption, itself (libnetwork, drivers/overlay/encryption.go: maxMTU). The option cannot be changed later.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from omega.system import remote_placement
from omega.system.dockerd import STACK_NAME

OPTION = "com.docker.network.driver.mtu"
DEFAULT = 1500  # bytes; the engine does not consider the MTU of any interface


@dataclass(frozen=True)
class OversizedNetwork:
    """
    An overlay network that must be re-created with a smaller MTU.

    :param found: its MTU in bytes
    :param required: the tunnel's MTU in bytes
    :param services: the names of all services that use it
    :param stack: the name of the stack that defines it, or ""
    """

    name: str
    found: int
    required: int
    services: list[str]
    is_ingress: bool = False
    stack: str = ""

    @property
    def message(self) -> str:
        """The problem, with the network's name and both values."""
        return (
            f"overlay network {self.name} has MTU {self.found}, but the tunnel to the remote nodes requires "
            f"{self.required}, so large transfers can stall"
        )

    @property
    def hint(self) -> str:
        """The steps that re-create the network."""
        if not self.services:
            return "run `rpiomega apply`, which re-creates it"
        remove = f"on a manager, run `docker service rm {' '.join(self.services)}` (volumes are kept)"
        if not self.is_ingress:
            remove += f" and `docker network rm {self.name}`"
        if self.is_ingress or self.stack:
            return f"{remove}, then run `rpiomega apply` and re-create any service that you started by hand"
        create = f"docker network create --driver overlay --opt {OPTION}={self.required} {self.name}"
        return f"{remove}, then `{create}` with its other options, then deploy the services again"


def of_network(network: Mapping[str, Any]) -> int:
    """Return the MTU option, in bytes, of a network as the Engine API returns it."""
    value = (network.get("Options") or {}).get(OPTION, "")
    return (int(value) if value.isdecimal() else 0) or DEFAULT


def with_default(request: dict[str, Any], mtu: int) -> dict[str, Any]:
    """Return the body of a request that creates a network, with this MTU if it is an overlay network without one."""
    if request.get("Driver") != "overlay":
        return request
    return {**request, "Options": {OPTION: str(mtu), **(request.get("Options") or {})}}


def oversized(
    networks: Iterable[Mapping[str, Any]], services: Sequence[Mapping[str, Any]], remote: Collection[str], mtu: int
) -> list[OversizedNetwork]:
    """
    Return the overlay networks that extend to remote nodes and whose MTU is too large, ordered by name.

    The ingress network extends to every node; any other network only to the nodes that run one of its services.

    :param networks: a manager's response to GET /networks
    :param services: its response to GET /services
    :param remote: the names of the site's remote nodes
    :param mtu: the tunnel's MTU in bytes
    """
    result = []
    for network in sorted(networks, key=lambda network: network["Name"]):
        if network["Driver"] != "overlay" or of_network(network) <= mtu:
            continue
        specs = [service["Spec"] for service in services if _uses(service["Spec"], network)]
        is_ingress = bool(network.get("Ingress"))
        if is_ingress or any(remote_placement.may_run_remotely(spec, remote) for spec in specs):
            names = sorted(spec["Name"] for spec in specs)
            stack = (network.get("Labels") or {}).get(STACK_NAME, "")
            result.append(OversizedNetwork(network["Name"], of_network(network), mtu, names, is_ingress, stack))
    return result


def _uses(spec: Mapping[str, Any], network: Mapping[str, Any]) -> bool:
    if network.get("Ingress"):
        return any(port.get("PublishMode") != "host" for port in (spec.get("EndpointSpec") or {}).get("Ports") or [])
    attachments = spec["TaskTemplate"].get("Networks") or spec.get("Networks") or []
    return any(attachment["Target"] == network["Id"] for attachment in attachments)
