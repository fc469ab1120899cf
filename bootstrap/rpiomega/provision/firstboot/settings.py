"""A node's first boot settings, derived from the site file. Both cloud-init and firstrun.sh use them."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass, field
from pathlib import Path

from rpiomega.errors import NodeError
from rpiomega.node.network.stack import Wifi
from rpiomega.provision.admins import first_boot_keys
from rpiomega.provision.static_address import wifi_settings
from rpiomega.site import Node, Site

# Groups of Raspberry Pi OS's first account (pi-gen, stage2/01-sys-tweaks); missing groups are skipped.
GROUPS = ("adm", "dialout", "cdrom", "audio", "users", "sudo", "video", "games", "plugdev", "input", "gpio", "spi",
          "i2c", "netdev", "render")  # fmt: skip

SSHD_PORT_FILE = "/etc/ssh/sshd_config.d/20-rpiomega-port.conf"


@dataclass(frozen=True)
class FirstBoot:
    """First boot settings. `wifi` holds the derived key, not the passphrase, and is None for Ethernet."""

    name: str
    user: str
    keys: list[str]
    interface: str
    address: str = ""
    prefix: int = 24
    gateway: str = ""
    dns: list[str] = field(default_factory=list)
    wifi: Wifi | None = field(default=None, repr=False)
    port: int = 22  # of sshd

    @property
    def static(self) -> bool:
        """Return whether the board gets a static address rather than a DHCP lease."""
        return bool(self.address)


def for_node(site: Site, node: Node, base: Path, key_file: Path | None = None) -> FirstBoot:
    """Return a node's first boot settings.

    :param base: directory of the site file
    :param key_file: SSH public key to authorize; see `first_boot_keys`
    :raises NodeError: a key or setting is missing or unusable
    """
    if ipaddress.ip_address(node.address).is_loopback:
        cause = f"{node.address} is a loopback address"
        raise NodeError(cause, "set an address in your network in the site file", "firstboot")
    network = site.network
    interface = node.interface or ("wlan0" if network.wifi else "eth0")
    wireless = interface.startswith("wl")  # systemd.net-naming-scheme(7), and the kernel's own wlan0
    if wireless and not network.wifi:
        cause = f"{interface} is wireless, but the site file has no network.wifi"
        raise NodeError(cause, "add network.wifi, or set the node's `interface` to an Ethernet port", "firstboot")
    wifi = wifi_settings(site, base) if wireless else None
    # Without a gateway or name server a static address would cut the board off from its packages.
    static = network.manage and bool(network.gateway) and bool(network.dns)
    return FirstBoot(
        name=node.name,
        user=site.users.admin,
        keys=first_boot_keys(site, base, key_file),
        interface=interface,
        address=node.address if static else "",
        prefix=network.prefix,
        gateway=str(network.gateway or ""),
        dns=list(network.dns),
        wifi=wifi,
        port=site.users.port,
    )
