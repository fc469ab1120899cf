"""The part of the site that `status` evaluates and the dashboard shows, as salt/dashboard writes it to each node.

Nodes have no pydantic, and so no `Site`. Code that runs both there and on the workstation takes `AnySite`: mypy then
rejects a setting that the outline lacks. The names are those of `Site`.
"""

import json
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Optional, Union

from omega.system import schema
from rpiomega.roles import Roles

if TYPE_CHECKING:
    from rpiomega.site import Site

PATH = "/etc/rpiomega/dashboard.json"  # dashboard.settings in salt/rpiomega/defaults.yaml


@dataclass(frozen=True)
class CloudOutline:
    provider: str


@dataclass(frozen=True)
class NodeOutline:
    name: str
    address: str  # empty for a remote node that is not connected
    host: str
    roles: list[str]
    is_remote: bool
    cloud: Optional[CloudOutline]


@dataclass(frozen=True)
class DrillOutline:
    every: str


@dataclass(frozen=True)
class BackupOutline:
    enabled: bool
    disk: str
    bucket: str
    max_age: int  # hours
    drill: DrillOutline


@dataclass(frozen=True)
class TileOutline:
    name: str = ""
    url: str = ""
    hidden: bool = False


@dataclass(frozen=True)
class DashboardOutline:
    tiles: dict[str, TileOutline] = field(default_factory=dict)


@dataclass(frozen=True)
class FormulaOutline:
    remote: bool  # whether there is one: the file is readable for all users


@dataclass(frozen=True)
class IngressOutline:
    address: str
    domain: str
    dashboard: str


@dataclass(frozen=True)
class MonitoringOutline:
    receivers: bool  # whether there are any
    history: bool = True


@dataclass(frozen=True)
class SwarmOutline:
    enabled: bool


@dataclass(frozen=True)
class SiteOutline(Roles[NodeOutline]):
    """The site on a node. `entries` is a list, because Salt sorts the keys of a mapping."""

    cluster: str
    entries: list[NodeOutline]
    backup: BackupOutline
    backup_node: str
    formula: FormulaOutline
    ingress: IngressOutline
    monitoring: MonitoringOutline
    monitoring_node: str
    monitoring_deputy: str
    swarm: SwarmOutline
    dashboard: DashboardOutline = field(default_factory=DashboardOutline)

    @property
    def history_node(self) -> str:
        """Return the name of the node that runs Prometheus, or ""."""
        return self.monitoring_node if self.monitoring.history else ""

    @cached_property
    def all_nodes(self) -> dict[str, NodeOutline]:
        """Return all entries of the site file, in its order."""
        return {node.name: node for node in self.entries}

    @cached_property
    def nodes(self) -> dict[str, NodeOutline]:
        """Return the nodes at home, and the remote nodes that are connected."""
        return {node.name: node for node in self.entries if node.address}


AnySite = Union["Site", SiteOutline]


def read_outline(path: str = PATH) -> SiteOutline:
    """Return the outline in a JSON file. Raise OSError, or ValueError with the key that is missing or invalid."""
    with open(path, encoding="utf-8") as file:
        return schema.decode(SiteOutline, json.load(file), path)
