"""ARP probes for duplicate address detection (RFC 5227) and for checking that the gateway is reachable.

Packet format: RFC 826. A probe's sender address is 0.0.0.0, so it does not alter any ARP cache (RFC 5227, 2.1.1).
"""

from __future__ import annotations

import random
import select
import socket
import struct
import time
from collections.abc import Iterator

ETHERTYPE, REQUEST, REPLY = 0x0806, 1, 2
# RFC 5227, 1.1: three probes, one to two seconds apart, then two seconds of listening.
PROBE_COUNT, PROBE_INTERVAL, ANNOUNCE_WAIT = 3, (1.0, 1.4), 2.0
_ARP = struct.Struct("!HHBBH6s4s6s4s")
UNSPECIFIED = "0.0.0.0"


def packet(operation: int, sender: bytes, sender_ip: str, target_ip: str, target: bytes = bytes(6)) -> bytes:
    """Return a broadcast Ethernet frame that contains an ARP packet."""
    header = b"\xff" * 6 + sender + struct.pack("!H", ETHERTYPE)
    own = socket.inet_aton(sender_ip)
    other = socket.inet_aton(target_ip)
    return header + _ARP.pack(1, 0x0800, 6, 4, operation, sender, own, target, other)


def parse(frame: bytes) -> tuple[int, bytes, str, str] | None:
    """Return (operation, sender MAC, sender IP, target IP), or None if the frame is not an ARP packet."""
    if len(frame) < 14 + _ARP.size or frame[12:14] != struct.pack("!H", ETHERTYPE):
        return None
    hardware, protocol, _, _, operation, sender, sender_ip, _, target_ip = _ARP.unpack_from(frame, 14)
    if (hardware, protocol) != (1, 0x0800):
        return None
    return operation, sender, socket.inet_ntoa(sender_ip), socket.inet_ntoa(target_ip)


def holder(frame: bytes, own_mac: bytes, address: str) -> bytes | None:
    """Return the sender's MAC address if the sender uses `address` or also probes for it; otherwise None."""
    fields = parse(frame)
    if fields is None or fields[1] == own_mac:
        return None
    operation, sender, sender_ip, target_ip = fields
    rival = operation == REQUEST and sender_ip == UNSPECIFIED and target_ip == address
    return sender if sender_ip == address or rival else None


def probe(
    interface: str, own_mac: bytes, addresses: list[str], sender_ip: str = UNSPECIFIED, stop_early: bool = False
) -> dict[str, str]:
    """Probe `addresses`; return IP address -> MAC address for those in use.

    Requires root, and takes 4 to 5 seconds if an address does not reply.

    :param own_mac: the MAC address of `interface`
    :param stop_early: return as soon as all addresses have replied
    :raises OSError: if the interface cannot send packets
    """
    holders: dict[str, str] = {}
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETHERTYPE)) as sock:
        sock.bind((interface, 0))
        for number in range(PROBE_COUNT):
            for address in addresses:
                if address not in holders:
                    sock.send(packet(REQUEST, own_mac, sender_ip, address))
            pause = ANNOUNCE_WAIT if number == PROBE_COUNT - 1 else random.uniform(*PROBE_INTERVAL)
            _listen(sock, own_mac, addresses, holders, pause, stop_early)
            if len(holders) == len(addresses):
                break
    return holders


def quick_probe(interface: str, own_mac: bytes, addresses: list[str], seconds: float) -> dict[str, str]:
    """Like `probe`, in so many `seconds`. Another host's probe does not count: a monitor may send them all the time."""
    holders: dict[str, str] = {}
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETHERTYPE)) as sock:
        sock.bind((interface, 0))
        for _ in range(PROBE_COUNT):
            for address in set(addresses) - holders.keys():
                sock.send(packet(REQUEST, own_mac, UNSPECIFIED, address))
            for fields in filter(None, map(parse, _receive(sock, seconds / PROBE_COUNT))):
                _, sender, sender_ip, _ = fields
                if sender_ip in addresses and sender != own_mac:
                    holders[sender_ip] = sender.hex(":")
    return holders


def announce(interface: str, own_mac: bytes, addresses: list[str]) -> None:
    """Send a gratuitous ARP for each address, which updates the neighbours' caches (RFC 5227, 2.3). Raise OSError."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock:
        for address in addresses:
            sock.sendto(packet(REQUEST, own_mac, address, address), (interface, ETHERTYPE))


def _receive(sock: socket.socket, seconds: float) -> Iterator[bytes]:
    deadline = time.monotonic() + seconds
    while seconds > 0 and select.select([sock], [], [], seconds)[0]:
        yield sock.recv(2048)
        seconds = deadline - time.monotonic()


def _listen(
    sock: socket.socket,
    own_mac: bytes,
    addresses: list[str],
    holders: dict[str, str],
    seconds: float,
    stop_early: bool,
) -> None:
    for frame in _receive(sock, seconds):
        for address in addresses:
            mac = holder(frame, own_mac, address)
            if mac is not None:
                holders.setdefault(address, mac.hex(":"))
        if stop_early and len(holders) == len(addresses):
            return


def is_own_address(address: str) -> bool:
    """Return whether this node has an address: the kernel then chooses it as the source. No packet is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as channel:
        return not channel.connect_ex((address, 9)) and channel.getsockname()[0] == address
