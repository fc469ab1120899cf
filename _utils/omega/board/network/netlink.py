"""Requests to the kernel's network stack. Format: netlink(7)."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator

ROUTE, NETFILTER = 0, 12  # families
DUMP, CREATE_OR_REPLACE = 0x300, 0x500  # flags of a request
NESTED = 0x8000  # a flag in the type of an attribute
_REQUEST_WITH_ACK = 0x5
_NLMSG_ERROR, _NLMSG_DONE = 2, 3
_HEADER = struct.Struct("=IHHII")  # nlmsghdr: length, type, flags, sequence number, port
_ATTRIBUTE = struct.Struct("=HH")  # nlattr: length, type


def request(family: int, kind: int, flags: int, payload: bytes) -> list[bytes]:
    """Send a message of the type `kind`, and return the payloads of the response. Raise OSError."""
    messages: list[bytes] = []
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, family) as channel:
        channel.send(_HEADER.pack(_HEADER.size + len(payload), kind, _REQUEST_WITH_ACK | flags, 0, 0) + payload)
        while True:
            for message_type, message in _split(channel.recv(65536), _HEADER):
                if message_type in (_NLMSG_ERROR, _NLMSG_DONE):
                    (code,) = struct.unpack_from("=i", message)
                    if code:
                        raise OSError(-code, os.strerror(-code))
                    return messages
                messages.append(message)


def attribute(kind: int, value: bytes) -> bytes:
    """Encode an attribute whose value is a multiple of four bytes long."""
    return _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value


def attributes(data: bytes) -> dict[int, bytes]:
    """Return {type: value} of consecutive attributes."""
    return {kind & ~NESTED: value for kind, value in _split(data, _ATTRIBUTE)}


def _split(data: bytes, header: struct.Struct) -> Iterator[tuple[int, bytes]]:
    """Yield (type, payload) of consecutive messages or attributes. Each is padded to a multiple of four bytes."""
    while data:
        length, kind, *_ = header.unpack_from(data)
        yield kind, data[header.size : length]
        data = data[(length + 3) // 4 * 4 :]
