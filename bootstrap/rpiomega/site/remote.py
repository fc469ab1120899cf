"""Sections of the site file for remote nodes: cloud instances and the tunnel."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from omega.board.network import wireguard
from rpiomega.site.values import InstanceType, Lifetime, OptionalSubnet, Region, Section, Zone

SECONDS = {"m": 60, "h": 3600, "d": 86400}


class Cloud(Section):
    """The instance that `rpiomega cloud up` creates for a node. Changes apply to the next instance."""

    provider: Literal["aws", "gcp"] = Field(description="Amazon EC2 or Google Compute Engine.")
    region: Region = Field("", description="Required for `aws`, such as `eu-central-1`.")
    zone: Zone = Field("", description="Required for `gcp`, such as `europe-west3-a`.")
    type: InstanceType = Field(description="Instance type or machine type, with at least 1 GB of memory.")
    lifetime: Lifetime = Field(description="Time after which the instance deletes itself, with its disk.")
    spot: bool = Field(False, description="Use spare capacity, which the provider may reclaim at any time.")
    disk_gb: int = Field(20, ge=10, le=2000, description="Size of the disk in GB.")

    @property
    def location(self) -> str:
        """Return the region (AWS) or the zone (Google Cloud)."""
        return self.region or self.zone

    @property
    def lifetime_seconds(self) -> int:
        """Return the lifetime in seconds; 0 for `forever`."""
        return 0 if self.lifetime == "forever" else int(self.lifetime[:-1]) * SECONDS[self.lifetime[-1]]


class Wireguard(Section):
    """The tunnel to the remote nodes. It exists only while the cluster has one."""

    network: OptionalSubnet = Field(
        "",
        description="Range for the remote nodes' addresses; empty: [outside the LAN](states.md#address-ranges). Set it "
        "before the first joins.",
    )
    mtu: int = Field(
        wireguard.DEFAULT_MTU,
        ge=1280,
        le=1440,
        description="MTU of the tunnel in bytes. Containers in overlay networks get 50 bytes less.",
    )
