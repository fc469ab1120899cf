"""The ports on which a container listens, from proc(5). Docker does not know them: its proxy accepts for any."""

from __future__ import annotations

import contextlib
import ipaddress
import os
import struct
from collections.abc import Iterator
from pathlib import Path

PROC = Path("/proc")
# The state of a server's socket: TCP_LISTEN, and TCP_CLOSE for UDP without a peer (Linux, include/net/tcp_states.h).
SERVER_STATES = {"tcp": "0A", "udp": "07"}


def listening_ports(container_id: str, protocol: str = "tcp") -> list[int]:
    """Return the sorted ports of the processes of a container (its full ID), except those on loopback."""
    ports = set()
    for process in PROC.glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has ended
            if container_id.encode() in (process / "cgroup").read_bytes():
                own = set(_open_files(process))
                ports |= {port for inode, port in _listeners(process, protocol) if f"socket:[{inode}]" in own}
    return sorted(ports)


def namespace_ports(pid: int, protocol: str) -> list[int]:
    """Like `listening_ports`, for the network namespace of a process. That includes the kernel's, as for WireGuard."""
    try:
        return sorted({port for _, port in _listeners(PROC / str(pid), protocol)})
    except OSError:  # it has ended
        return []


def _open_files(process: Path) -> Iterator[str]:
    for descriptor in (process / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            yield os.readlink(descriptor)


def _listeners(process: Path, protocol: str) -> Iterator[tuple[str, int]]:
    """Yield (inode, port) of the listening sockets in the network namespace of a process."""
    for table in (process / f"net/{protocol}", process / f"net/{protocol}6"):
        if not table.exists():  # a kernel without IPv6
            continue
        for line in table.read_text(encoding="ascii").splitlines()[1:]:
            columns = line.split()
            address, _, port = columns[1].partition(":")
            if columns[3] == SERVER_STATES[protocol] and not _is_loopback(address):
                yield columns[9], int(port, 16)


def _is_loopback(digits: str) -> bool:
    """The kernel prints an address as 32-bit words in the processor's byte order."""
    words = [struct.pack("=I", int(digits[start : start + 8], 16)) for start in range(0, len(digits), 8)]
    address = ipaddress.ip_address(b"".join(words))
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
        return address.ipv4_mapped.is_loopback
    return address.is_loopback
