"""Writes the plan for a proxy as Compose's override files, so that it holds at each later deployment."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from omega.system import routes
from rpiomega.apps.proxy import handover, networks
from rpiomega.apps.proxy.container import ProjectService
from rpiomega.apps.proxy.handover import Handover, Household
from rpiomega.apps.proxy.recognition import Proxy

PROFILE = "old-proxy"  # switches the proxy off in a file that also has apps
KEPT_NETWORK = "own-proxy"  # in place of the network whose name the ingress has


@dataclass
class Overrides:
    """What the answer about a proxy changes.

    :param files: {project: what its override file gets}, with each ``$`` as it is
    :param dropped: the project that has nothing but the replaced proxy, or ""
    :param notes: for the owner
    """

    plan: Handover
    files: dict[str, dict[str, Any]] = field(default_factory=dict, repr=False)
    dropped: str = ""
    notes: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        for container, settings in self.plan.settings.items():
            self.service(container).update(settings)
        self.notes += self.plan.warnings()

    def service(self, container: ProjectService) -> dict[str, Any]:
        """Return the override of a service, to add to."""
        return self.entry(container, "services", container.name)

    def entry(self, container: ProjectService, section: str, key: str) -> dict[str, Any]:
        """Return an entry in the override of a container's project, to add to."""
        sections = self.files.setdefault(container.project.name, {})
        entry: dict[str, Any] = sections.setdefault(section, {}).setdefault(key, {})
        return entry


def keeping(proxy: Proxy | None, household: Household, address: str = "") -> Overrides:
    """Return the overrides for a proxy that stays: at an address of its own, or else on its own ports.

    :param proxy: None if there are only web servers, or proxies that are not imported
    """
    result = Overrides(handover.keep(household))
    if not proxy:
        return result
    if address:
        result.files.setdefault(proxy.container.project.name, {})["x-address"] = address
    if routes.NETWORK not in proxy.container.networks:
        return result
    for container in household.containers:
        if key := container.networks.get(routes.NETWORK):
            result.entry(container, "networks", key)["name"] = KEPT_NETWORK
            result.service(container)["labels"] = {"traefik.docker.network": KEPT_NETWORK}
    result.notes.append(f"note: the network {routes.NETWORK} becomes {KEPT_NETWORK}, since the ingress has that name")
    return result


def keeping_on_node(proxy: Proxy, household: Household) -> Overrides:
    """Return the overrides for a proxy that stays at its node's own address. A name would replace its ports."""
    result = keeping(proxy, household)
    if routes.EXTENSION not in proxy.container.service:
        result.service(proxy.container)[routes.EXTENSION] = routes.NONE
    return result


def replacing(proxy: Proxy, household: Household) -> Overrides:
    """Return the overrides for a proxy that the ingress replaces."""
    result = Overrides(handover.take_over(proxy, household))
    others = [container for container in household.containers if container is not proxy.container]
    neighbours = [container for container in others if container.project is proxy.container.project]
    if neighbours:
        result.service(proxy.container)["profiles"] = [PROFILE]
    else:
        result.dropped = proxy.container.project.name
    for container in neighbours:
        if dependency := container.service.get("depends_on", {}).get(proxy.container.name):
            result.service(container)["depends_on"] = {proxy.container.name: {**dependency, "required": False}}
    for network in proxy.container.networks:
        result.notes += _untie(result, network, others)
    return result


def _untie(result: Overrides, network: str, containers: Sequence[ProjectService]) -> Iterator[str]:
    """Give a private network to each project that has joined a network only for the proxy. Yield the notes."""
    uses = networks.remaining_uses(network, containers)
    untied = set()
    for container in containers:
        project = container.project.name
        key = container.networks.get(network)
        if key and project not in uses and network != f"{project}_{key}":
            result.entry(container, "networks", key).update(name=f"{project}_{key}", external=False)
            untied.add(project)
    if uses:
        reasons = "; ".join(dict.fromkeys(uses.values()))
        yield f"note: {', '.join(sorted(uses))} stay on the network {network}: {reasons}"
    if untied:
        hint = "if an app's own settings name another's container, see `rpiomega help proxy networks`"
        yield f"note: {', '.join(sorted(untied))} leave the network {network}, which served the proxy; {hint}"
