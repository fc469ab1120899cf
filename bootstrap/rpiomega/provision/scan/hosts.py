"""Probes the local network: this machine's interfaces, the ARP table and SSH banners."""

from __future__ import annotations

import ipaddress
import json
import re
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

# MAC address prefixes (OUIs) of board vendors, from standards-oui.ieee.org.
VENDORS = {
    "28:cd:c1": "Raspberry Pi",
    "2c:cf:67": "Raspberry Pi",
    "88:a2:9e": "Raspberry Pi",
    "b8:27:eb": "Raspberry Pi",
    "d8:3a:dd": "Raspberry Pi",
    "dc:a6:32": "Raspberry Pi",
    "e4:5f:01": "Raspberry Pi",
    "00:1e:06": "ODROID",
}
# Container, virtual machine and VPN interfaces are scanned only if --network selects them.
_VIRTUAL_INTERFACE = re.compile(r"^(lo|docker|br-|veth|virbr|vmnet|tun|tap|wg|zt|tailscale)")
MAX_ADDRESSES = 2048
SSH_TIMEOUT = 3.0


def vendor(mac: str) -> str:
    """Return the board vendor for a MAC address, or "" for other devices."""
    return VENDORS.get(mac.lower()[:8], "")


def interfaces(networks: list[str]) -> list[tuple[str, ipaddress.IPv4Interface]]:
    """Return (device, address) for this machine's interfaces in `networks`; if it is empty, for all LAN interfaces."""
    result = []
    for link in _ip("-4", "addr", "show"):
        for entry in link.get("addr_info", []):
            address = ipaddress.IPv4Interface(f"{entry['local']}/{entry['prefixlen']}")
            selected = any(address.network.overlaps(ipaddress.ip_network(item, strict=False)) for item in networks)
            if selected or (
                not networks and not _VIRTUAL_INTERFACE.match(link["ifname"]) and entry.get("scope") == "global"
            ):
                result.append((link["ifname"], address))
    return result


def fill_arp_table(networks: list[ipaddress.IPv4Network]) -> None:
    """Trigger ARP by sending a UDP packet to every address. Networks above MAX_ADDRESSES are skipped."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for network in networks:
            if network.num_addresses > MAX_ADDRESSES:
                continue
            for number, host in enumerate(network.hosts()):
                try:
                    sock.sendto(b"", (str(host), 9))
                except OSError:
                    continue
                if number % 64 == 63:
                    time.sleep(0.02)  # the kernel limits the number of pending ARP requests


def neighbours(networks: list[ipaddress.IPv4Network]) -> dict[str, str]:
    """Return IP address -> MAC address for the resolved ARP entries in `networks`."""
    result = {}
    for entry in _ip("-4", "neigh", "show"):
        states = set(entry.get("state", []))
        if "lladdr" not in entry or states & {"FAILED", "INCOMPLETE"}:
            continue
        address = ipaddress.ip_address(entry["dst"])
        if any(address in network for network in networks):
            result[str(address)] = entry["lladdr"]
    return result


def _ip(*arguments: str) -> list[dict[str, Any]]:
    try:
        process = subprocess.run(["ip", "-j", *arguments], capture_output=True, timeout=10, check=False)
        return json.loads(process.stdout or b"[]")
    except (OSError, ValueError, subprocess.TimeoutExpired):
        return []


def banners(addresses: list[str], port: int) -> dict[str, tuple[str, str]]:
    """Return address -> (state, SSH banner). The state is ``open``, ``refused``, ``timeout`` or ``not ssh``."""
    if not addresses:
        return {}
    with ThreadPoolExecutor(max_workers=min(64, len(addresses))) as pool:
        return dict(zip(addresses, pool.map(lambda address: _banner(address, port), addresses), strict=True))


def _banner(address: str, port: int) -> tuple[str, str]:
    try:
        with socket.create_connection((address, port), timeout=SSH_TIMEOUT) as sock:
            line = sock.recv(255).split(b"\n")[0].decode("ascii", "replace").strip()
    except ConnectionRefusedError:
        return "refused", ""
    except OSError:
        return "timeout", ""
    return ("open", line.removeprefix("SSH-2.0-")) if line.startswith("SSH-") else ("not ssh", line[:40])
