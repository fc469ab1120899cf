"""Sections of the site file for node maintenance: time, journal, unattended upgrades, replication and caches."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from rpiomega.site.values import Image, Mirror, PackagePattern, Section, Size, TimeOfDay, TimeServer, TimeWindow


class Time(Section):
    """Time synchronization. The time zone is in `system`."""

    servers: list[TimeServer] = Field([], description="NTP servers; empty: the distribution's.")


class JournalSection(Section):
    """The systemd journal."""

    storage: Literal["keep", "volatile", "persistent"] = Field(
        "persistent",
        description="`persistent`: survives a crash; `volatile`: in memory, which spares the card; `keep`: unmanaged.",
    )
    max_use: Size = Field("", description="Maximum size; empty: systemd's default.")


class Upgrades(Section):
    """Unattended upgrades, one node at a time."""

    security: bool = Field(True, description="Install security updates daily, except for Docker and Salt.")
    start: TimeOfDay = Field("02:00", description="Start time of the first node, in its time zone.")
    gap: int = Field(30, ge=5, le=1440, description="Minutes between the start times of consecutive nodes.")
    reboot: bool = Field(
        False, description="Reboot when an update requires it, provided that all managers are reachable."
    )
    hold: list[PackagePattern] = Field([], description="Additional packages to exclude.")


class Updates(Section):
    """Unattended updates of the apps that have `x-update: auto`, or were deployed with `--update auto`."""

    window: TimeWindow = Field(
        "05:30-06:30", description="When an update may begin, in the master's time zone. Equal times: all day."
    )
    min_age: int = Field(3, ge=0, le=90, description="Days for which the cluster must have known a new image.")


class Replication(Section):
    """A btrfs pool on each manager, for the apps of `rpiomega deploy --replicate`. Experimental."""

    size: Size = Field("", description="Size of each pool, such as `8G`; it can only grow. Empty: no replication.")
    # With more, a single failed copy would exceed `omega.system.limits.COPY_AGE`, and prevent a failover.
    interval: int = Field(60, ge=10, le=120, description="Seconds between two copies. Below 60, use SSDs, not cards.")


class Cache(Section):
    """Download caches on the master. Nodes bypass them while the master is down."""

    packages: bool = Field(False, description="Cache Debian packages (apt-cacher-ng, port 3142).")
    images: bool = Field(False, description="Cache Docker Hub images (pull-through registry, port 5000).")
    image: Image | None = Field(None, description="Run the cache from this image; none: Debian's docker-registry.")
    upstream: Mirror = Field("https://registry-1.docker.io", description="Upstream registry.")
