"""
Compute the steps of an upgrade from the state of the nodes. All functions are pure.

Nodes are upgraded one at a time: the node of an interrupted run, the managers, then the workers. Leaders
come last among the managers, so that the cluster holds only one election. The Salt master follows the other
non-leaders, because its reboot interrupts the run. Nodes that are up to date are left out. Traefik comes before all
nodes, because a new Docker Engine may reject an old Traefik.
"""

from __future__ import annotations

from dataclasses import dataclass, field

STATE_COMPONENTS = ("docker", "consul", "b2")  # each is upgraded by the SLS of the same name
OS = "os"  # the system's packages, which apt upgrades
TRAEFIK = "traefik"  # a service, which Swarm updates
COMPONENTS = (*STATE_COMPONENTS, OS, TRAEFIK)

INGRESS = "ingress"
DRAIN = "drain"
INSTALL = "install"
REBOOT = "reboot"
WAIT = "wait"
UNDRAIN = "undrain"
REBALANCE = "rebalance"


@dataclass(frozen=True)
class NodeState:
    """
    The facts about a node that the plan depends on.

    :param changes: the pending changes, such as ``{"docker-ce": "28.5.1 -> 28.5.2"}``
    :param stops_engine: the changes stop Docker Engine
    :param reboot_reason: why the node must reboot, or ""
    :param drainable: the node runs swarm services, and other nodes can take them over
    :param resumed: an interrupted run has started to upgrade the node
    :param drained: that run has left the node drained
    """

    name: str
    changes: dict[str, str] = field(default_factory=dict, hash=False)
    stops_engine: bool = False
    reboot_reason: str = ""
    drainable: bool = True
    manager: bool = False
    swarm_leader: bool = False
    consul_leader: bool = False
    master: bool = False
    resumed: bool = False
    drained: bool = False

    @property
    def needs_upgrade(self) -> bool:
        """Whether the node gets any steps."""
        return bool(self.changes or self.reboot_reason or self.resumed or self.drained)

    @property
    def engine_restarts(self) -> bool:
        """Whether Docker Engine restarts, or may have restarted in the interrupted run."""
        return self.stops_engine or bool(self.reboot_reason) or self.resumed


@dataclass(frozen=True)
class UpgradeStep:
    """
    One step of an upgrade.

    :param node: empty for a step that affects the whole cluster
    :param reason: shown to the user
    :param downtime: for a drain, ``{service: reason}`` of the services that it stops
    """

    action: str
    node: str = ""
    reason: str = ""
    downtime: dict[str, str] = field(default_factory=dict, hash=False)

    @property
    def label(self) -> str:
        """The action and the node, such as ``drain rpiomega-2``."""
        return f"{self.action} {self.node}".strip()


def order(nodes: list[NodeState]) -> list[NodeState]:
    """Return the nodes that need an upgrade, in the order in which they are upgraded.

    :param nodes: in the order of the site file, which breaks ties
    """

    def rank(node: NodeState) -> tuple[bool, ...]:
        return (
            not (node.resumed or node.drained),
            not node.manager,
            node.swarm_leader,
            node.consul_leader,
            node.master,
        )

    return sorted((node for node in nodes if node.needs_upgrade), key=rank)


def steps(nodes: list[NodeState], rebalance: bool = False) -> list[UpgradeStep]:
    """Return all steps of an upgrade; an empty list if every node is up to date.

    :param nodes: all nodes except the skipped ones
    :param rebalance: the interrupted run has moved tasks
    """
    result = [step for node in order(nodes) for step in _node_steps(node)]
    if rebalance or any(step.action in (DRAIN, UNDRAIN) for step in result):
        result.append(UpgradeStep(REBALANCE, reason="move tasks back to the drained nodes"))
    return result


def ingress_steps(deployed: str, desired: str) -> list[UpgradeStep]:
    """Return the step that changes Traefik's image, if it differs. `deployed` is "" without an ingress."""
    if deployed in ("", desired):
        return []
    return [UpgradeStep(INGRESS, reason=f"{deployed} -> {desired}, one manager at a time")]


def _node_steps(node: NodeState) -> list[UpgradeStep]:
    drain = node.drainable and (node.stops_engine or bool(node.reboot_reason))
    result = []
    if drain:
        result.append(UpgradeStep(DRAIN, node.name, "Docker Engine will stop"))
    if node.changes:
        changes = ", ".join(f"{name} {change}" for name, change in node.changes.items())
        result.append(UpgradeStep(INSTALL, node.name, changes))
    if node.reboot_reason:
        result.append(UpgradeStep(REBOOT, node.name, node.reboot_reason))
    checks = ["clock", "engine", "swarm", "Consul"]
    if node.engine_restarts:
        checks.append("published ports")
    result.append(UpgradeStep(WAIT, node.name, ", ".join(checks)))
    if drain or node.drained:
        result.append(UpgradeStep(UNDRAIN, node.name))
    return result
