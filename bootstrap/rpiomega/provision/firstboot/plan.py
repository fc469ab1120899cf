"""The settings of a node's first boot, taken from the site file: the same for cloud-init and for the script."""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass, field
from pathlib import Path

from rpiomega.errors import NodeError
from rpiomega.node.network.stack import Wifi
from rpiomega.provision.static_address import wifi_settings
from rpiomega.site import Node, Site

# Groups of Raspberry Pi OS's first account (pi-gen, stage2/01-sys-tweaks); those that an image lacks are skipped.
GROUPS = ("adm", "dialout", "cdrom", "audio", "users", "sudo", "video", "games", "plugdev", "input", "gpio", "spi",
          "i2c", "netdev", "render")  # fmt: skip

PORT = "/etc/ssh/sshd_config.d/20-rpiomega-port.conf"

_KEY = re.compile(r"(ssh-(ed25519|rsa)|ecdsa-sha2-\S+|sk-\S+) [A-Za-z0-9+/=]+( [^\r\n]*)?")


@dataclass(frozen=True)
class Plan:
    """A node's first boot. `wifi` has the derived key, not the passphrase; None means cable."""

    name: str
    user: str
    keys: list[str]
    interface: str
    address: str = ""
    prefix: int = 24
    gateway: str = ""
    dns: list[str] = field(default_factory=list)
    wifi: Wifi | None = field(default=None, repr=False)
    timezone: str = ""
    locale: str = ""
    port: int = 22  # of sshd

    @property
    def static(self) -> bool:
        """Return whether the board gets a static address, not one from DHCP."""
        return bool(self.address)


def make(site: Site, node: Node, base: Path, key_file: Path | None = None) -> Plan:
    """Return the plan of a node; `base` is the site file's folder. Raise NodeError if a key or setting is missing."""
    if ipaddress.ip_address(node.address).is_loopback:
        cause = f"its address {node.address} is a loopback address"
        raise NodeError(cause, "give it one of your network in the site file", "firstboot")
    network = site.network
    interface = node.interface or ("wlan0" if network.wifi else "eth0")
    wireless = interface.startswith("wl")  # systemd.net-naming-scheme(7), and the kernel's own wlan0
    if wireless and not network.wifi:
        cause = f"its interface {interface} is wireless, and the site file has no network.wifi"
        raise NodeError(cause, "add network.wifi, or name the cable's `interface`", "firstboot")
    wifi = wifi_settings(site, base) if wireless else None
    # Without a gateway or name server a static address would cut the board off from its packages.
    static = network.manage and bool(network.gateway) and bool(network.dns)
    return Plan(
        name=node.name,
        user=site.users.admin,
        keys=public_keys(site, base, key_file),
        interface=interface,
        address=node.address if static else "",
        prefix=network.prefix,
        gateway=str(network.gateway or ""),
        dns=list(network.dns),
        wifi=wifi,
        timezone=site.system.timezone,
        locale=site.system.locale,
        port=site.users.port,
    )


def public_keys(site: Site, base: Path, key_file: Path | None) -> list[str]:
    """Return the owner's public keys: `key_file`, else the one beside users.identity, else the usual ones."""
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
            raise NodeError(cause, "name your public key with --key FILE", "firstboot") from None
        if "PRIVATE KEY" in text:
            raise NodeError(f"{path} is a private key", f"give the public one: {path}.pub", "firstboot")
        found = [line.strip() for line in text.splitlines() if _KEY.fullmatch(line.strip())]
        if found:
            return found
        raise NodeError(f"{path} contains no SSH public key", "make one with `ssh-keygen -t ed25519`", "firstboot")
    looked = ", ".join(str(path) for path in candidates)
    raise NodeError(f"no public key (looked for {looked})", "make one with `ssh-keygen -t ed25519`, or --key FILE",
                    "firstboot")  # fmt: skip
