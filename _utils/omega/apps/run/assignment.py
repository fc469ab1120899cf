"""
Whether an app belongs on this node, for the times when Swarm runs no supervisor there.

The node remembers what Swarm has last told it. That is outdated if the app was restored elsewhere or removed while the
node was off. A worker cannot read the swarm's labels, so the managers copy them to Consul. Reading needs no token,
because a removed node has none. A board that was evicted or replaced does not reach Consul either, and learns its fate
from `omega.board.formula.revisions`.
"""

from __future__ import annotations

import contextlib
import functools
import os
import socket
import time
from typing import Any

from omega.apps.model import naming
from omega.board.formula import revisions
from omega.system import consul_agent, dockerd, files, formats, layout, local_api, service_data

TIMEOUT = 3.0  # seconds; without a leader, Swarm and Consul keep a request waiting
REMOVAL_INTERVAL = 5  # seconds between two questions whether this board was removed


def is_remembered(app: str) -> bool:
    """Return whether Swarm has last wanted an app to run on this node. False for a replicated app."""
    return os.path.exists(_path(app))


def remember(app: str) -> None:
    """Record that a supervisor has started an app on this node."""
    if not is_remembered(app):
        with contextlib.suppress(OSError):  # a full card must not end the supervisor
            files.write(_path(app), "")


def forget(app: str) -> None:
    """Undo `remember`."""
    if is_remembered(app):
        with contextlib.suppress(OSError):  # an app must stop on a read-only card too
            files.remove(_path(app))
            files.sync_folder(os.path.dirname(_path(app)))


def _path(app: str) -> str:
    return f"{layout.APP_VERSIONS}/{app}/assigned"


def revocation(app: str) -> str:
    """Ask the cluster. Return why an app does not belong on this node; "" if it does, or if nobody knows."""
    if _was_board_removed(int(time.monotonic() // REMOVAL_INTERVAL)):
        return "this board was removed from the cluster"
    holders = _holders_in_swarm() or _read_key(consul_agent.DATA_HOLDERS)
    holder = holders.get(naming.label_of(app))
    if holder and holder != socket.gethostname():
        return f"it is on {holder} now"
    key = consul_agent.DEPLOYMENTS + app
    with contextlib.suppress(formats.NewerFormat):  # then the app starts, as it does without Consul
        if formats.DEPLOYMENT_TIME.read(_read_key(key), key).get("present") is False:
            return "it was removed"
    return ""


@functools.lru_cache(maxsize=1)
def _was_board_removed(_period: int) -> bool:
    """Ask the master and the managers. All apps share the answer within one period."""
    own = revisions.read()
    return revisions.was_removed(own, revisions.ask_peers(own))


def publish() -> None:
    """Copy the swarm's data labels to Consul, if this node is a manager and both have a leader."""
    holders = _holders_in_swarm()
    if holders and holders != _read_key(consul_agent.DATA_HOLDERS):
        path = f"/v1/kv/{consul_agent.DATA_HOLDERS}"
        with contextlib.suppress(ConnectionError):
            local_api.request(consul_agent.SOCKET, "PUT", path, TIMEOUT, holders, consul_agent.own_token())


def _holders_in_swarm() -> dict[str, str]:
    """Return {data label: the hostname of its node}; {} unless this node is a manager with a leader."""
    if not dockerd.is_running():
        return {}
    nodes = _get(dockerd.SOCKET, "/nodes") or []
    holders = {}
    # The entry of a replaced card may have the label too, and is down.
    for node in sorted(nodes, key=lambda node: node["Status"]["State"] != "down"):
        hostname = (node.get("Description") or {}).get("Hostname", "")
        for label in filter(service_data.is_node_label, node["Spec"].get("Labels") or {}):
            holders[label] = hostname
    return holders


def _read_key(key: str) -> dict[str, Any]:
    """Return the JSON object of a key, or {}. Not a stale read, which may return a server's last snapshot."""
    value = _get(consul_agent.SOCKET, f"/v1/kv/{key}?raw")
    return value if isinstance(value, dict) else {}


def _get(address: str, path: str) -> Any:
    try:
        response = local_api.request(address, "GET", path, TIMEOUT)
    except ConnectionError:
        return None
    return response.data if response.status == 200 else None
