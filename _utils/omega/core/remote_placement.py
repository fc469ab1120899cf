"""
Decide from a service's spec whether it may run on remote nodes. Pure functions.

Managers give each remote node the label LABEL. Every service that does not ask for remote nodes is *confined*: it has a
placement constraint that excludes nodes with this label.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from omega.core import constraints, service_data

LABEL = "rpiomega.remote"  # TRUE on a remote node; ALLOW on a service that may run on any node
TRUE, ALLOW = "true", "allow"
CONFINEMENT = f"node.labels.{LABEL} != {TRUE}"


def is_confined(spec: Mapping[str, Any]) -> bool:
    """Return whether a service has the constraint CONFINEMENT, in any spelling."""
    return TRUE in constraints.values(spec, f"node.labels.{LABEL}", "!=")


def allows_remote(spec: Mapping[str, Any]) -> bool:
    """Return whether the owner has labelled a service as free to run on any node."""
    return service_data.owner_labels(spec).get(LABEL) == ALLOW


def requires_label(spec: Mapping[str, Any]) -> bool:
    """Return whether a constraint on the node label restricts a service to remote nodes."""
    return TRUE in constraints.values(spec, f"node.labels.{LABEL}", "==")


def pinned_node(spec: Mapping[str, Any], remote: Collection[str]) -> str:
    """Return the node of `remote` to which a constraint on the hostname pins a service, or ""."""
    return min(constraints.values(spec, "node.hostname", "==") & set(remote), default="")


def may_run_remotely(spec: Mapping[str, Any], remote: Collection[str]) -> bool:
    """
    Return whether a service asks for remote nodes. The label ALLOW has no effect on a service with local data.

    :param remote: the names of the site's remote nodes
    """
    if is_confined(spec):
        return False
    if requires_label(spec) or pinned_node(spec, remote):
        return True
    return allows_remote(spec) and not service_data.of_service(spec)


def needs_confinement(spec: Mapping[str, Any], remote: Collection[str]) -> bool:
    """Return whether CONFINEMENT must be added to a service; never if `remote`, the remote nodes' names, is empty."""
    return bool(remote) and not is_confined(spec) and not may_run_remotely(spec, remote)
