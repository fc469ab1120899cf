"""Finds nodes that do not have their address yet, such as boards behind a new router, by their host keys."""

from __future__ import annotations

import threading
from collections.abc import Callable

from rpiomega.remote import known_hosts, link_local, reach, ssh_config
from rpiomega.remote.known_hosts import Keys
from rpiomega.remote.ssh import Pool, SshError
from rpiomega.site import Site, SiteNode

HINT = (
    "switch the board on, and connect it to the same network as this machine; "
    "see `rpiomega help boards move-to-a-new-router`"
)


class Locator:
    """Searches for the nodes of a site. Thread-safe.

    :param devices: the interfaces of this machine in the nodes' network
    """

    def __init__(self, pool: Pool, site: Site, devices: list[str]):
        self._pool = pool
        self._site = site
        self._devices = devices
        self._lock = threading.Lock()
        self._neighbours: dict[str, Keys] | None = None

    def locate(self, node: SiteNode, log: Callable[[str], None] = lambda line: None) -> None:
        """Find the machine with a node's host key, and add it to `Pool.located`, so that all connections go there.

        It may be at the node's `address`, at a link-local address, or at the node's `host`.

        :raises SshError: no key of the node is known, or no machine with that key accepts the login
        """
        alias, keys = self._known_key(node)
        nearby = [address for address, shown in self._scan().items() if shown & keys]
        via = dict.fromkeys(nearby, node.host or node.address)  # whose ssh_config settings apply
        via |= reach.board(self._pool, self._site, node).via
        # The address comes first: only a connection there confirms the change that an interrupted run has begun.
        destinations = list(dict.fromkeys([node.address, *nearby, *node.destinations]))
        remote = self._pool.remote(destinations, log, alias, via)
        try:
            remote.connect(0)
        except SshError as error:
            log(f"not found: {error.message}")
            if nearby:
                raise
            places = f"at {' or '.join(node.destinations)}, or at a link-local address"
            raise SshError("unreachable", f"no machine with the host key of {node.name} is {places}", HINT) from None
        self._pool.located[node.name] = remote

    def _known_key(self, node: SiteNode) -> tuple[str, Keys]:
        """Return the name under which known_hosts has the node's key, and its keys."""
        board = self._pool.remote(node.destinations)
        config = board.effective()
        files = board.files(config) + ssh_config.files(config, "global")
        for name in (known_hosts.node_name(self._site.cluster, node.name), ssh_config.known_as(config)):
            if keys := known_hosts.keys(name, files):
                return name, keys
        hint = f"write its former address as the `host` of {node.name} in the site file"
        raise SshError("host key", f"this machine does not know the host key of {node.name}", hint)

    def _scan(self) -> dict[str, Keys]:
        with self._lock:
            if self._neighbours is None:
                self._neighbours = {}
                for device in self._devices:
                    self._neighbours |= link_local.host_keys(link_local.neighbours(device), self._pool.settings.port)
            return self._neighbours
