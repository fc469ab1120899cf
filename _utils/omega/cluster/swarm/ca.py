"""Rotate the swarm's CA and wait until every node has a certificate from the new CA."""

from __future__ import annotations

import hashlib
import re
from typing import Any

from omega.cluster.swarm import tokens
from omega.cluster.swarm.api import Engine, SwarmEntry, SwarmError
from omega.cluster.swarm.record import SwarmStore
from omega.cluster.swarm.waits import reconnecting
from omega.system.polling import NotYet, until, until_clear

HEARTBEAT_TIMEOUT = 30  # seconds in which a new leader hears from every node that is up
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", re.DOTALL)


def fingerprint(pem: str | None) -> str:
    """Return a short identifier of a CA certificate, half of the SHA-256 of its Base64 text; "" if there is none."""
    found = _CERTIFICATE.search(pem or "")
    return hashlib.sha256("".join(found[1].split()).encode()).hexdigest()[:32] if found else ""


def root_of(attrs: dict[str, Any]) -> str:
    """Return the PEM of the CA that the swarm trusts, from the engine's description of the swarm."""
    return (attrs.get("TLSInfo") or {}).get("TrustRoot") or ""


def down(engine: Engine, timeout: float = HEARTBEAT_TIMEOUT) -> list[str]:
    """
    Return the hostnames of the nodes that are down. A CA rotation cannot finish until they are back or removed.

    A new leader reports every node as "unknown" until its first heartbeat, so this waits up to `timeout` seconds.
    """

    def unknown() -> list[SwarmEntry]:
        return [node for node in engine.nodes() if node.state == "unknown" and not node.ready]

    until_clear(unknown, timeout, retry_on=())
    return sorted(node.hostname or node.id for node in engine.nodes() if not node.ready)


def progress(engine: Engine) -> tuple[bool, str]:
    """Return (finished, description of the progress) of a CA rotation."""
    attrs = engine.cluster()
    nodes = engine.raw_nodes()
    behind = sorted(
        (node.get("Description") or {}).get("Hostname") or node["ID"]
        for node in nodes
        if (node.get("Description") or {}).get("TLSInfo") != attrs.get("TLSInfo")
    )
    if attrs.get("RootRotationInProgress"):
        return False, f"the swarm is still rotating its CA, {_count(nodes, behind)}"
    return not behind, _count(nodes, behind)


def _count(nodes: list[dict[str, Any]], behind: list[str]) -> str:
    text = f"{len(nodes) - len(behind)} of {len(nodes)} nodes have certificates from the current CA"
    return f"{text}, not {', '.join(behind)}" if behind else text


def wait(engine: Engine, timeout: float) -> str:
    """
    Wait until every node has a certificate from the swarm's CA; return the final progress description.

    :raises SwarmError: "refused" after `timeout` seconds
    """

    def finished() -> str:
        done, seen = progress(engine)
        if not done:
            raise NotYet(seen)
        return seen

    hint = "it continues in the background: check it with swarm.ca_status, and apply the states once it has finished"
    late = SwarmError("refused", f"the CA rotation has not finished within {timeout:g} s", hint)
    # The leader is briefly unavailable while it renews its own certificate.
    return until(reconnecting(finished, engine), timeout, failure=late)


def with_new_ca(spec: dict[str, Any]) -> dict[str, Any]:
    """Return the swarm's spec with the request for a rotation, which gives every node a new certificate."""
    config = spec.get("CAConfig") or {}
    return {**spec, "CAConfig": {**config, "ForceRotate": (config.get("ForceRotate") or 0) + 1}}


def rotate_ca(engine: Engine, store: SwarmStore, timeout: float = 600) -> tuple[str, str]:
    """
    Rotate the CA, wait for every node, and publish the new worker token, which contains the CA's digest.

    :return: (old fingerprint, new fingerprint)
    :raises SwarmError: "refused" if the swarm is not the recorded one, a node is down, or `timeout` seconds pass
    :raises ConsulError: Consul is unavailable; nothing has been changed
    """
    if missing := down(engine):
        cause = f"cannot rotate the CA while nodes are down ({', '.join(missing)}), because it would not finish"
        raise SwarmError("refused", cause, "bring them back, or remove them with `rpiomega remove`")
    cluster_id = tokens.recorded_cluster_id(engine, store)
    before = fingerprint(root_of(engine.cluster()))

    with store.hold_rotation() as lock:
        lock.check()
        engine.update_swarm(with_new_ca, what="rotating the CA")
    wait(engine, timeout)
    tokens.publish(engine, store, cluster_id)
    return before, fingerprint(root_of(engine.cluster()))
