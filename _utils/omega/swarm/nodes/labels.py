"""
The spec that a node of the swarm gets: pure functions from a decoded spec to the new one.

Labels of our own record on the node itself what an earlier run did there, so every manager knows it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any

from omega.core.service_data import MISSING, is_node_label
from omega.site import nodes as site_nodes

if TYPE_CHECKING:
    from omega.swarm.api import Node

GIVEN = "rpiomega.given"  # names of the labels that the site file gave, separated by spaces
HELD = "rpiomega.held"  # "<availability now>:<availability before>" of a node this project holds back
MAINTENANCE = "rpiomega.maintenance"  # the NodeID of a node in maintenance: see omega.swarm.maintenance
OWN = (GIVEN, HELD, MAINTENANCE)
ACTIVE, PAUSE, DRAIN, KEEP = "active", "pause", "drain", "keep"

Spec = dict[str, Any]  # of a node, decoded
Change = Callable[[Spec], Spec]


def of(node: Node) -> Spec:
    """Return the part of a node's spec that an omega.swarm.api.Node contains."""
    return {"Role": node.role, "Availability": node.availability, "Labels": dict(node.labels)}


def holding(availability: str) -> Change:
    """Return the change that holds a node back: pause or drain, remembering what it was. Never weakens a drain."""

    def change(spec: Spec) -> Spec:
        if spec["Availability"] in (availability, DRAIN):
            return spec
        labels = dict(spec.get("Labels") or {})
        before = labels.get(HELD, "").rpartition(":")[2] or spec["Availability"]
        return {**spec, "Availability": availability, "Labels": {**labels, HELD: f"{availability}:{before}"}}

    return change


def _released(availability: str, labels: dict[str, str]) -> str:
    """Return the availability a node had before it was held back, unless somebody has changed it since."""
    now, _, before = labels.get(HELD, "").partition(":")
    return before if now == availability and before else availability


def released(spec: Spec) -> Spec:
    """Return the spec of a node that is held back no more."""
    own = dict(spec.get("Labels") or {})
    availability = _released(spec["Availability"], own)
    return {**spec, "Availability": availability, "Labels": {key: own[key] for key in own if key != HELD}}


def inheriting(former: Sequence[Node]) -> Change:
    """Return the change that gives a node what its `former` entries had; what it has itself wins."""

    def change(spec: Spec) -> Spec:
        spec = released(spec)
        own, availability, labels = spec["Labels"], spec["Availability"], {}
        given = set(own.get(GIVEN, "").split())
        for old in former:
            # A new entry may be a blank board: no service starts there before a manager has seen its data.
            labels.update(
                {key: MISSING if is_node_label(key) else value for key, value in old.labels.items() if key not in OWN}
            )
            given |= set(old.labels.get(GIVEN, "").split())
            if availability == ACTIVE:
                availability = _released(old.availability, old.labels)
        labels.update(own)
        return {**spec, "Availability": availability, "Labels": _marked(labels, given)}

    return change


def settings(site: dict[str, Any], name: str, former: Sequence[Node] = ()) -> Change:
    """Return the change that gives a known node what the site says, over what its `former` entries had."""
    entry = site_nodes.nodes(site).get(name) or {}
    wanted = {key: str(value) for key, value in (entry.get("labels") or {}).items()}
    replace = (site.get("swarm") or {}).get("labels") == "replace"
    wanted_availability = entry.get("availability") or KEEP

    def change(spec: Spec) -> Spec:
        spec = inheriting(former)(spec)
        given = spec["Labels"].get(GIVEN, "").split()
        kept = {
            key: value for key, value in spec["Labels"].items() if is_node_label(key) or not (replace or key in given)
        }
        availability = spec["Availability"] if wanted_availability == KEEP else wanted_availability
        return {**spec, "Availability": availability, "Labels": _marked({**kept, **wanted}, wanted)}

    return change


def in_maintenance(change: Change) -> Change:
    """Return `change` for a node in maintenance: its labels follow the site, what holds it back stays as it is."""

    def changed(spec: Spec) -> Spec:
        after, own = change(spec), spec.get("Labels") or {}
        marks = {key: own[key] for key in (HELD, MAINTENANCE) if key in own}
        return {**after, "Availability": spec["Availability"], "Labels": {**after["Labels"], **marks}}

    return changed


def _marked(labels: dict[str, str], given: Collection[str]) -> dict[str, str]:
    """Return the labels with GIVEN added, the names of those that the site file gave."""
    labels = {key: value for key, value in labels.items() if key != GIVEN}
    return {**labels, GIVEN: " ".join(sorted(given))} if given else labels
