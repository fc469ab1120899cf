"""Asks the providers which instances the cluster has, and keeps the workstation's cache and the session up to date."""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from rpiomega.remote.cloud import driver
from rpiomega.remote.cloud.driver import PROVIDERS, CloudError, Driver, Instance
from rpiomega.remote.session import Session
from rpiomega.site import Site, instances

NOT_SET_UP = ("no_sdk", "no_credentials")
_CACHE_LOCK = threading.Lock()


@dataclass
class CloudInventory:
    """The instances of a cluster.

    :param all: all that the providers have listed, including the firewall rules of ended instances
    :param by_node: cloud node of the site file -> its instance, unless that has ended
    :param errors: provider -> why it could not be queried
    """

    all: list[Instance] = field(default_factory=list)
    by_node: dict[str, Instance] = field(default_factory=dict)
    errors: dict[str, CloudError] = field(default_factory=dict)

    def orphans(self, site: Site) -> list[Instance]:
        """Return the instances that the site file does not account for."""
        return [
            instance
            for instance in self.all
            if instance.node not in site.cloud_nodes
            or (instance.state != "ended" and instance != self.by_node[instance.node])
        ]

    def require(self, providers: Collection[str]) -> None:
        """Raise the error of the first of these providers that could not be queried."""
        for provider, error in self.errors.items():
            if provider in providers:
                raise error


def connect(session: Session, provider: str) -> Driver:
    """Return a provider's driver for the session's cluster. Ctrl-C ends its waits. Raise CloudError."""
    return driver.load(provider, session.site.cluster, session.pool.rest)


def providers_in_use(site: Site, names: Collection[str] = ()) -> set[str]:
    """Return the providers that the site file or the cache has for these nodes, by default for any node."""
    return {provider for name, provider, _ in _locations(site) if name in names or not names}


def refresh(session: Session) -> CloudInventory:
    """Look for the instances of the site's cloud nodes, and update `session.site`. A failure is only a warning.

    The nodes of a provider that cannot be queried keep their last known addresses.
    """
    site = session.site
    if not site.cloud_nodes:
        return CloudInventory()
    running = {instance.provider for instance in instances.read(site.cluster).values()}
    inventory = _query(session, {(provider, location) for _, provider, location in _locations(site)})
    for provider, error in inventory.errors.items():
        if provider in running:
            session.warn(f"warning: {error.message}; using the last known addresses of its instances")
    return inventory


def survey(session: Session, providers: Iterable[str] = PROVIDERS) -> CloudInventory:
    """List the cluster's instances in all regions, and update `session.site`. The caller checks `errors`."""
    return _query(session, {(provider, "") for provider in providers})


def instances_of(session: Session, node: str, providers: Collection[str], search_all: bool = False) -> list[Instance]:
    """Return a node's instances in all regions, including those that have ended.

    :param search_all: also query the other providers, but ignore their errors
    :raises CloudError: one of `providers` cannot be queried
    """
    inventory = survey(session, PROVIDERS if search_all else providers)
    inventory.require(providers)
    return [instance for instance in inventory.all if instance.node == node]


def cache_instance(session: Session, instance: Instance) -> None:
    """Add a running instance to the cache and to `session.site`. Thread-safe."""
    with _CACHE_LOCK:
        entry = instances.CachedInstance(instance.provider, instance.location, instance.address)
        instances.write(session.site.cluster, instances.read(session.site.cluster) | {instance.node: entry})
        session.site = instances.located(session.site)


def _locations(site: Site) -> list[tuple[str, str, str]]:
    """Return (node, provider, location) from the site file, and from the cache in case the file was edited since."""
    cached = [(name, item.provider, item.location) for name, item in instances.read(site.cluster).items()]
    return [(name, cloud.provider, cloud.location) for name, cloud in site.cloud_nodes.items()] + cached


def _query(session: Session, places: set[tuple[str, str]]) -> CloudInventory:
    """List the instances at each (provider, location); an empty location stands for all."""
    site = session.site
    inventory = CloudInventory()
    cached = instances.read(site.cluster)

    def list_provider(provider: str) -> list[Instance]:
        try:
            client = connect(session, provider)
            return [item for name, location in sorted(places) if name == provider for item in client.list(location)]
        except CloudError as error:
            inventory.errors[provider] = error
            return []

    providers = sorted({provider for provider, _ in places})
    with ThreadPoolExecutor() as pool:
        inventory.all = [instance for listed in pool.map(list_provider, providers) for instance in listed]
    answered = set(providers) - set(inventory.errors)
    current = {name: item for name, item in cached.items() if item.provider not in answered}
    # Of two instances of a node, the cluster uses the older.
    for instance in sorted(inventory.all, key=lambda instance: instance.created):
        if instance.state != "ended" and instance.node in site.cloud_nodes:
            inventory.by_node.setdefault(instance.node, instance)
    for name, instance in inventory.by_node.items():
        if instance.state == "running" and instance.address:
            current[name] = instances.CachedInstance(instance.provider, instance.location, instance.address)
    instances.write(site.cluster, current)
    session.site = instances.located(site)
    return inventory
