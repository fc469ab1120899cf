"""Sets up and probes the tunnel to the remote nodes; see `omega.board.network.wireguard`."""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Annotated

from omega.agent.board import Board
from omega.agent.step import Diff, Step
from omega.board import identity
from omega.board.network import links, wireguard
from omega.board.network.wireguard import TunnelPeer
from omega.system import apt, layout, process
from omega.system.errors import Failure
from omega.system.schema import Ipv4Address, Matches

PublicKey = Annotated[str, Matches(r"[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=")]  # 32 bytes in base64
PROBE_PORT = 8301  # Consul's gossip, which every node's firewall admits from the tunnel
PROBE_TIMEOUT = 4.0  # seconds; enough for two retransmissions of a lost SYN


@dataclass
class TunnelKey(Step[PublicKey]):
    """Installs WireGuard and generates the node's key; returns the public key. Not for dry runs.

    :param routes: the ranges that the node will route into the tunnel
    """

    step_name = "tunnel_key"

    routes: list[str]

    def check(self) -> Diff:
        self._check_routes()
        diff = Diff([f"install {package}" for package in apt.missing(self._packages())])
        if diff or not wireguard.public_key():
            diff.add("generate a WireGuard key, unless there is one")
        return diff

    def apply(self) -> None:
        apt.install(self._packages())
        if not wireguard.public_key():
            wireguard.generate_key()

    def result(self) -> str:
        return wireguard.public_key()

    def _packages(self) -> list[str]:
        board = self.board
        has_module = board.exists("/sys/module/wireguard") or (
            board.has("modinfo") and not process.logged(["modinfo", "--filename", "wireguard"]).returncode
        )
        return ["wireguard-tools"] if has_module else ["wireguard-tools", "wireguard-go"]

    def _check_routes(self) -> None:
        """Refuse routes that would cut the node off from one of its own networks, or from the workstation."""
        in_use = {f"{item['address']}/{item['prefix']}": item["device"] for item in identity.addresses(self.board)}
        in_use.update({client: "this SSH connection" for client in links.ssh_connection()[:1] if ":" not in client})
        for network, user in in_use.items():
            for route in self.routes:
                if user != wireguard.INTERFACE and _overlap(network, route):
                    cause = f"{route} is routed into the tunnel, but overlaps {network} of {user}"
                    raise Failure(cause, "change wireguard.network in the site file, or renumber that network")


def _overlap(first: str, second: str) -> bool:
    return ipaddress.ip_network(first, strict=False).overlaps(ipaddress.ip_network(second))


@dataclass
class RecordPeers(Step[dict[str, TunnelPeer]]):
    """Records nodes of the tunnel on the master; returns all records. A node's removal deletes a record."""

    step_name = "tunnel_peers"

    peers: dict[str, TunnelPeer] = field(default_factory=dict)

    def check(self) -> Diff:
        recorded = self.result()
        return Diff([f"record the key of {name}" for name, peer in self.peers.items() if recorded.get(name) != peer])

    def apply(self) -> None:
        for name, peer in self.peers.items():
            wireguard.write_peer(self.board.path(layout.SECRETS), name, peer)

    def result(self) -> dict[str, TunnelPeer]:
        return wireguard.read_peers(self.board.path(layout.SECRETS))


@dataclass
class Tunnel(Step[None]):
    """Brings the tunnel up. `config`: the result of `omega.board.network.wireguard.render`."""

    step_name = "tunnel"

    config: str

    def check(self) -> Diff:
        return Diff(wireguard.pending(self.config))

    def apply(self) -> None:
        wireguard.configure(self.config)


def probe_tunnel(board: Board, addresses: list[str], timeout: float = 0.0) -> list[Ipv4Address]:
    """Return the addresses that a remote node cannot reach through the tunnel.

    :param timeout: seconds to wait until all are reachable
    """
    silent = list(addresses)

    def probe() -> tuple[bool, list[str]]:
        with ThreadPoolExecutor() as pool:
            silent[:] = [address for address, up in zip(silent, list(pool.map(_responds, silent))) if not up]
        return not silent, silent

    with contextlib.suppress(Failure):  # the workstation reports the addresses
        board.wait("the tunnel", probe, timeout, "")
    return silent


def _responds(address: str) -> bool:
    try:
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, wireguard.INTERFACE.encode())
            probe.settimeout(PROBE_TIMEOUT)
            probe.connect((address, PROBE_PORT))
    except ConnectionRefusedError:
        return True
    except OSError:
        return False
    return True
