"""The bootstrap's last stage in a site with remote nodes: exchange the public keys, and bring the tunnel up."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable
from typing import Any

from omega.agent.call import Call
from omega.board.network import wireguard
from omega.board.network.tunnel import RecordPeers, Tunnel, TunnelKey, probe_tunnel
from omega.board.network.wireguard import TunnelPeer
from rpiomega.errors import NodeError
from rpiomega.remote import reach, ssh_config
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session

HANDSHAKE_TIMEOUT = 60.0  # seconds; WireGuard repeats a handshake every 5


class TunnelSetup:
    """Connects the nodes that `bulk` has bootstrapped to the tunnel, and updates the peers of all other nodes.

    An error fails the node's row in `bulk`. For a node outside the run it is a note, because that node may be off.
    """

    def __init__(self, session: Session, bulk: Bulk):
        self.session = session
        self.site = session.site
        self.bulk = bulk
        self._nodes: dict[str, Node] = {}
        self._peers: dict[str, TunnelPeer] = {}
        entries = {name: node.model_dump() for name, node in self.site.all_nodes.items()}
        self._settings: dict[str, Any] = self.site.model_dump() | {"nodes": entries}

    def run(self, when_connected: Callable[[str, Node], None]) -> None:
        """Set the tunnel up.

        :param when_connected: called for each remote node of the run, with its name, once it reaches the master
        :raises NodeError: the master is unreachable
        """
        rows = self.bulk.rows
        master = self.session.master()
        self._peers = master.step(RecordPeers(), dry_run=True)
        names = [name for name in self.site.nodes if name not in rows or rows[name].state == "done"]
        names = [name for name in self._each(names, self._read_key) if name in self._nodes]
        peers = master.step(RecordPeers({name: self._peers[name] for name in names}))

        def configure(row: Row) -> None:
            if config := wireguard.render(self._settings, peers, row.name):
                self._node(row).step(Tunnel(config))

        def finish(row: Row) -> None:
            if self._node(row).step(Call.of(probe_tunnel, [self.site.master.address], HANDSHAKE_TIMEOUT)):
                cause = f"{self.site.master.name} did not connect through the tunnel in {HANDSHAKE_TIMEOUT:.0f} s"
                hint = f"allow UDP from home to {peers[row.name].endpoint}:{wireguard.PORT} in all firewalls"
                raise NodeError(cause, hint)
            when_connected(row.name, self._node(row))

        names = self._each(names, configure)
        self._each([name for name in names if name in rows and self.site.nodes[name].is_remote], finish)

    def _read_key(self, row: Row) -> None:
        name = row.name
        is_remote = self.site.nodes[row.name].is_remote
        remote = reach.connected(self.session.pool, self.site, name, 0, row.log)
        if not (remote.machine and remote.machine.mark.node == name):
            return  # not bootstrapped yet
        node = Node(remote, row.event)
        key = node.step(TunnelKey(wireguard.routes(self._settings, is_remote)))
        # Public keys are no secret: a node that claimed another's would replace that peer on all nodes.
        for other, peer in list(self._peers.items()):
            if other != name and peer.public_key == key:
                raise NodeError(f"{name} has the WireGuard key of {other}", f"delete {wireguard.CONFIG} on {name}")
        self._nodes[name] = node
        self._peers[name] = TunnelPeer(key, _public_address(remote) if is_remote else "")

    def _node(self, row: Row) -> Node:
        return Node(self._nodes[row.name].remote, row.event)

    def _each(self, names: Iterable[str], work: Callable[[Row], None]) -> list[str]:
        """Run `work` on nodes in parallel, and merge the results into the bootstrap's; return those that succeeded."""
        stage = self.session.run(names, work, quiet=True)
        for name, row in stage.rows.items():
            if main := self.bulk.rows.get(name):
                main.changed += row.changed
                main.state = row.state
                main.error = row.error
            elif row.error:
                cause = f"the tunnel of {name} was not updated ({row.error.message})"
                self.session.warn(f"warning: {cause}: later, run `rpiomega bootstrap {name}`")
        return [name for name, row in stage.rows.items() if not row.error]


def _public_address(remote: reach.BoardConnection) -> str:
    """Return the IPv4 address of a remote node's `host`, which may be an alias in ssh_config."""
    host = ssh_config.value(remote.effective(), "hostname", remote.at)
    try:
        return socket.gethostbyname(host)
    except OSError:
        raise NodeError(f"{host} has no IPv4 address", "set the node's `host` to its public IPv4 address") from None
