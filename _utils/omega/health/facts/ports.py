"""Tests the ports between nodes with real packets.

A TCP probe connects to the real service, or to a temporary listener if the port is free. UDP services ignore unknown
senders, so a raw socket answers in their place: it gets a copy of each datagram that has passed the firewall, whichever
program has the port (raw(7)).
"""

from __future__ import annotations

import contextlib
import errno
import socket
import struct
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from omega.agent.board import Board

BARRIER_TIMEOUT = 120.0  # seconds to wait for the slowest node
PAYLOAD = b"rpiomega doctor"
TIMEOUT = 4.0  # seconds for one probe
UDP_ATTEMPTS = 8
UDP_HEADER = struct.Struct("!HHHH")  # source port, destination port, length, checksum (RFC 768)


@dataclass(frozen=True)
class Endpoint:
    """A port of a node; `protocol` is tcp or udp."""

    node: str
    address: str
    protocol: str
    port: int


def probe_ports(board: Board, address: str, inbound: list[Endpoint], outbound: list[Endpoint]) -> list[str]:
    """Probe other nodes while it answers their probes; return the result of `probe` for each of `outbound`.

    All nodes run this at the same time. Before and after its probes, each node sends the event `barrier`, which
    the workstation acknowledges when all nodes have sent it.

    :param address: this node's address
    :param inbound: this node's ports that the other nodes probe
    """
    with answering(address, inbound), ThreadPoolExecutor(max_workers=64) as pool:
        _wait_for_other_nodes(board)
        results = list(pool.map(probe, outbound))
        _wait_for_other_nodes(board)
    return results


def _wait_for_other_nodes(board: Board) -> None:
    acknowledged = board.acknowledged
    acknowledged.clear()
    board.tell("barrier")
    board.wait("the other nodes", lambda: (acknowledged.is_set(), ""), BARRIER_TIMEOUT, "run the command again")


@contextlib.contextmanager
def answering(address: str, endpoints: list[Endpoint]) -> Iterator[None]:
    """Answer probes of this node's `endpoints` at its `address` while the block runs. Needs root."""
    with contextlib.ExitStack() as stack:
        for endpoint in endpoints:
            kind = socket.SOCK_STREAM if endpoint.protocol == "tcp" else socket.SOCK_DGRAM
            _listen(stack.enter_context(socket.socket(socket.AF_INET, kind)), address, endpoint.port)
        raw = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP))
        raw.bind((address, 0))
        raw.settimeout(0.1)
        udp_ports = {endpoint.port for endpoint in endpoints if endpoint.protocol == "udp"}
        stop = threading.Event()
        thread = threading.Thread(target=_echo, args=(raw, udp_ports, stop))
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()


def _listen(channel: socket.socket, address: str, port: int) -> None:
    """Open a port unless a service has it. The kernel completes TCP handshakes without `accept`."""
    is_tcp = channel.type == socket.SOCK_STREAM
    if is_tcp:  # old connections may linger; with UDP this option would share the service's port
        channel.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        channel.bind((address, port))
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return
    if is_tcp:
        channel.listen()


def _echo(raw: socket.socket, ports: set[int], stop: threading.Event) -> None:
    """Return each probe of `ports` to its sender, until `stop` is set."""
    while not stop.is_set():
        with contextlib.suppress(OSError):  # a timeout, or a firewall that drops the reply
            packet, sender = raw.recvfrom(256)
            if not packet.endswith(PAYLOAD):
                continue
            ip_header_length = (packet[0] & 0x0F) * 4
            source_port, port, length, _ = UDP_HEADER.unpack_from(packet, ip_header_length)
            if port in ports and length == UDP_HEADER.size + len(PAYLOAD):
                raw.sendto(UDP_HEADER.pack(port, source_port, length, 0) + PAYLOAD, sender)  # 0: no checksum


def probe(endpoint: Endpoint) -> str:
    """Return ``open``, ``rejected``, ``dropped`` (no answer within TIMEOUT), or the system's error message."""
    try:
        if endpoint.protocol == "tcp":
            socket.create_connection((endpoint.address, endpoint.port), TIMEOUT).close()
            return "open"
        return _probe_udp(endpoint)
    except socket.timeout:
        return "dropped"
    except ConnectionRefusedError:
        return "rejected"
    except OSError as error:
        return error.strerror or str(error)


def _probe_udp(endpoint: Endpoint) -> str:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as channel:
        channel.connect((endpoint.address, endpoint.port))
        channel.settimeout(TIMEOUT / UDP_ATTEMPTS)
        for _ in range(UDP_ATTEMPTS):
            channel.send(PAYLOAD)
            with contextlib.suppress(socket.timeout):
                if channel.recv(256) == PAYLOAD:
                    return "open"
    return "dropped"
