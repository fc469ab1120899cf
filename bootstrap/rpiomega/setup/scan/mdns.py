"""A minimal multicast DNS client (RFC 6762) that collects host names.

Queries are sent from an ephemeral port, so responders reply by unicast (section 6.7, legacy unicast).

`zeroconf` is not used: its browser and resolver query only services, while a scan also needs reverse (PTR) and host (A)
lookups. Its packet classes would save 50 lines, at the cost of 4.4 MB of compiled code and almost a second of import.
"""

from __future__ import annotations

import contextlib
import ipaddress
import select
import socket
import struct
import time
from dataclasses import dataclass, field

GROUP = ("224.0.0.251", 5353)
PTR, A, SRV = 12, 1, 33
# Services and default host names that Raspberry Pi OS, Armbian and Ubuntu announce.
SERVICES = ("_ssh._tcp.local", "_sftp-ssh._tcp.local", "_workstation._tcp.local", "_device-info._tcp.local")
NAMES = ("raspberrypi.local", "odroid.local", "armbian.local", "ubuntu.local")
REVERSE = ".in-addr.arpa"
_MAX_POINTERS = 16
_MAX_ADDRESSES, _MAX_NAMES_PER_ADDRESS, _MAX_NAME_LENGTH = 2048, 8, 253
# This many questions fit into a 1500-byte packet.
_QUESTIONS_PER_PACKET = 24


@dataclass
class Answers:
    """The collected responses: address -> host names without ``.local``."""

    names: dict[str, set[str]] = field(default_factory=dict)

    def add(self, address: str, name: str) -> None:
        """Record a host name for an address. Any device can respond, so invalid and surplus records are ignored."""
        try:
            ipaddress.IPv4Address(address)
        except ValueError:
            return
        if address in self.names or len(self.names) < _MAX_ADDRESSES:
            names = self.names.setdefault(address, set())
            if len(names) < _MAX_NAMES_PER_ADDRESS:
                names.add(name.removesuffix(".local")[:_MAX_NAME_LENGTH])


def reverse(address: str) -> str:
    """Return the reverse lookup (PTR) name of an IPv4 address."""
    return ".".join(reversed(address.split("."))) + REVERSE


def discovery_questions() -> list[tuple[str, int]]:
    """Return the (name, type) questions that discover boards."""
    return [(service, PTR) for service in SERVICES] + [(name, A) for name in NAMES]


def lookup(interfaces: list[str], timeout: float, questions: list[tuple[str, int]]) -> Answers:
    """Send `questions` from each local address in `interfaces` and collect responses for `timeout` seconds."""
    answers = Answers()
    if not questions:
        return answers
    sockets = [_open(address) for address in interfaces]
    try:
        deadline = time.monotonic() + timeout
        # Send twice, because Wi-Fi often drops multicast packets.
        for pause in (timeout / 3, timeout):
            for sock in sockets:
                for first in range(0, len(questions), _QUESTIONS_PER_PACKET):
                    _send(sock, questions[first : first + _QUESTIONS_PER_PACKET])
            _listen(sockets, min(deadline, time.monotonic() + pause), answers)
    finally:
        for sock in sockets:
            sock.close()
    return answers


def _open(address: str) -> socket.socket:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 255)
    sock.bind((address, 0))
    return sock


def _send(sock: socket.socket, questions: list[tuple[str, int]]) -> None:
    # Ignore interfaces without a multicast route.
    with contextlib.suppress(OSError):
        sock.sendto(query(questions), GROUP)


def _listen(sockets: list[socket.socket], deadline: float, answers: Answers) -> None:
    while (remaining := deadline - time.monotonic()) > 0:
        for sock in select.select(sockets, [], [], remaining)[0]:
            try:
                packet, sender = sock.recvfrom(9000)
            except OSError:
                continue
            for kind, name, value in records(packet):
                if kind == A:
                    answers.add(value, name)
                elif kind == SRV:
                    answers.add(sender[0], value)
                elif name.endswith(REVERSE):
                    answers.add(".".join(reversed(name.removesuffix(REVERSE).split("."))), value)


def query(questions: list[tuple[str, int]]) -> bytes:
    """Return a DNS query for (name, type) pairs."""
    packet = struct.pack("!6H", 0, 0, len(questions), 0, 0, 0)
    for name, kind in questions:
        labels = b"".join(struct.pack("!B", len(label)) + label.encode() for label in name.split("."))
        packet += labels + b"\0" + struct.pack("!HH", kind, 1)
    return packet


def records(packet: bytes) -> list[tuple[int, str, str]]:
    """Return (type, name, address or target) of all A, SRV and PTR records, up to the first malformed one."""

    parsed: list[tuple[int, str, str]] = []
    try:
        _, _, questions, *counts = struct.unpack_from("!6H", packet, 0)
        position = 12
        for _ in range(questions):
            position = _name(packet, position)[1] + 4
        for _ in range(sum(counts)):
            name, position = _name(packet, position)
            kind, _, _, length = struct.unpack_from("!HHIH", packet, position)
            position += 10
            if kind == A and length == 4 and position + 4 <= len(packet):
                parsed.append((A, name, socket.inet_ntoa(packet[position : position + 4])))
            elif kind == SRV:
                parsed.append((SRV, name, _name(packet, position + 6)[0]))
            elif kind == PTR:
                parsed.append((PTR, name, _name(packet, position)[0]))
            position += length
    except struct.error, IndexError:
        pass
    return parsed


def _name(packet: bytes, position: int) -> tuple[str, int]:
    """Return the name at `position` and its end offset, following compression pointers (RFC 1035, 4.1.4)."""
    labels = []
    end = 0
    pointers = 0
    while True:
        length = packet[position]
        if length & 0xC0 == 0xC0:
            pointers += 1
            if pointers > _MAX_POINTERS:
                raise IndexError("compression pointer loop")
            end = end or position + 2
            position = (length & 0x3F) << 8 | packet[position + 1]
        elif length:
            label = packet[position + 1 : position + 1 + length]
            if len(label) < length:
                raise IndexError("truncated label")
            labels.append(label.decode("utf-8", "replace"))
            position += 1 + length
        else:
            return ".".join(labels), end or position + 1
