"""
An app's claim to its address on this node, and the daemon's answer. Both are files in memory.

So a node that boots holds no address until it starts an app, which may have gone to another node meanwhile.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field

from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.board.network import interface
from omega.system import arp, files, layout
from omega.system.errors import Failure
from omega.system.polling import NotYet, TimedOut

DAEMON_LOCK = f"{layout.APP_ADDRESSES}.lock"
SETTINGS = "/etc/rpiomega/addresses.json"  # written by salt/apps/addresses.sls
TIMEOUT = 45.0  # seconds: enough for the address to expire on a former node whose daemon hangs
HINT = "see `rpiomega help names an-app-waits-for-its-address`"
NO_DAEMON = "rpiomega-addresses.service is not running"
NO_LINK = "the node's network is down"


@dataclass(frozen=True)
class AddressClaim:
    """
    What the daemon needs of an app.

    :param ports: {protocol: the ports and ranges that Docker publishes at the address}
    """

    address: str
    needs_lease: bool = False
    ports: dict[str, list[str]] = field(default_factory=dict)
    has_routes: bool = False
    uses_host_network: bool = False

    @classmethod
    def of(cls, version: AppVersion) -> AddressClaim:
        """Return the claim of a version that has an address."""
        ports: dict[str, list[str]] = {}
        for service in version.with_bound_ports().services.values():
            for port in service.get("ports", []):
                if port["host_ip"] == version.address:
                    ports.setdefault(port.get("protocol", "tcp"), []).append(str(port["published"]))
        uses_host_network = any(service.get("network_mode") == "host" for service in version.services.values())
        return cls(version.address, bool(version.replicate), ports, bool(version.forwards), uses_host_network)

    @classmethod
    def combined(cls, claims: Sequence[AddressClaim]) -> AddressClaim:
        """Return one claim for those of the apps that share an address."""
        ports: dict[str, list[str]] = {}
        for claim in claims:
            for protocol, published in claim.ports.items():
                ports.setdefault(protocol, []).extend(published)
        # Such an app may be a proxy, from which the routes of another would take the ports 80 and 443.
        may_serve_web = any(claim.uses_host_network and not claim.has_routes for claim in claims)
        return cls(
            claims[0].address,
            needs_lease=any(claim.needs_lease for claim in claims),
            ports=ports,
            has_routes=any(claim.has_routes for claim in claims) and not may_serve_web,
            uses_host_network=any(claim.uses_host_network for claim in claims),
        )

    @property
    def id(self) -> str:
        """A digest, by which an answer refers to this claim."""
        return naming.digest(asdict(self))


def read(app: str) -> AddressClaim | None:
    """Return the claim of an app, if it has one."""
    text = files.read(_claim_file(app))
    return AddressClaim(**json.loads(text)) if text else None


def read_all() -> dict[str, AddressClaim]:
    """Return the claims by app."""
    apps = sorted(os.path.basename(path) for path in glob.glob(_claim_file("*")))
    return {app: claim for app in apps if (claim := read(app))}


def acquire(version: AppVersion, wait: Callable[[str, Callable[[], bool], float], object]) -> None:
    """
    Claim the address of a version, and wait until this node holds it. A version without one withdraws the claim.

    :param wait: `App.wait`
    :raises Failure: the node has not got the address. The daemon keeps trying
    """
    app = version.name
    if not version.address:
        withdraw(app)
        return

    def is_held() -> bool:
        if cause := _cause(app):
            raise NotYet(cause)
        return True

    files.write(_claim_file(app), json.dumps(asdict(AddressClaim.of(version))))
    with contextlib.suppress(TimedOut):
        wait(f"the address {version.address}", is_held, TIMEOUT)
    if failure := problem(app):
        raise failure


def withdraw(app: str) -> None:
    """Have the daemon close the ports of an app, and remove its address unless another app claims that."""
    files.remove(_claim_file(app))
    files.remove(_answer_file(app))


def answer(app: str, claim: AddressClaim, cause: str) -> bool:
    """Record why this node does not hold a claimed address, or "" if it does. Return whether that is new."""
    text = f"{claim.id}\n{cause}"
    if files.read(_answer_file(app)) == text:
        return False
    files.write(_answer_file(app), text)
    return True


def problem(app: str) -> Failure | None:
    """Return why an app lacks the address that it has claimed."""
    claim = read(app)
    if claim and (cause := _cause(app)):
        hint = "rpiomega apply" if cause == NO_DAEMON else HINT
        return Failure(f"waits for its address {claim.address}: {cause}", hint)
    return None


def probe(address: str, node_address: str) -> str:
    """Return why an app on this node cannot get an address, or "". Changes nothing, and takes up to 5 seconds."""
    try:
        for entry in interface.addresses():
            if entry.address == address:  # an app has it if it is shared, or after an interrupted deployment
                return "" if entry.is_of_app else "the node already uses it"
        lan = interface.find(node_address)
        if not lan:
            return NO_LINK
        holders = arp.probe(lan.name, lan.mac, [address], stop_early=True)
    except OSError as error:
        return f"cannot send ARP packets: {error.strerror}"
    return f"it is in use by {holders[address]}" if holders else ""


def _cause(app: str) -> str:
    claim = read(app)
    if not claim:  # the fence has withdrawn it, and lets no container start
        return ""
    if not files.locked(DAEMON_LOCK):
        return NO_DAEMON
    answered, _, cause = (files.read(_answer_file(app)) or "").partition("\n")
    return cause if answered == claim.id else "it is being probed"


def _claim_file(app: str) -> str:
    return f"{layout.APP_ADDRESSES}/{app}"


def _answer_file(app: str) -> str:
    return f"{layout.APP_RUNTIME}/{app}/address"
