"""The contract between the `cloud` commands and a provider.

The provider's tags are the only record of an instance, so nothing can be lost on the workstation. Each instance has a
firewall rule of its own, which opens the SSH port and the tunnel's port, and a disk that is deleted with it.
"""

from __future__ import annotations

import importlib
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal, Protocol

from omega.system.errors import ClassifiedFailure
from rpiomega.errors import NodeError
from rpiomega.output import report
from rpiomega.site.remote import Cloud

PROVIDERS = ("aws", "gcp")
MIN_MEMORY_MB = 900


class CloudError(ClassifiedFailure, NodeError):
    """A request to a provider failed.

    `kind` is ``no_sdk``, ``no_credentials``, ``credentials`` (rejected or expired), ``denied`` (a permission),
    ``policy`` (of an organisation), ``account`` (inactive), ``verification``, ``free_plan``, ``clock``,
    ``unreachable``, ``location``, ``type``, ``image``, ``network``, ``quota``, ``capacity``, ``timeout`` or ``api``.
    """


@dataclass(frozen=True)
class Instance:
    """An instance with this cluster's tag, or the firewall rule that an instance has left behind.

    :param location: the region (AWS) or zone (Google Cloud)
    :param node: the name of the node for which it was created
    :param state: ``ended`` if only its firewall rule is left; then the fields below are empty
    :param id: the provider's ID or name
    :param address: the public IPv4 address; "" until it has one
    :param created: seconds since 1970
    :param expires: when it deletes itself, in seconds since 1970; 0: never
    :param host_key: `InstanceSpec.host_key`
    """

    provider: str
    location: str
    node: str
    state: Literal["starting", "running", "stopped", "ended"]
    id: str = ""
    type: str = ""
    address: str = ""
    created: float = 0.0
    expires: float = 0.0
    host_key: str = ""

    def remaining(self) -> str:
        """Describe the remaining lifetime: ``ends in 7 h``, ``never ends`` or ``overdue``."""
        seconds = self.expires - time.time()
        if not self.expires:
            return "never ends"
        return f"ends in {report.age(seconds)}" if seconds > 0 else "overdue"


@dataclass(frozen=True)
class Offer:
    """The properties that a new instance would have.

    :param architecture: as Debian names it: amd64 or arm64
    :param networks: the private ranges in which it may get its address, in CIDR notation
    """

    architecture: str
    networks: list[str]


@dataclass(frozen=True)
class InstanceSpec:
    """An instance to create.

    :param expires: the end of its lifetime, in seconds since 1970; 0: never
    :param script: a shell script for its first boot, which contains the private half of `host_key`
    :param host_key: the public SSH host key for the first contact, as ``TYPE BASE64``
    """

    node: str
    cloud: Cloud
    expires: float
    ssh_port: int
    script: str = field(repr=False)
    host_key: str


class Driver(Protocol):
    """One provider's instances of one cluster. The methods are thread-safe, and raise CloudError."""

    def preflight(self, cloud: Cloud) -> Offer:
        """Check the credentials, the location, the instance type and the image. Changes nothing."""

    def create(self, spec: InstanceSpec) -> None:
        """Create a node's instance, unless an earlier call has. A refused request leaves nothing behind."""

    def list(self, location: str = "") -> list[Instance]:
        """Return the cluster's instances in one location, by default in all."""

    def delete(self, instance: Instance) -> None:
        """Delete an instance with its disk and firewall rule, and wait until they are gone. Idempotent."""


def load(provider: str, cluster: str, sleep: Callable[[float], object]) -> Driver:
    """Return the driver of a provider.

    :param sleep: pauses between two polls; may raise to cancel a wait
    :raises CloudError: ``no_sdk``; ``no_credentials``; ``credentials`` if they cannot be read
    """
    try:
        return importlib.import_module(f"rpiomega.remote.cloud.{provider}").connect(cluster, sleep)
    except ModuleNotFoundError as error:
        cause = f"the provider {provider} needs the package `{error.name}`"
        hint = f"install rpiomega again with its extra; in its checkout: uv tool install --reinstall '.[{provider}]'"
        raise CloudError("no_sdk", cause, hint) from None
