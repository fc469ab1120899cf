"""Sections of the site file for the boards: nodes, network, login and system settings."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from rpiomega.site.backup import NodeBackup
from rpiomega.site.remote import Cloud
from rpiomega.site.values import (
    Address,
    Country,
    Folder,
    Host,
    Interface,
    LabelName,
    LabelValue,
    Locale,
    LocalFile,
    Login,
    Name,
    Package,
    PublicKey,
    Role,
    Section,
    Ssid,
    Timezone,
)


class NodeDocker(Section):
    """Docker settings that override the site's on one node."""

    source: Literal["site", "vendor", "distribution"] = Field("site", description="See `docker.source`.")
    data_root: Folder = Field("", description="See `docker.data_root`; empty: the site's value.")


class SiteNode(Section):
    """
    One board or remote machine. Its key is the host name, the Salt minion ID, and the node name in Consul and Swarm.
    """

    name: Name = ""  # filled from the node's key; not allowed in the file
    host: Host = Field(
        "", description="Current SSH destination, if different from `address`; may be an ssh_config alias."
    )
    address: Address = Field(
        "", description="The node's permanent IPv4 address. Required, except for remote nodes, which get one."
    )
    remote: bool = Field(False, description="The node is outside your network, at the public address of `host`.")
    cloud: Cloud | None = Field(None, description="The node is a cloud instance; implies `remote`.")
    interface: Interface = Field(
        "", description="Interface that gets the address; empty: the interface of the default route."
    )
    roles: list[Role] = Field(
        ["worker"],
        min_length=1,
        description="Either `manager` (1, 3 or 5 nodes) or `worker` in the swarm. Exactly one node is also the Salt "
        "`master`.",
    )
    packages: list[Package] = Field([], description="Additional Debian packages for this node.")
    app_data: Folder = Field(
        "", description="Directory for the data of this node's apps, on a separate disk; empty: /srv/rpiomega-data."
    )
    docker: NodeDocker = NodeDocker()
    backup: NodeBackup = NodeBackup()

    availability: Literal["keep", "active", "pause", "drain"] = Field(
        "keep",
        description="Swarm availability: `active` (accept tasks), `pause` (no new tasks), `drain` (no tasks); `keep`: "
        "unmanaged.",
    )
    labels: dict[LabelName, LabelValue] = Field({}, description="Swarm node labels, for placement constraints.")

    @property
    def is_remote(self) -> bool:
        """Return whether the node joins through the tunnel."""
        return self.remote or self.cloud is not None

    @property
    def destinations(self) -> list[str]:
        """Return the SSH destinations to try, in order. The workstation has no route into the tunnel."""
        if self.is_remote:
            return [self.host]
        return list(dict.fromkeys(filter(None, [self.host, self.address])))


class Wifi(Section):
    """The Wi-Fi network of wireless boards."""

    ssid: Ssid = Field(description="Network name.")
    country: Country = Field("", description="Regulatory domain, which determines the permitted channels.")
    secret_file: LocalFile = Field(
        "",
        description="File with the passphrase or key, mode 0600; RPIOMEGA_WIFI_SECRET overrides it.",
    )


class Network(Section):
    """The network that all nodes share."""

    prefix: int = Field(24, ge=8, le=30, description="Prefix length.")
    gateway: Address | None = Field(None, description="Default gateway; none: keep the board's current gateway.")
    dns: list[Address] = Field([], description="Name servers; empty: the gateway.")
    manage: bool = Field(True, description="Configure static addresses; false: rely on DHCP reservations.")
    wifi: Wifi | None = Field(None, description="Wi-Fi settings, for wireless boards.")
    rollback: int = Field(
        120,
        ge=20,
        le=900,
        description="Seconds after which a board reverts an unconfirmed address change.",
    )


class Users(Section):
    """SSH login: by key, with passwordless `sudo`. Paths are relative to the site file."""

    admin: Login = Field("pi", description="Login user; also gets access to Docker.")
    authorized_keys: list[PublicKey] = Field(
        [], description="The admins' public keys, each the line of a .pub file. Every key is root on all nodes."
    )
    revoked_keys: list[PublicKey] = Field(
        [], description="Public keys that are removed from all nodes. To revoke a key, move its line here for good."
    )
    identity: LocalFile = Field("", description="Private key file; empty: ssh's default.")
    known_hosts: LocalFile = Field("", description="Known hosts file; empty: ssh's default.")
    port: int = Field(22, ge=1, le=65535, description="SSH port.")


class System(Section):
    """Operating system settings. An empty string or `keep` leaves a setting unmanaged."""

    timezone: Timezone = Field("", description="Time zone.")
    locale: Locale = Field("", description="Default locale.")
    swap: Literal["keep", "off", "zram"] = Field(
        "keep", description="`off`: no swap; `zram`: compressed memory. Both reduce SD card wear."
    )
    watchdog: bool = Field(True, description="Arm the hardware watchdog, which restarts a board that hangs.")
    ssh_passwords: Literal["keep", "off"] = Field("keep", description='`"off"` disables SSH password authentication.')
