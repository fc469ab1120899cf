"""A node's first boot settings, derived from the site file. Both cloud-init and firstrun.sh use them."""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass, field
from pathlib import Path

from rpiomega.errors import NodeError
from rpiomega.node.network.stack import Wifi
from rpiomega.provision.static_address import wifi_settings
from rpiomega.site import Node, Site

# Groups of Raspberry Pi OS's first account (pi-gen, stage2/01-sys-tweaks); missing groups are skipped.
GROUPS = ("adm", "dialout", "cdrom", "audio", "users", "sudo", "video", "games", "plugdev", "input", "gpio", "spi",
          "i2c", "netdev", "render")  # fmt: skip

SSHD_PORT_FILE = "/etc/ssh/sshd_config.d/20-rpiomega-port.conf"

_PUBLIC_KEY = re.compile(r"(ssh-(ed25519|rsa)|ecdsa-sha2-\S+|sk-\S+) [A-Za-z0-9+/=]+( [^\r\n]*)?")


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
    :param key_file: SSH public key to authorize; see `public_keys`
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
        keys=public_keys(site, base, key_file),
        interface=interface,
        address=node.address if static else "",
        prefix=network.prefix,
        gateway=str(network.gateway or ""),
        dns=list(network.dns),
        wifi=wifi,
        port=site.users.port,
    )


def public_keys(site: Site, base: Path, key_file: Path | None) -> list[str]:
    """Return the SSH public keys in `key_file`, in the .pub file of users.identity, or in the first default key."""
    identity = site.users.identity
    if key_file:
        candidates = [key_file]
    elif identity:
        candidates = [Path(f"{(base / Path(identity).expanduser())}.pub")]
    else:
        home = Path.home() / ".ssh"
        candidates = [home / name for name in ("id_ed25519.pub", "id_ecdsa.pub", "id_rsa.pub")]
    for path in candidates:
        try:
            text = path.read_text(encoding="utf-8", errors="replace")
        except FileNotFoundError:
            continue
        except OSError as error:
            cause = f"{path} cannot be read: {error.strerror}"
            raise NodeError(cause, "select a public key with --key FILE", "firstboot") from None
        if "PRIVATE KEY" in text:
            raise NodeError(f"{path} is a private key", f"use the public key {path}.pub", "firstboot")
        keys = [line.strip() for line in text.splitlines() if _PUBLIC_KEY.fullmatch(line.strip())]
        if keys:
            return keys
        raise NodeError(f"{path} contains no SSH public key", "generate one with `ssh-keygen -t ed25519`", "firstboot")
    tried = ", ".join(str(path) for path in candidates)
    raise NodeError(f"no public key (tried {tried})", "generate one with `ssh-keygen -t ed25519`, or use --key FILE",
                    "firstboot")  # fmt: skip
