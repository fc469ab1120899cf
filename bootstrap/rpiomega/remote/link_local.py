"""Finds SSH servers by their IPv6 link-local addresses, which need no router, no DHCP and no common IPv4 network.

Each of the supported network stacks gives an interface such an address unless IPv6 is switched off, and the kernel
answers an echo request to all nodes of the link (RFC 4443, 4.1). mDNS would not do: not every board has Avahi.
"""

from __future__ import annotations

import contextlib
import ipaddress
import re
import select
import socket
import sys
import time

from omega.system import process
from rpiomega.remote import ssh_config
from rpiomega.remote.known_hosts import Keys

ALL_NODES = "ff02::1"
ECHO_REQUEST = bytes([128, 0, 0, 0, 0, 0, 0, 0])  # the kernel fills in the checksum (RFC 3542, 3.1)
REQUESTS = 3  # one each second; Wi-Fi often drops multicast packets
MAX_NEIGHBOURS = 512
SCAN_TIMEOUT = 5  # seconds
_ADDRESS = re.compile(r"fe80:[0-9a-f:]*[0-9a-f]")


def neighbours(device: str) -> list[str]:
    """Return ADDRESS%ZONE for each machine that answers on an interface of this machine."""
    zone = socket.if_nametoindex(device)  # not the name, which ssh-keyscan would change to lower case
    try:
        answers = _echo(zone)
    except PermissionError:
        program = ["ping6"] if sys.platform == "darwin" else ["ping", "-6"]
        answers = process.run([*program, "-n", "-c", str(REQUESTS), f"{ALL_NODES}%{device}"], REQUESTS + 12).stdout
    except OSError:  # this machine has no IPv6 there
        return []
    addresses = set()
    for text in _ADDRESS.findall(answers):
        with contextlib.suppress(ValueError):
            addresses.add(f"{ipaddress.IPv6Address(text)}%{zone}")
    return sorted(addresses)[:MAX_NEIGHBOURS]


def _echo(zone: int) -> str:
    """Return the senders of the replies to our echo requests. This needs root, but no program `ping`."""
    senders = set()
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as sock:
        for _ in range(REQUESTS):
            sock.sendto(ECHO_REQUEST, (ALL_NODES, 0, 0, zone))
            deadline = time.monotonic() + 1
            while (remaining := deadline - time.monotonic()) > 0 and select.select([sock], [], [], remaining)[0]:
                address, _, _, sender_zone = sock.recvfrom(2048)[1]
                if sender_zone == zone:
                    senders.add(address)
    return " ".join(senders)


def host_keys(addresses: list[str], port: int) -> dict[str, Keys]:
    """Return address -> the keys that its SSH server shows, for the addresses of one link. Only a login proves them."""
    if not addresses:
        return {}
    scan = ["ssh-keyscan", "-T", str(SCAN_TIMEOUT), "-p", str(port), "-t", "ed25519,ecdsa,rsa", *addresses]
    by_host = {address.partition("%")[0]: address for address in addresses}  # ssh-keyscan may spell a zone differently
    shown: dict[str, Keys] = {}
    for line in ssh_config.run(*scan).stdout.splitlines():
        words = line.split()
        if len(words) != 3:
            continue
        host = words[0].removeprefix("[").removesuffix(f"]:{port}").partition("%")[0]
        if host in by_host:
            shown.setdefault(by_host[host], set()).add((words[1], words[2]))
    return shown
