"""Publish names by mDNS. Avahi answers the queries for their address, and this module those for other types."""

from __future__ import annotations

import contextlib
import select
import socket
import struct
import subprocess
import time
from collections.abc import Iterator, Mapping

GROUP = "224.0.0.251"
PORT = 5353
PROBE_TIMEOUT = 5  # seconds; Avahi probes a name for about one
# Record types, classes and header flags: RFC 1035, and RFC 6762 for CACHE_FLUSH.
A = 1
NSEC = 47
ANY = 255
INTERNET = 1
CACHE_FLUSH = 0x8000
RESPONSE = 0x8000
AUTHORITATIVE = 0x0400
HEADER_BYTES = 12
POINTER = 0xC0
MAX_LABELS = 128


def questions(query: bytes) -> Iterator[tuple[str, int]]:
    """Yield (name, type) for the questions of a DNS query. Raise IndexError, ValueError or struct.error."""
    flags, count = struct.unpack_from("!HH", query, 2)
    if flags & RESPONSE:
        return
    offset = HEADER_BYTES
    for _ in range(count):
        name, offset = _decode_name(query, offset)
        (kind,) = struct.unpack_from("!H", query, offset)
        yield name, kind
        offset += 4  # the type and the class


def _decode_name(packet: bytes, position: int) -> tuple[str, int]:
    """Return the name at a position, which may be compressed (RFC 1035, 4.1.4), and the position after it."""
    labels: list[str] = []
    after_pointer = 0
    for _ in range(MAX_LABELS):
        length = packet[position]
        if length == 0:
            return ".".join(labels), after_pointer or position + 1
        if length >= POINTER:
            if not after_pointer:
                after_pointer = position + 2
            position = (length - POINTER) << 8 | packet[position + 1]
        else:
            labels.append(packet[position + 1 : position + 1 + length].decode().lower())
            position += 1 + length
    raise ValueError("the name is too long, or its pointers form a loop")


def _encode_name(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label for label in name.encode().split(b".")) + b"\0"


def _nsec_record(name: str, dns_class: int, ttl: int) -> bytes:
    only_a = bytes([0, 1, 0x80 >> A])  # window, length and bitmap of the types (RFC 4034, 4.1.2)
    data = _encode_name(name) + only_a
    return _encode_name(name) + struct.pack("!HHIH", NSEC, dns_class, ttl, len(data)) + data


def denial(query: bytes, names: set[str], is_legacy: bool) -> bytes:
    """Return the response to an mDNS query for a type other than A of one of `names`; b"" for any other packet.

    Avahi stays silent, and a client that also asks for AAAA then waits for its timeout. An NSEC record says that the
    name has only the type A (RFC 6762, 6.1). `is_legacy`: the query needs a conventional DNS response (6.7).
    """
    try:
        asked = {name: kind for name, kind in questions(query) if name in names and kind not in (A, ANY)}
    except (IndexError, ValueError, struct.error):
        return b""
    if not asked:
        return b""
    if is_legacy:
        identifier = query[:2]
        echoed = [_encode_name(name) + struct.pack("!HH", kind, INTERNET) for name, kind in asked.items()]
        records = [_nsec_record(name, INTERNET, ttl=10) for name in asked]
    else:
        identifier = b"\0\0"
        echoed = []
        records = [_nsec_record(name, INTERNET | CACHE_FLUSH, ttl=120) for name in asked]
    header = identifier + struct.pack("!5H", RESPONSE | AUTHORITATIVE, len(echoed), len(records), 0, 0)
    return header + b"".join(echoed + records)


class Publisher:
    """Publishes the IPv4 addresses of names, with one avahi-publish for each name."""

    def __init__(self) -> None:
        self._names: dict[str, str] = {}  # replaced, never modified: `deny_other_types` reads it in another thread
        self._processes: dict[str, subprocess.Popen[str]] = {}

    def publish(self, names: Mapping[str, str]) -> None:
        """Publish {name: its address}, and withdraw all other names.

        :raises OSError: Avahi has not finished probing a name; the next call publishes that name again
        """
        previous = self._names
        self._names = dict(names)
        for name, process in list(self._processes.items()):
            # avahi-publish exits if another device has the name.
            if names.get(name) != previous[name] or process.poll() is not None:
                self._withdraw(name)
        new_names = sorted(names.keys() - self._processes.keys())
        for name in new_names:
            # Names share an address, so their reverse records would collide. --no-fail survives Avahi's restarts.
            command = ["avahi-publish", "--address", "--no-reverse", "--no-fail", name, names[name]]
            self._processes[name] = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
        self._await_probes(new_names)

    def _await_probes(self, names: list[str]) -> None:
        # Avahi 0.8 never finishes a probe during which an interface disappears (avahi#39), as a container's often does.
        deadline = time.monotonic() + PROBE_TIMEOUT
        stuck = []
        for name in names:
            messages = self._processes[name].stderr
            assert messages
            readable, _, _ = select.select([messages], [], [], max(0, deadline - time.monotonic()))
            if readable:
                print(f"{name}: {messages.readline().strip()}", flush=True)
            else:
                self._withdraw(name)
                stuck.append(name)
        if stuck:
            raise OSError(f"Avahi has not finished probing {', '.join(stuck)}")

    def _withdraw(self, name: str) -> None:
        process = self._processes.pop(name)
        process.terminate()
        process.communicate()

    def deny_other_types(self, node_address: str) -> None:
        """Send each `denial` for the published names, from the interface that has `node_address`, forever."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as channel:
            channel.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            for option in (socket.IP_TTL, socket.IP_MULTICAST_TTL):
                channel.setsockopt(socket.IPPROTO_IP, option, 255)
            # Bound to the group, it takes no unicast packet from Avahi. It receives because Avahi has joined the group.
            channel.bind((GROUP, PORT))
            while True:
                query, sender = channel.recvfrom(9000)
                is_legacy = sender[1] != PORT
                response = denial(query, set(self._names), is_legacy)
                if not response:
                    continue
                with contextlib.suppress(OSError):  # the link is down
                    channel.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(node_address))
                    channel.sendto(response, sender if is_legacy else (GROUP, PORT))
