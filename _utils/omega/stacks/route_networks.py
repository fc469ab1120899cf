"""
The networks between Traefik and each routed stack: create them, and keep Traefik attached.

A change of its networks restarts Traefik, on one manager at a time. It therefore leaves the network of a removed stack
only when it must join another.
"""

from __future__ import annotations

import contextlib
from collections.abc import Container, Iterable
from typing import Any

from omega.cluster.swarm import overlay_mtu
from omega.cluster.swarm.api import Engine, SwarmError
from omega.stacks.routing import SERVICE
from omega.system.dockerd import STACK_NAME
from omega.system.routes import INGRESS_STACK, STACK_NETWORK_PREFIX

Spec = dict[str, Any]


def with_current(spec: Spec, engine: Engine) -> Spec:
    """Return Traefik's spec from its compose file with the stacks' networks that any service has now."""
    return _with_networks(spec, _names(engine), _targets(service["Spec"] for service in engine.services()))


def is_attached(engine: Engine, name: str) -> bool:
    """Return whether Traefik's spec has this network."""
    return engine.network_id(name) in _targets([engine.inspect_service(SERVICE)["Spec"]])


def attach(engine: Engine, name: str, mtu: int) -> None:
    """Create a network, and start the update of Traefik. Hold the ingress's lock until a service uses the network."""
    names = _names(engine)
    if name not in names.values():
        # With this label, the removal of the ingress removes it.
        request = {"Name": name, "Driver": "overlay", "Labels": {STACK_NAME: INGRESS_STACK}}
        engine.create_network(overlay_mtu.with_default(request, mtu))
        names = _names(engine)
    specs = [service["Spec"] for service in engine.services()]
    for unused in names.keys() - _targets(specs):
        if names[unused] != name:
            with contextlib.suppress(SwarmError):  # a task may still be stopping; the next call tries again
                engine.remove("networks", unused)
    used = _targets(spec for spec in specs if spec["Name"] != SERVICE)
    used.update(identity for identity in names if names[identity] == name)
    engine.update_service(SERVICE, lambda spec: _with_networks(spec, names, used))


def _names(engine: Engine) -> dict[str, str]:
    """Return {ID: name} of the stacks' networks."""
    networks = engine.listed("networks", {"label": f"{STACK_NAME}={INGRESS_STACK}"})
    return {network["Id"]: network["Name"] for network in networks if network["Name"].startswith(STACK_NETWORK_PREFIX)}


def _targets(specs: Iterable[Spec]) -> set[str]:
    """Return the IDs of the networks that these services have."""
    return {item["Target"] for spec in specs for item in spec["TaskTemplate"].get("Networks") or []}


def _with_networks(spec: Spec, names: dict[str, str], used: Container[str]) -> Spec:
    """Return Traefik's spec with exactly those of the stacks' networks whose IDs are in `used`."""
    fixed = [item for item in spec["TaskTemplate"]["Networks"] if item["Target"] not in names]
    of_stacks = [{"Target": identity} for identity in sorted(names) if identity in used]
    return {**spec, "TaskTemplate": {**spec["TaskTemplate"], "Networks": fixed + of_stacks}}
