"""
The WireGuard tunnel between the nodes at home and the remote nodes. Standard library only.

Every node at home dials every remote node, so no port is opened at home. A node uses its one cluster address inside the
tunnel too, so nothing that Salt, Consul or the swarm advertises changes. The bootstrap and the state `wireguard` both
configure the tunnel through this module.

Sources: wg(8), wg-quick(8).
"""

from __future__ import annotations

import hashlib
import ipaddress

INTERFACE = "wg-rpiomega"
PORT = 51900  # UDP, on remote nodes; not WireGuard's customary 51820, which a VPS may already use
DEFAULT_NETWORK = "172.16.0.0/16"  # the only private /16 that Docker, AWS and Google Cloud never use by default
DEFAULT_MTU = 1380  # WireGuard's 80 bytes below the 1460 of Google Cloud and DS-Lite


def tunnel_address(name: str, network: str) -> str:
    """Return the cluster address of a remote node. It depends only on the node's name and the tunnel's network."""
    hosts = ipaddress.IPv4Network(network, strict=False)
    digest = int.from_bytes(hashlib.sha256(name.encode()).digest()[:8], "big")
    return str(hosts[1 + digest % (hosts.num_addresses - 2)])
