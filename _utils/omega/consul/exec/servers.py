"""Execution functions for Consul's servers as a group."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from omega.consul import servers as consul_servers
from omega.consul.exec import common
from omega.consul.exec.common import data, seconds

if TYPE_CHECKING:
    from omega.consul.client import Client


def servers(client: Client) -> dict[str, Any]:
    """
    Consul's servers by Raft and autopilot; needs a token with ``operator`` read.

    :return: ``data``: ``servers``, a list of ``{"name", "address", "voter", "leader", "healthy"}``, and ``to_spare``:
        how many more may fail

    CLI Example:

    .. code-block:: bash

        salt master consul.servers
    """
    return data(_shown(consul_servers.read(client)))


def wait_voters(client: Client, names: str | list[str] = "", timeout: float | str = 120) -> dict[str, Any]:
    """
    Wait until every server is a healthy voter, and those named are among them. A restarted server is
    "alive" among the members long before it votes.

    :param names: list, or names with commas between
    :param timeout: seconds
    :return: as ``consul.servers``

    CLI Example:

    .. code-block:: bash

        salt master consul.wait_voters names=pi1,pi2,pi3
    """
    given = ",".join(common.names(names) or ())
    wanted = [name.strip() for name in given.split(",") if name.strip()]
    return data(_shown(consul_servers.wait_good(client, wanted, seconds(timeout))))


def _shown(found: list[consul_servers.Server]) -> dict[str, Any]:
    shown = [
        {name: getattr(server, name) for name in ("name", "address", "voter", "leader", "healthy")} for server in found
    ]
    return {"servers": shown, "to_spare": consul_servers.to_spare(found)}


FUNCTIONS = (
    servers,
    wait_voters,
)
