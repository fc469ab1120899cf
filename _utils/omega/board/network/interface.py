"""
Reads and changes this node's IPv4 addresses. All functions raise OSError. Formats: rtnetlink(7).

It does not run `ip`: a program that starts late on a busy board would let an address outlive its lease, and would hold
up the fence. The fence keeps this module in memory, so it imports little.
"""

from __future__ import annotations

import errno
import fcntl
import socket
import struct
from typing import NamedTuple

from omega.board.network import netlink

TUNNEL = "wg-rpiomega"  # has the node's address too
_ADDRESS = struct.Struct("=BBBBI")  # ifaddrmsg: family, prefix length, flags, scope, interface
_LIFETIMES = struct.Struct("=II8x")  # ifa_cacheinfo: preferred, valid
_RTM_NEWADDR, _RTM_DELADDR, _RTM_GETADDR = 20, 21, 22
_IFA_ADDRESS, _IFA_LOCAL, _IFA_CACHEINFO = 1, 2, 6
_SCOPE_LINK = 253
_FOREVER = 0xFFFFFFFF
_SIOCGIFFLAGS, _SIOCGIFHWADDR, _IFF_RUNNING = 0x8913, 0x8927, 0x40  # netdevice(7)


class AssignedAddress(NamedTuple):
    """An address of this node. `link`: the index of its interface; `lifetime`: the seconds that it has left."""

    address: str
    prefix: int
    scope: int
    link: int
    lifetime: int

    @property
    def is_of_app(self) -> bool:
        """Whether `assign` has added it. The ingress's address differs only in that it never expires."""
        return self.prefix == 32 and self.scope == _SCOPE_LINK and self.lifetime != _FOREVER


class Interface(NamedTuple):
    """The interface of the home network. `link`: its index; `prefix`: the length of the subnet's prefix."""

    name: str
    link: int
    mac: bytes
    prefix: int


def addresses() -> list[AssignedAddress]:
    """Return the addresses of all interfaces."""
    found = []
    for message in netlink.request(
        netlink.ROUTE, _RTM_GETADDR, netlink.DUMP, _ADDRESS.pack(socket.AF_INET, 0, 0, 0, 0)
    ):
        _, prefix, _, scope, link = _ADDRESS.unpack_from(message)
        attributes = netlink.attributes(message[_ADDRESS.size :])
        _, lifetime = _LIFETIMES.unpack(attributes[_IFA_CACHEINFO])
        found.append(AssignedAddress(socket.inet_ntoa(attributes[_IFA_LOCAL]), prefix, scope, link, lifetime))
    return found


def find(node_address: str) -> Interface | None:
    """Return the interface that has the node's address; None if there is none, or if it has no carrier."""
    for link, prefix in [(entry.link, entry.prefix) for entry in addresses() if entry.address == node_address]:
        name = socket.if_indextoname(link)
        request = struct.pack("40s", name.encode())  # ifreq: 16 bytes of name, then the result
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as channel:
            (flags,) = struct.unpack_from("=16xH", fcntl.ioctl(channel, _SIOCGIFFLAGS, request))
            (mac,) = struct.unpack_from("=18x6s", fcntl.ioctl(channel, _SIOCGIFHWADDR, request))
        if name != TUNNEL and flags & _IFF_RUNNING:
            return Interface(name, link, mac, prefix)
    return None


def assign(link: int, address: str, lifetime: int) -> None:
    """Add an app's address to the interface with the index `link`, or renew it, for `lifetime` seconds."""
    lifetimes = netlink.attribute(_IFA_CACHEINFO, _LIFETIMES.pack(lifetime, lifetime))
    netlink.request(netlink.ROUTE, _RTM_NEWADDR, netlink.CREATE_OR_REPLACE, _address_message(link, address) + lifetimes)


def remove(address: str) -> None:
    """Remove an app's address, if this node has it."""
    for entry in addresses():
        if entry.address == address and entry.is_of_app:
            try:
                netlink.request(netlink.ROUTE, _RTM_DELADDR, 0, _address_message(entry.link, address))
            except OSError as error:
                if error.errno != errno.EADDRNOTAVAIL:  # otherwise another process was faster
                    raise


def _address_message(link: int, address: str) -> bytes:
    """With /32 and link scope, nothing takes it for the node's address: see salt/keepalived/files/keepalived.conf."""
    packed = socket.inet_aton(address)
    header = _ADDRESS.pack(socket.AF_INET, 32, 0, _SCOPE_LINK, link)
    return header + netlink.attribute(_IFA_LOCAL, packed) + netlink.attribute(_IFA_ADDRESS, packed)
