"""Create the clients that the `swarm` functions and states use, from a minion's configuration and pillar."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from omega.consul import client
from omega.core import pillar as salt_pillar
from omega.swarm.api import SOCKET, Engine
from omega.swarm.record import Store
from omega.swarm.settings import key


def url(opts: dict[str, Any], pillar: dict[str, Any], base_url: str | None = None) -> str:
    """Return the engine's URL: `base_url`, the minion setting `swarm.docker_url`, or the local socket."""
    return base_url or salt_pillar.setting(opts, pillar, "swarm.docker_url") or SOCKET


def engine(opts: dict[str, Any], pillar: dict[str, Any], base_url: str | None = None) -> Engine:
    """Return the Engine of this minion; it connects at the first call."""
    return Engine(url(opts, pillar, base_url))


def store(opts: dict[str, Any], pillar: dict[str, Any], node: str | None = None) -> Store:
    """Return the Store of this minion, or of `node`."""
    return Store(client.from_salt(opts, pillar), node or opts["id"])


def keyring(opts: dict[str, Any], pillar: dict[str, Any], path: str | None = None) -> key.Keyring:
    """Return the Keyring of this minion; see omega.swarm.settings.key.path_of for the default `path`."""
    return key.Keyring(key.path_of(opts, pillar, path))


def of_module(module: Mapping[str, Any]) -> tuple[Callable[..., Engine], Callable[..., Store]]:
    """
    Return the factories `engine(base_url=None)` and `store(node=None)` for a Salt module.

    :param module: the module's globals(), to which Salt's loader adds __opts__ and __pillar__
    """
    return (
        lambda base_url=None: engine(module["__opts__"], module["__pillar__"], base_url),
        lambda node=None: store(module["__opts__"], module["__pillar__"], node),
    )
