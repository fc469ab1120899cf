"""
The default address ranges of the cluster's own networks. Standard library only.

A container cannot reach a LAN address that one of its networks also has. All ranges therefore lie in a private block
(RFC 1918) that the LAN does not use, which also avoids the owner's other subnets in the LAN's block. The swarm's pool
is immutable, so the choice depends on nothing else: it survives a move between 192.168.x.x and 10.x.x.x.

salt/rpiomega/merge.jinja makes the same choice, from the copy of these values in the generated site.yaml.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class AddressRanges:
    """
    Ranges in CIDR notation.

    :param tunnel: the addresses of remote nodes
    :param bridges: the pools of docker0, docker_gwbridge and the apps' networks. There are two, because dockerd does
        not start if the node's routes cover all of its pools
    :param overlays: the swarm's pool
    """

    tunnel: str
    bridges: list[str]
    overlays: str


# Both avoid the default networks of AWS (172.31.0.0/16) and Google Cloud (10.128.0.0/9). In USUAL, docker0 keeps
# 172.17.0.1, which many Compose files assume.
USUAL = AddressRanges("172.16.0.0/16", ["172.17.0.0/16", "172.18.0.0/16"], "172.27.0.0/16")
FOR_LAN_172 = AddressRanges("10.116.0.0/16", ["10.117.0.0/16", "10.118.0.0/16"], "10.127.0.0/16")


def for_lan(address: str) -> AddressRanges:
    """Return the default ranges of a cluster, given the IPv4 address of any node at home."""
    return FOR_LAN_172 if address.startswith("172.") else USUAL
