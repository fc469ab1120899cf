"""The contract between the stand-in of a provider's API and the machines behind it."""

from __future__ import annotations

from pathlib import Path
from typing import Protocol


class Backend(Protocol):
    """Runs the machines behind a stand-in. The methods are thread-safe."""

    network: str  # the CIDR that the stand-in reports as the instances' subnet

    def boot(self, provider: str, instance_id: str, script: str, open_ports: list[str]) -> str:
        """Start a machine, and return its public IPv4 address at once, before the machine has booted.

        :param script: the shell script for its first boot
        :param open_ports: the ports that the provider's firewall opens, such as ``22/tcp``
        """

    def is_off(self, instance_id: str) -> bool:
        """Return whether a machine has powered itself off or was removed. Called at each API request."""

    def destroy(self, instance_id: str) -> None:
        """Remove a machine."""


class StandIn(Protocol):
    """A provider's API on the loopback interface, as `ec2.serve` and `gce.serve` return it."""

    url: str

    def environment(self, folder: Path) -> dict[str, str]:
        """Write fake credentials to `folder`, and return the variables that direct a driver to the stand-in."""

    def close(self) -> None:
        """Stop the server. The machines keep running."""
