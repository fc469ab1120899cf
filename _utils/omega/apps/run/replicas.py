"""
What other programs know of a manager's replication daemon (`omega.replication`): its files, its status and its API.

The API is one JSON line in each direction, over TLS with the certificates of the Consul agents.
"""

from __future__ import annotations

import glob
import json
import math
import os
import select
import socket
import ssl
import time
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Optional

from omega.apps.run import lease
from omega.system import files, layout, rfc3339, schema, units
from omega.system.errors import ClassifiedFailure
from omega.system.schema import Name, Timestamp

PORT = 5492  # replication.port in salt/rpiomega/defaults.yaml
SETTINGS = "/etc/rpiomega/replication.json"  # node: this node's name; managers: {name: address}
STATUS = "/run/rpiomega/replication.json"
CERTIFICATES = "/etc/rpiomega/consul/tls"
AUTO = "auto"  # these two are the modes of `AppVersion.replicate`
MANUAL = "manual"
NOTHING_MISSING = "no changes are missing"
CONNECT_TIMEOUT = 5.0  # seconds
STATUS_LIFETIME = 60.0  # seconds
UPGRADE_HINT = "bring all managers to the same release: rpiomega apply"
# A request may take hours. With these options it fails two minutes after the peer has lost its power (tcp(7)).
_KEEPALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 5, "TCP_USER_TIMEOUT": 120_000}


class ReplicationError(ClassifiedFailure):
    """`kind`: unreachable (a daemon), consul, pool, busy (a deployment), or refused."""


@dataclass(frozen=True)
class Loss:
    """
    The Unix times between which an app's changes, if it made any, are only on `node`, its former primary.

    `until` is the takeover: a primary that is only cut off keeps writing until its lease ends, just before.
    """

    node: Name
    since: Timestamp
    until: Timestamp

    def describe(self) -> str:
        """Return a phrase with both times in this machine's zone, and with their dates if those differ."""
        since = time.localtime(self.since)
        until = time.localtime(math.ceil(self.until))
        pattern = "%H:%M:%S" if since[:3] == until[:3] else "%Y-%m-%d %H:%M:%S"
        start = time.strftime(pattern, since)
        if since.tm_zone != until.tm_zone:
            start += f" {since.tm_zone}"
        return f"changes from {start} to {time.strftime(pattern, until)} {until.tm_zone} may be missing"

    def hint(self, app: str) -> str:
        """Return how to get the changes. Only the former primary knows whether there are any."""
        return f"once {self.node} works again, it shows any such changes: rpiomega kept ls {app}"


@dataclass(frozen=True)
class ReplicaState:
    """
    A replicated app, as one manager sees it. Ages are in seconds.

    :param epoch: increases with each change of the primary
    :param leased: this node is the primary, and has the data and the lease
    :param copy_age: on the primary and the standby: since the standby's copy was last known to be complete
    :param problem: on the primary: why the last copy failed, or the standby could not run the app; on the standby: why
        it would not take over by itself
    :param failover_age: since the primary has taken over, unless that was a planned move
    :param kept: the read-only snapshots on this node with writes that the app no longer has
    :param loss: of that failover; None if it has lost nothing. Only the primary learns that afterwards
    :param takeover_in: during a failover that needs no help: seconds until the standby starts the app; 0 while it does
    :param override: this node is the primary on the owner's word, without a quorum
    """

    epoch: int = 0
    primary: Name = ""
    standby: Name = ""
    leased: bool = False
    copy_age: Optional[float] = None
    problem: str = ""
    failover_age: Optional[float] = None
    kept: list[Name] = field(default_factory=list)
    loss: Optional[Loss] = None
    takeover_in: Optional[float] = None
    override: bool = False

    @property
    def forecast(self) -> str:
        """When the app will answer again, as a phrase; "" unless it is failing over."""
        if self.takeover_in is None:
            return ""
        return "back in about a minute" if self.takeover_in < 75 else "back in a few minutes"


@dataclass(frozen=True)
class PoolState:
    """The status of a manager. `problem`: why it takes no part; `used`: the share of its pool."""

    problem: str = ""
    used: float = 0.0
    apps: dict[Name, ReplicaState] = field(default_factory=dict)


def newest(pools: Mapping[str, PoolState]) -> dict[str, ReplicaState]:
    """Return the most current state of each replicated app among the managers', preferably that of its primary."""
    apps = {app for pool in pools.values() for app in pool.apps}
    states = {app: _newest_state(pools, app) for app in sorted(apps)}
    return {app: state for app, state in states.items() if state.primary}


def on_standby(pools: Mapping[str, PoolState], app: str) -> ReplicaState:
    """Return what the standby of an app of `newest` reports of it; an empty state if it reports nothing."""
    standby = _newest_state(pools, app).standby
    return pools.get(standby, PoolState()).apps.get(app, ReplicaState())


def _newest_state(pools: Mapping[str, PoolState], app: str) -> ReplicaState:
    reports = {node: pool.apps[app] for node, pool in pools.items() if app in pool.apps}

    def rank(node: str) -> tuple[int, bool, bool]:
        state = reports[node]
        return state.epoch, node == state.primary, node == state.standby

    return reports[max(reports, key=rank)]


def read_status() -> PoolState | None:
    """Return this node's status; None if the node is not set up for replication."""
    return read_status_file() if os.path.exists(SETTINGS) else None


