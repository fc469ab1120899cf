"""Probes the local network: this machine's interfaces, the ARP table and SSH banners."""

from __future__ import annotations

import ipaddress
import platform
import re
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import psutil

from omega.system import files, process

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
_VIRTUAL_INTERFACE = re.compile(r"^(lo|docker|br-|bridge1\d\d|veth|virbr|vmnet|u?tun|tap|wg|zt|tailscale)")
LINUX_ARP_TABLE = "/proc/net/arp"
# A resolved entry: "IP 0x1 FLAGS MAC" on Linux, where flags of 0x0 mean unresolved, and "? (IP) at MAC" on macOS.
_ARP_ENTRY = re.compile(r"(\d+(?:\.\d+){3})(?: +0x1 +0x[1-9a-f]\w* +|\) at )((?:[0-9a-f]{1,2}:){5}[0-9a-f]{1,2}) ")
MAX_ADDRESSES = 2048
SSH_TIMEOUT = 3.0


def vendor(mac: str) -> str:
    """Return the board vendor for a MAC address, or "" for other devices."""
    return VENDORS.get(mac.lower()[:8], "")


def interfaces(networks: list[str]) -> list[tuple[str, ipaddress.IPv4Interface]]:
    """Return (device, address) for this machine's interfaces in `networks`; if it is empty, for all LAN interfaces."""
    result = []
    for device, entries in psutil.net_if_addrs().items():
        for entry in entries:
            if entry.family != socket.AF_INET or not entry.netmask:
                continue
            address = ipaddress.IPv4Interface(f"{entry.address}/{entry.netmask}")
            selected = any(address.network.overlaps(ipaddress.ip_network(item, strict=False)) for item in networks)
            is_lan = not (_VIRTUAL_INTERFACE.match(device) or address.is_link_local)
            if selected if networks else is_lan:
                result.append((device, address))
    return result


def wsl_hint() -> str:
    """Return what to do in WSL, whose default NAT hides the LAN from a scan; "" on other systems."""
    if "microsoft" not in platform.release().lower():
        return ""
    return "in WSL, set networkingMode=mirrored in .wslconfig, or name the boards: `rpiomega init --host ADDRESS`"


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
    table = files.read(LINUX_ARP_TABLE) or process.run(["/usr/sbin/arp", "-an"], 10).stdout
    # macOS omits leading zeros, and also lists the broadcast address.
    return {
        address: ":".join(octet.zfill(2) for octet in mac.split(":"))
        for address, mac in _ARP_ENTRY.findall(table)
        if mac != "ff:ff:ff:ff:ff:ff" and any(ipaddress.ip_address(address) in network for network in networks)
    }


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
