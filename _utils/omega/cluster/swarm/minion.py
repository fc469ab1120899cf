"""Create the clients of the swarm's code: from a minion's configuration and pillar, or from the node's files."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from omega.cluster.consul import client
from omega.cluster.swarm.api import SOCKET, Engine
from omega.cluster.swarm.record import SwarmStore
from omega.system import pillar as salt_pillar


def url(opts: dict[str, Any], pillar: dict[str, Any]) -> str:
    """Return the engine's URL: the minion setting `swarm.docker_url`, or the local socket."""
    return salt_pillar.setting(opts, pillar, "swarm.docker_url") or SOCKET


def of_node() -> tuple[Engine, SwarmStore]:
    """Return this node's Engine and Store, without Salt. Raise ConsulError."""
    name, token = client.read_identity()
    return Engine(SOCKET), SwarmStore(client.connect(token=token), name)


def of_module(module: Mapping[str, Any]) -> tuple[Callable[[], Engine], Callable[[], SwarmStore]]:
    """
    Return the factories of this minion's Engine and Store for a Salt module.

    :param module: the module's globals(), to which Salt's loader adds __opts__ and __pillar__
    """

    def engine() -> Engine:
        return Engine(url(module["__opts__"], module["__pillar__"]))

    def store() -> SwarmStore:
        return SwarmStore(client.from_salt(module["__opts__"], module["__pillar__"]), module["__opts__"]["id"])

    return engine, store
