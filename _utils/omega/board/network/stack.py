"""The desired configuration of an interface, and the base class of the network stacks."""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass, field

from omega.agent.board import Board
from omega.agent.files import File

MARK = "# Written by rpiomega from the site file."
MANUAL_HINT = "set `network.manage: false` in the site file and configure the address yourself"
CONFLICT_HINT = f"change that setting, or {MANUAL_HINT}"
WIFI_HINT = "remove network.wifi from the site file to keep the board's own Wi-Fi settings"


@dataclass(frozen=True)
class WifiSettings:
    """A wireless network. `psk` is the 256-bit key as 64 hexadecimal digits, never the passphrase."""

    ssid: str
    psk: str = field(repr=False)
    country: str = ""


def ip_version(text: str) -> int:
    """Return 4 or 6 for an IP address with an optional prefix, port, scope or server name; 0 for other text."""
    try:
        return ipaddress.ip_interface(re.split(r"[#%]|\]", text.strip().lstrip("["))[0]).version
    except ValueError:
        return 4 if re.fullmatch(r"[\d.]+:\d+", text.strip()) else 0


def is_replaced(cidr: str, config: InterfaceConfig, gateways: set[str]) -> bool:
    """Return whether the static address replaces the existing address `cidr`.

    An IPv4 address is replaced if its network overlaps the new one or contains one of the current default `gateways`.
    Addresses in other networks and all IPv6 addresses are preserved.
    """
    if ip_version(cidr) != 4:
        return False
    network = ipaddress.ip_interface(cidr).network
    return network.overlaps(config.network) or any(
        ip_version(via) == 4 and ipaddress.ip_address(via) in network for via in gateways
    )


@dataclass(frozen=True)
class InterfaceConfig:
    """The desired configuration of an interface. If `wifi` is None, existing wireless settings are preserved."""

    interface: str
    address: str
    prefix: int
    gateway: str
    dns: tuple[str, ...]
    wireless: bool = False
    wifi: WifiSettings | None = None

    @property
    def cidr(self) -> str:
        """Return address/prefix."""
        return f"{self.address}/{self.prefix}"

    @property
    def network(self) -> ipaddress.IPv4Network:
        """Return the network the address is in."""
        return ipaddress.IPv4Interface(self.cidr).network


class NetworkStack:
    """A network stack, which configures interfaces. Its commands are argument lists, which guard.py runs."""

    name = ""

    def __init__(self, board: Board, interface: str):
        self.board = board
        self.interface = interface

    def owns(self) -> bool:
        """Return whether this stack configures the interface now."""
        raise NotImplementedError

    def files(self, config: InterfaceConfig) -> list[File]:
        """Return the desired files."""
        raise NotImplementedError

    def activate(self, config: InterfaceConfig) -> list[list[str]]:
        """Return the commands that activate the files. They may drop the SSH connection."""
        raise NotImplementedError

    def restore(self) -> list[list[str]]:
        """Return the commands that reactivate the old files. Called before the new files are written."""
        raise NotImplementedError

    def restart(self) -> list[list[str]]:
        """Return the commands that restart the stack's service, as a last resort if `restore` yields no address."""
        raise NotImplementedError

    def boot(self) -> list[list[str]]:
        """Return the commands to run after a rollback at boot, before the network starts."""
        return []
