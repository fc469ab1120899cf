"""
Compute a node's availability and labels, as pure functions from a decoded node spec to the new spec.

rpiomega's own labels record on the node what earlier runs have set, so that every manager has that information.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any

from omega.board.site import nodes as site_nodes
from omega.system import remote_placement
from omega.system.service_data import MISSING, is_node_label

if TYPE_CHECKING:
    from omega.cluster.swarm.api import SwarmEntry

GIVEN = "rpiomega.given"  # names of the labels that came from the site file, separated by spaces
HELD = "rpiomega.held"  # "<current availability>:<previous availability>" of a node that rpiomega paused or drained
MAINTENANCE = "rpiomega.maintenance"  # the NodeID of a node in maintenance: see omega.cluster.swarm.maintenance
MEMBER, REMOTE = remote_placement.MEMBER, remote_placement.LABEL
OWN = (GIVEN, HELD, MAINTENANCE, MEMBER, REMOTE)
ACTIVE, PAUSE, DRAIN, KEEP = "active", "pause", "drain", "keep"

Spec = dict[str, Any]  # a decoded node spec
Change = Callable[[Spec], Spec]


def of(node: SwarmEntry) -> Spec:
    """Return the part of a node's spec that an omega.cluster.swarm.api.SwarmEntry contains."""
    return {"Role": node.role, "Availability": node.availability, "Labels": dict(node.labels)}


def hold(availability: str) -> Change:
    """Return a change that pauses or drains a node and records its previous availability. A drain is kept."""

    def change(spec: Spec) -> Spec:
        if spec["Availability"] in (availability, DRAIN):
            return spec
        labels = dict(spec.get("Labels") or {})
        before = labels.get(HELD, "").rpartition(":")[2] or spec["Availability"]
        return {**spec, "Availability": availability, "Labels": {**labels, HELD: f"{availability}:{before}"}}

    return change


def _availability_before_hold(availability: str, labels: dict[str, str]) -> str:
    """Return the availability from before the hold, unless the owner has changed it since."""
    now, _, before = labels.get(HELD, "").partition(":")
    return before if now == availability and before else availability


def release(spec: Spec) -> Spec:
    """Return the spec with the hold removed."""
    own = dict(spec.get("Labels") or {})
    availability = _availability_before_hold(spec["Availability"], own)
    return {**spec, "Availability": availability, "Labels": {key: own[key] for key in own if key != HELD}}


def inherit(former: Sequence[SwarmEntry]) -> Change:
    """Return a change that copies the settings of a node's `former` entries; its own settings take precedence."""

    def change(spec: Spec) -> Spec:
        spec = release(spec)
        own = spec["Labels"]
        availability = spec["Availability"]
        labels = {}
        given = set(own.get(GIVEN, "").split())
        for old in former:
            # The new entry may be a blank board: no service may start there before a manager has found its data.
            labels.update(
                {key: MISSING if is_node_label(key) else value for key, value in old.labels.items() if key not in OWN}
            )
            given |= set(old.labels.get(GIVEN, "").split())
            if availability == ACTIVE:
                availability = _availability_before_hold(old.availability, old.labels)
        labels.update(own)
        return {**spec, "Availability": availability, "Labels": _with_given_label(labels, given)}

    return change


def from_site(site: dict[str, Any], name: str, former: Sequence[SwarmEntry] = ()) -> Change:
    """Return a change that vouches for a node, and applies the site file's settings on top of the inherited ones."""
    entry = site_nodes.nodes(site).get(name) or {}
    desired = {key: str(value) for key, value in (entry.get("labels") or {}).items()}
    replace = (site.get("swarm") or {}).get("labels") == "replace"
    desired_availability = entry.get("availability") or KEEP
    location = remote_placement.TRUE if site_nodes.is_remote(entry) else remote_placement.FALSE
    vouched = {MEMBER: remote_placement.TRUE, REMOTE: location}

    def change(spec: Spec) -> Spec:
        spec = inherit(former)(spec)
        given = spec["Labels"].get(GIVEN, "").split()
        kept = {
            key: value for key, value in spec["Labels"].items() if is_node_label(key) or not (replace or key in given)
        }
        availability = spec["Availability"] if desired_availability == KEEP else desired_availability
        return {**spec, "Availability": availability, "Labels": _with_given_label(kept | desired | vouched, desired)}

    return change


def admit_remote(change: Change, services_confined: bool) -> Change:
    """
    Adapt `change` to a remote node.

    A remote node joins drained. That drain counts as a hold, which `change` releases once `services_confined` is true.
    The drain of a node that already has the label REMOTE is the owner's, and is kept.
    """

    def changed(spec: Spec) -> Spec:
        own = spec.get("Labels") or {}
        is_new = REMOTE not in own
        if is_new and spec["Availability"] == DRAIN:
            spec = {**spec, "Labels": {HELD: f"{DRAIN}:{ACTIVE}", **own}}
        after = change(spec)
        if (is_new or HELD in own) and not services_confined:
            return hold(DRAIN)(after)
        return after

    return changed


def in_maintenance(change: Change) -> Change:
    """Adapt `change` to a node in maintenance, whose availability and maintenance labels must not change."""

    def changed(spec: Spec) -> Spec:
        after = change(spec)
        own = spec.get("Labels") or {}
        marks = {key: own[key] for key in (HELD, MAINTENANCE) if key in own}
        return {**after, "Availability": spec["Availability"], "Labels": {**after["Labels"], **marks}}

    return changed


def _with_given_label(labels: dict[str, str], given: Collection[str]) -> dict[str, str]:
    """Return the labels with GIVEN set to the names in `given`."""
    labels = {key: value for key, value in labels.items() if key != GIVEN}
    return {**labels, GIVEN: " ".join(sorted(given))} if given else labels
