"""Deletes outdated entries of the kernel's connection tracking. Format: linux/netfilter/nfnetlink_conntrack.h."""

from __future__ import annotations

import contextlib
import socket

from omega.board.network import netlink

_GET, _DELETE = 0x101, 0x102
_IPV4 = bytes([socket.AF_INET, 0, 0, 0])  # nfgenmsg
_CTA_TUPLE_ORIG, _CTA_STATUS, _CTA_TUPLE_IP, _CTA_IP_V4_DST = 1, 3, 1, 2
_IPS_DST_NAT = 0x20


def forget_untranslated(address: str) -> None:
    """
    Delete the entries of the flows to an address that have no destination NAT. Raise OSError.

    While the node lacks the address, it may route such packets onwards. A UDP client that keeps its port, as WireGuard
    does, would refresh that entry forever, and never reach the app.
    """
    packed = socket.inet_aton(address)
    for message in netlink.request(netlink.NETFILTER, _GET, netlink.DUMP, _IPV4):
        entry = netlink.attributes(message[len(_IPV4) :])
        flow = entry[_CTA_TUPLE_ORIG]
        ends = netlink.attributes(netlink.attributes(flow)[_CTA_TUPLE_IP])
        is_translated = int.from_bytes(entry[_CTA_STATUS], "big") & _IPS_DST_NAT
        if ends[_CTA_IP_V4_DST] == packed and not is_translated:
            key = netlink.attribute(_CTA_TUPLE_ORIG | netlink.NESTED, flow)
            with contextlib.suppress(FileNotFoundError):  # it has expired meanwhile
                netlink.request(netlink.NETFILTER, _DELETE, 0, _IPV4 + key)
