"""Keys, types and defaults of the site file. Rules that involve several keys are in `checks`.

After a change, run ``python -m rpiomega.site.reference --all`` to regenerate the documentation and Salt's copies.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import IPv4Network

from pydantic import Field, PrivateAttr

from omega.board.network import address_ranges
from omega.board.site.nodes import deputy
from omega.system import formats, quorum
from rpiomega.roles import Roles
from rpiomega.site.apps import ListedApp
from rpiomega.site.backup import Backup
from rpiomega.site.board import Network, SiteNode, System, Users
from rpiomega.site.dashboard import Dashboard
from rpiomega.site.firewall import Firewall
from rpiomega.site.ingress import Ingress
from rpiomega.site.maintenance import Cache, JournalSection, Replication, Time, Updates, Upgrades
from rpiomega.site.monitoring import Monitoring
from rpiomega.site.remote import Cloud, Wireguard
from rpiomega.site.software import B2, Consul, Docker, Formula, Packages, Salt, Sources, Swarm
from rpiomega.site.values import AppName, Name, Section

__all__ = ["Consul", "Site", "SiteNode"]


class Site(Section, Roles[SiteNode]):
    """The settings under the top-level key of the site file."""

    format: int = Field(1, ge=1, le=formats.SITE.version, description="The version of this file's format.")
    cluster: Name = Field(description="Cluster name.")
    nodes: dict[str, SiteNode] = Field(min_length=1, description="One entry per board.")
    network: Network = Network()
    firewall: Firewall = Firewall()
    wireguard: Wireguard = Wireguard()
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
    ingress: Ingress = Ingress()
    dashboard: Dashboard = Dashboard()
    replication: Replication = Replication()
    monitoring: Monitoring = Monitoring()
    sources: Sources = Sources()
    cache: Cache = Cache()
    updates: Updates = Updates()
    upgrades: Upgrades = Upgrades()
    time: Time = Time()
    journal: JournalSection = JournalSection()
    apps: dict[AppName, ListedApp] = Field({}, description="The projects that `rpiomega deploy` deploys, in order.")
    _entries: dict[str, SiteNode] = PrivateAttr({})

    def with_instances(self, hosts: Mapping[str, str]) -> Site:
        """Return the site with only those cloud nodes in `nodes` that have an instance.

        :param hosts: node -> the public address of its instance
        """
        entries = self.all_nodes
        nodes = {
            name: node.model_copy(update={"host": hosts[name]}) if node.cloud else node
            for name, node in entries.items()
            if name in hosts or not node.cloud
        }
        site = self.model_copy(update={"nodes": nodes})
        site._entries = entries if self.cloud_nodes else {}
        return site

    @property
    def all_nodes(self) -> dict[str, SiteNode]:
        """Return all entries of the file: `nodes`, and the cloud nodes that have no instance."""
        return self._entries | self.nodes

    @property
    def cloud_nodes(self) -> dict[str, Cloud]:
        """Return node -> its cloud settings, for the cloud nodes with or without an instance."""
        return {name: node.cloud for name, node in self.all_nodes.items() if node.cloud}

    @property
    def default_ranges(self) -> address_ranges.AddressRanges:
        """Return the address ranges that the cluster uses unless the site file names others."""
        address = next((node.address for node in self.home_nodes.values()), "")
        return address_ranges.for_lan(address)

    @property
    def lan(self) -> IPv4Network:
        """Return the network of the nodes at home."""
        first = next(iter(self.home_nodes.values()))
        return IPv4Network(f"{first.address}/{self.network.prefix}", strict=False)

    @property
    def tunnel_network(self) -> str:
        """Return the range of the remote nodes' addresses."""
        return self.wireguard.network or self.default_ranges.tunnel

    @property
    def backup_node(self) -> str:
        """Return the name of the node that has the backup disk, or "" if the site has no such disk."""
        if not self.backup.disk:
            return ""
        return self.backup.node or self.master.name

    @property
    def monitoring_node(self) -> str:
        """Return the name of the node that sends the alerts, or "" if the site file has no section `monitoring`."""
        if "monitoring" not in self.model_fields_set:
            return ""
        return self.monitoring.node or self.master.name

    @property
    def history_node(self) -> str:
        """Return the name of the node that runs Prometheus, or ""."""
        return self.monitoring_node if self.monitoring.history else ""

    @property
    def monitoring_deputy(self) -> str:
        """Return the name of the manager that sends an alert when the monitoring node fails, or ""."""
        managers = [node.name for node in self.managers]
        return deputy(self.monitoring_node, managers) if self.monitoring.receivers - {"heartbeat"} else ""

    @property
    def consul_servers(self) -> list[str]:
        """Return the names of the Consul servers."""
        return quorum.consul_servers(self.master.name, [node.name for node in self.managers])
