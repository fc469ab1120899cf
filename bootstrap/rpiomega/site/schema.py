"""Keys, types and defaults of the site file. Rules that involve several keys are in `checks`.

After a change, run ``python -m rpiomega.site.reference --all`` to regenerate the documentation and Salt's copies.
"""

from __future__ import annotations

from pydantic import Field

from omega.core import quorum
from rpiomega.site.backup import Backup
from rpiomega.site.board import Network, Node, System, Users
from rpiomega.site.firewall import Firewall
from rpiomega.site.maintenance import Cache, Journal, Time, Upgrades
from rpiomega.site.software import B2, Consul, Docker, Formula, Packages, Salt, Sources, Swarm
from rpiomega.site.values import Name, Section

__all__ = ["Consul", "Node", "Site"]


class Site(Section):
    """The settings under the top-level key of the site file."""

    cluster: Name = Field(description="Cluster name.")
    nodes: dict[str, Node] = Field(min_length=1, description="One entry per board.")
    network: Network = Network()
    firewall: Firewall = Firewall()
    users: Users = Users()
    system: System = System()
    salt: Salt = Salt()
    docker: Docker = Docker()
    consul: Consul = Consul()
    b2: B2 = B2()
    backup: Backup = Backup()
    packages: Packages = Packages()
    formula: Formula = Formula()
    swarm: Swarm = Swarm()
    sources: Sources = Sources()
    cache: Cache = Cache()
    upgrades: Upgrades = Upgrades()
    time: Time = Time()
    journal: Journal = Journal()

    @property
    def master(self) -> Node:
        """Return the node that runs the Salt master."""
        return next(node for node in self.nodes.values() if "master" in node.roles)

    @property
    def managers(self) -> list[Node]:
        """Return the swarm managers in file order."""
        return [node for node in self.nodes.values() if "manager" in node.roles]

    @property
    def consul_servers(self) -> list[str]:
        """Return the names of the Consul servers."""
        return quorum.consul_servers(self.master.name, [node.name for node in self.managers])
