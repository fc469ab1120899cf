"""Find overlay networks whose MTU is too large for the tunnel to remote nodes, and re-create the routing mesh's."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from omega.cluster.consul import lock as consul_lock
from omega.cluster.swarm import overlay_mtu
from omega.cluster.swarm.api import Engine, SwarmError
from omega.cluster.swarm.overlay_mtu import OversizedNetwork
from omega.cluster.swarm.record import PREFIX, SwarmStore
from omega.system.polling import NotYet, until

LOCK = PREFIX + "ingress-lock"
# The removed network's settings, until the new network exists. Without this key, a missing ingress network is the
# owner's choice.
REMOVED = PREFIX + "ingress-removed"
TIMEOUT = 60.0  # seconds; each engine releases its part of the old network in the background
_VXLAN_IDS = "com.docker.network.driver.overlay.vxlanid_list"  # allocated by the swarm


def oversized_networks(engine: Engine, remote: Collection[str], mtu: int) -> list[OversizedNetwork]:
    """Return the result of `omega.cluster.swarm.overlay_mtu.oversized` for a manager's engine."""
    return overlay_mtu.oversized(engine.listed("networks", {"scope": "swarm"}), engine.services(), remote, mtu)


def adjust_ingress_mtu(engine: Engine, store: SwarmStore, mtu: int, test: bool = False) -> dict[str, int] | None:
    """
    Re-create the ingress network if its MTU is too large and no service uses it, or finish an interrupted attempt.

    All managers may call this concurrently; each returns only when the network exists again.

    :param mtu: the tunnel's MTU in bytes
    :param test: only return the change
    :return: the change of the MTU as {"old", "new"}, or None
    :raises SwarmError: "refused" if the network cannot be removed or created in time
    """
    network = _replaceable(engine, store, mtu)
    if network and not test:
        with consul_lock.hold(store.client, LOCK, store.node, wait=2 * TIMEOUT) as lock:
            network = _replaceable(engine, store, mtu)  # another manager may have been faster
            if network:
                lock.check()
                store.client.put(REMOVED, network)
                _replace(engine, network, mtu)
                store.client.delete(REMOVED)
    return {"old": overlay_mtu.of_network(network), "new": mtu} if network else None


def _current(engine: Engine) -> dict[str, Any] | None:
    return next((item for item in engine.listed("networks", {"scope": "swarm"}) if item.get("Ingress")), None)


def _replaceable(engine: Engine, store: SwarmStore, mtu: int) -> dict[str, Any] | None:
    """Return the description of the ingress network that must be replaced now, or None."""
    network = _current(engine)
    if network is None:
        removed = store.client.get(REMOVED)
        return removed.document() if removed else None
    oversized = overlay_mtu.oversized([network], engine.services(), (), mtu)
    return network if oversized and not oversized[0].services else None


def _replace(engine: Engine, old: dict[str, Any], mtu: int) -> None:
    options = {key: value for key, value in (old.get("Options") or {}).items() if key != _VXLAN_IDS}
    request = {key: old.get(key) for key in ("Name", "Driver", "Ingress", "IPAM", "Labels")}
    request["Options"] = {**options, overlay_mtu.OPTION: str(mtu)}

    def replaced() -> bool:
        network = _current(engine)
        if network is None:
            engine.create_network(request)
        elif network["Id"] == old["Id"]:
            engine.remove("networks", network["Id"])
        elif overlay_mtu.of_network(network) <= mtu:  # the options appear once the swarm has allocated the network
            return True
        raise NotYet("the new network is not ready")

    failure = SwarmError("refused", f"cannot re-create the network {old['Name']}", "apply the states again")
    until(replaced, TIMEOUT, retry_on=SwarmError, failure=failure)
