"""
Findings about remote nodes. SSH and the providers' APIs bypass the tunnel, and so tell a dead link from a dead node.
"""

from __future__ import annotations

from collections.abc import Iterator

from omega.board.network import wireguard
from rpiomega.health.status.view import ClusterView
from rpiomega.output.finding import Finding

# The checks that fail on a remote node as a consequence of the findings of this module.
CONSEQUENCES = ("unreachable", "swarm", "consul", "unknown-node")


def check(cluster: ClusterView) -> Iterator[Finding]:
    """Yield the findings about the links and the instances of the remote nodes."""
    for name, node in cluster.site.all_nodes.items():
        if name not in cluster.site.nodes:
            yield from _without_instance(cluster, name)
        elif node.is_remote:
            yield from _link(cluster, name)
        if (instance := cluster.instances.get(name)) and instance.state == "running":
            message = f"{instance.type} at {instance.provider} in {instance.location}, {instance.remaining()}"
            yield Finding(name, "lifetime", "note", message, f"to delete it now: rpiomega cloud down {name}")


def explained(findings: list[Finding]) -> set[tuple[str, str]]:
    """Return (node, check) of the findings that only repeat one of `findings`, the result of `check`."""
    return {(finding.node, other) for finding in findings if finding.check != "lifetime" for other in CONSEQUENCES}


def _without_instance(cluster: ClusterView, name: str) -> Iterator[Finding]:
    hint = f"rpiomega cloud down {name}, or for a new instance: rpiomega cloud up {name}"
    cloud = cluster.site.all_nodes[name].cloud
    if instance := cluster.instances.get(name):
        yield Finding(name, "instance", "warning", f"its instance {instance.id} is {instance.state}", hint)
    elif not cluster.is_member(name):
        return
    elif cloud and cloud.provider in cluster.provider_errors:
        error = cluster.provider_errors[cloud.provider]
        yield Finding(name, "instance", "warning", f"cannot find its instance: {error.message}", error.hint)
    else:
        message = "its instance has ended: probably its lifetime is over, or the provider has reclaimed it"
        yield Finding(name, "instance", "warning", message, hint)


def _link(cluster: ClusterView, name: str) -> Iterator[Finding]:
    # A node at home that is off has its own finding.
    home = {node.address: other for other, node in cluster.site.home_nodes.items() if other not in cluster.unreachable}
    silent = [other for address, other in home.items() if address in cluster.tunnel_failures.get(name, ())]
    if silent:
        message = f"the node is up, but its link to {'home' if len(silent) == len(home) else ', '.join(silent)} is down"
        endpoint = f"{cluster.site.nodes[name].host}:{wireguard.PORT}"
        hint = f"check that UDP from home reaches {endpoint}; to repair the tunnel: rpiomega bootstrap {name}"
        yield Finding(name, "link", "error", message, hint)
    elif cluster.may_be_lost(name):
        yield _silent_node(cluster, name)


def _silent_node(cluster: ClusterView, name: str) -> Finding:
    """Return the finding for a remote node that neither the workstation nor the cluster can reach."""
    cloud = cluster.site.nodes[name].cloud
    internet = "check the Internet connection at home"
    error = cluster.provider_errors.get(cloud.provider) if cloud else None
    if error and error.kind == "unreachable":
        return Finding(name, "link", "error", "the link is down: its provider is unreachable, too", internet)
    message = f"the node is down, or home is offline: {cluster.unreachable[name].message}"
    if name in cluster.instances:
        message = f"the node does not respond, although its instance runs: {cluster.unreachable[name].message}"
    hint = (
        f"see the provider's console, or rpiomega cloud down {name}" if cloud else f"check the machine, and {internet}"
    )
    return Finding(name, "node", "error", message, hint)
