"""
Decide from a service's spec on which nodes it may run. Pure functions.

Anyone with the worker token can join the swarm, under any hostname. Managers therefore *vouch* for the entry whose
NodeID a node of the site has published: they give it the labels MEMBER and LABEL. Every service is *confined*: it has a
placement constraint that requires one of these labels, so any other entry gets no task.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from omega.system import constraints, service_data

MEMBER = "rpiomega.member"  # TRUE; a constraint cannot ask whether a label exists
LABEL = "rpiomega.remote"  # TRUE or FALSE on a node; ALLOW on a service that may run on any node
TRUE, FALSE, ALLOW = "true", "false", "allow"
AT_HOME, ON_MEMBERS = f"node.labels.{LABEL} == {FALSE}", f"node.labels.{MEMBER} == {TRUE}"


def stays_home(spec: Mapping[str, Any]) -> bool:
    """Return whether a service has the constraint AT_HOME, in any spelling."""
    return FALSE in constraints.values(spec, f"node.labels.{LABEL}", "==")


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
    if stays_home(spec):
        return False
    if requires_label(spec) or pinned_node(spec, remote):
        return True
    return allows_remote(spec) and not service_data.of_service(spec)


def missing_constraint(spec: Mapping[str, Any], remote: Collection[str]) -> str:
    """Return the constraint that a service lacks, AT_HOME or ON_MEMBERS; "" if it is confined."""
    if stays_home(spec) or requires_label(spec):
        return ""
    if not may_run_remotely(spec, remote):
        return AT_HOME
    return "" if TRUE in constraints.values(spec, f"node.labels.{MEMBER}", "==") else ON_MEMBERS