def read_status_file() -> PoolState:
    """Return what the daemon has last written. Any user may read it."""
    written, status = json.loads(files.read(STATUS) or "[null, null]")
    if written is None or lease.now() - written > STATUS_LIFETIME:
        return PoolState("rpiomega-replication is not running")
    for app in status["apps"].values():  # an age must not understate what a takeover loses
        if app["copy_age"] is not None:
            app["copy_age"] += lease.now() - written
    state: PoolState = schema.decode(PoolState, status, STATUS, strict=False)
    return state


def live_volume(app: str) -> str:
    """Return the path of an app's writable subvolume; "" unless this node is or was just its primary."""
    return max(glob.glob(f"{layout.POOL}/{app}/live-*"), default="")


def primaries() -> list[str]:
    """Return the apps that have a `live_volume` on this node."""
    return [path.split("/")[-2] for path in glob.glob(f"{layout.POOL}/*/live-*")]


def is_mounted(app: str) -> bool:
    """Return whether an app's folder is its subvolume. Each subvolume has a device number of its own."""
    return bool(live_volume(app)) and os.path.ismount(f"{layout.APP_DATA}/{app}")


def versions() -> list[str]:
    """Return the text of each `AppVersion` that belongs to a snapshot in this node's pool."""
    return list(filter(None, map(files.read, glob.glob(f"{layout.POOL}/*/version-*"))))


def settings() -> dict[str, Any]:
    """Return the content of SETTINGS. Raise ReplicationError if this node has none."""
    if not (text := files.read(SETTINGS)):
        hint = "set `replication.size` in the site file, and run `rpiomega apply`"
        raise ReplicationError("refused", "this node has no pool", hint)
    return dict(json.loads(text))


def tls_context(protocol: Any) -> ssl.SSLContext:
    """Return the context of a client or server. Each connection gets its own, because an eviction replaces the CA."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # `call` would take one for the response
    context.load_verify_locations(f"{CERTIFICATES}/ca.pem")
    context.load_cert_chain(f"{CERTIFICATES}/cert.pem", f"{CERTIFICATES}/key.pem")
    return context


def keep_alive(channel: socket.socket) -> None:
    """Make a connection fail if its peer disappears."""
    channel.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _KEEPALIVE.items():
        channel.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


def call(
    node: str, operation: str, app: str, timeout: float | None = None, stream: Iterable[bytes] = (), **arguments: Any
) -> Any:
    """
    Run an operation of `omega.replication.daemon.Daemon.execute` for an app on a manager, and return its result.

    :param node: "" for this node
    :param timeout: seconds for the response; None: as long as the peer is alive
    :param stream: sent after the request, as blocks with a length of four bytes. An empty block marks the end
    :raises ReplicationError: the operation has failed, or the daemon is unreachable
    """
    site = settings()
    node = node or site["node"]
    source = (site["managers"][site["node"]], 0)
    if node not in site["managers"]:
        raise ReplicationError("refused", f"{node} is not a manager", "replicated apps run only on managers")
    try:
        with socket.create_connection((site["managers"][node], PORT), CONNECT_TIMEOUT, source) as plain:
            keep_alive(plain)
            channel = tls_context(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(plain, server_hostname=node)
        with channel, channel.makefile("rb") as reader:
            channel.settimeout(timeout)
            channel.sendall(json.dumps([operation, app, arguments]).encode() + b"\n")
            for block in stream:
                if select.select([channel], [], [], 0)[0]:  # an early response says why the peer wants no more
                    break
                channel.sendall(len(block).to_bytes(4, "big") + block)
            response = json.loads(reader.readline())
    except (OSError, ValueError) as error:
        cause = getattr(error, "strerror", None) or ("timed out" if isinstance(error, OSError) else "connection closed")
        raise ReplicationError("unreachable", f"{node} does not respond ({cause})", "rpiomega status") from None
    if "error" in response:
        raise ReplicationError(*response["error"])
    return response["result"]


@dataclass(frozen=True)
class Replicas:
    """The status of each manager that responds and has a pool. `asked`: the Unix time before the first query."""

    pools: dict[str, PoolState] = field(default_factory=dict)
    asked: float = field(default_factory=time.time)

    @property
    def apps(self) -> dict[str, ReplicaState]:
        """The replicated apps by name."""
        return newest(self.pools)

    def standby_copy(self, app: str) -> float | None:
        """Return the age in seconds of the copy that an app's standby reports; None if it reports none."""
        return on_standby(self.pools, app).copy_age

    def leaving(self, nodes: Collection[str]) -> list[str]:
        """Return the apps whose primary is one of these nodes, and that could run elsewhere."""
        apps = {app: state for app, state in self.apps.items() if state.primary in nodes}
        return sorted(app for app, state in apps.items() if state.leased or self.standby_copy(app) is not None)

    def describe_loss(self, app: str) -> str:
        """Describe what an app loses if its standby takes over now."""
        state = self.apps[app]
        # The query of a dead primary times out long after the standby has answered.
        copied = self.asked - (self.standby_copy(app) or 0.0)
        when = rfc3339.local(copied)
        age = units.short_age(time.time() - copied)
        return (
            f"{app} starts on {state.standby} with its data as of {when} ({age} ago); "
            f"later writes are only on the card of {state.primary}"
        )
