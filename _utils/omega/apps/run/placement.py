"""
Which node has which app. A node label marks the app's folder, and the app's supervisor is constrained to that label.

Only managers can set labels, so a worker cannot attract an app. `read` and `move_label` run on a manager.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from omega.apps.model import naming
from omega.apps.run.docker_api import engine
from omega.system import dockerd, service_data, swarm_conflicts
from omega.system.errors import BadInput, Refused
from omega.system.schema import Name

MAINTENANCE_LABEL = "rpiomega.maintenance"  # omega.cluster.swarm.nodes.labels.MAINTENANCE


@dataclass(frozen=True)
class NodeDetails:
    """An entry of the swarm's node list. `address`: as the managers see it; `data`: its labels of data."""

    address: str
    down: bool
    data: dict[str, str]
    drained: bool = False
    in_maintenance: bool = False

    @classmethod
    def from_api(cls, node: dict[str, Any]) -> NodeDetails:
        """Convert a node of the Engine API."""
        # Status.Addr is the source address of the node's connection; that of a manager can be 0.0.0.0 (moby#35437).
        advertised = (node.get("ManagerStatus") or {}).get("Addr", "").rpartition(":")[0]
        labels = node["Spec"].get("Labels") or {}
        return cls(
            address=advertised or node["Status"].get("Addr", ""),
            down=node["Status"]["State"] == "down",
            drained=node["Spec"].get("Availability", "active") != "active",
            in_maintenance=labels.get(MAINTENANCE_LABEL) == node["ID"],
            data={key: value for key, value in labels.items() if service_data.is_node_label(key)},
        )


@dataclass(frozen=True)
class SwarmListing:
    """
    What a manager reports of the swarm.

    :param nodes: by NodeID
    :param supervisors: {app: the NodeIDs of its supervisor's current and former tasks}
    :param stacks: the names of the stacks that are not apps
    """

    nodes: dict[Name, NodeDetails]
    supervisors: dict[Name, list[Name]]
    stacks: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Placement:
    """A `SwarmListing` under the node names of the site file. `addresses`: {node: its address}."""

    addresses: Mapping[str, str]
    swarm: SwarmListing

    @property
    def apps(self) -> list[str]:
        """The apps that have a supervisor."""
        return sorted(self.swarm.supervisors)

    def node_name(self, node_id: str) -> str:
        """
        Return the name of the site's node at the address of a NodeID, or else the NodeID.

        The hostname is not used, because a worker can report that of another node.
        """
        node = self.swarm.nodes.get(node_id)
        for name, address in self.addresses.items():
            if node and node.address == address:
                return name
        return node_id

    def node_id(self, name: str) -> str:
        """Return the NodeID of a node that can run tasks; "" if it is down, drained or no member."""
        for node_id, node in self.swarm.nodes.items():
            if not node.down and not node.drained and self.node_name(node_id) == name:
                return node_id
        return ""

    def is_up(self, name: str) -> bool:
        """Return whether a node is up and not in maintenance. The site file may have drained it for good."""
        entries = [node for node_id, node in self.swarm.nodes.items() if self.node_name(node_id) == name]
        return any(not node.down and not node.in_maintenance for node in entries)

    def is_down(self, name: str) -> bool:
        """Return whether a node is a member of the swarm, and the managers have lost contact with it."""
        entries = [node for node_id, node in self.swarm.nodes.items() if self.node_name(node_id) == name]
        return bool(entries) and all(node.down for node in entries)

    def holder(self, app: str) -> str:
        """Return the node that an app's folder belongs on, also after `rm`; "" if there is none."""
        if node_id := self._labelled(app):
            return self.node_name(node_id)
        # A remote node has no labels of data.
        names = {self.node_name(node_id) for node_id in self.swarm.supervisors.get(app, [])}
        return min(names & self.addresses.keys(), default="")

    def has_label(self, app: str) -> bool:
        """Return whether a node has the label of an app's folder. None has it in the middle of a move."""
        return bool(self._labelled(app))

    def is_data_missing(self, app: str) -> bool:
        """Return whether the `holder` of an app is a new card, on which its folder has not been restored."""
        node_id = self._labelled(app)
        return bool(node_id) and self.swarm.nodes[node_id].data[naming.label_of(app)] == service_data.MISSING

    def is_lost(self, app: str) -> bool:
        """Return whether no node that is up has an app's folder."""
        node_id = self._labelled(app)
        return not node_id or self.swarm.nodes[node_id].down or self.is_data_missing(app)

    def app_node(self, app: str) -> str:
        """Return the node of an app. Raise BadInput if there is no such app, Refused if its node is unavailable."""
        if app not in self.apps:
            kind = "a stack, not an app" if app in self.swarm.stacks else "not deployed"
            raise BadInput(f"{app} is {kind}", "`rpiomega ps` lists the apps")
        node = self.holder(app)
        if not self.node_id(node):
            cause = f"{app} is on {node or 'no node'}, which is down or in maintenance"
            raise Refused("no_node", cause, "rpiomega status")
        if node not in self.addresses:
            cause = f"{app} is on the node at {self.swarm.nodes[node].address}, an address that the site file lacks"
            raise Refused("no_node", cause, "after a change of addresses: rpiomega up")
        return node

    def _labelled(self, app: str) -> str:
        """Return the NodeID with the app's label. The entry of a replaced card may have it too, and is down."""
        nodes = self.swarm.nodes
        labelled = sorted(node_id for node_id, node in nodes.items() if naming.label_of(app) in node.data)
        return min(labelled, key=lambda node_id: nodes[node_id].down, default="")


def read() -> SwarmListing:
    """Return the nodes, apps and stacks. Raise AppError unless this node is a manager with a leader."""
    nodes = {node["ID"]: NodeDetails.from_api(node) for node in engine("GET", "/nodes")}
    tasks = [task for task in engine("GET", "/tasks") if task.get("NodeID")]
    supervisors = {}
    stacks = set()
    for service in engine("GET", "/services"):
        labels = service["Spec"].get("Labels") or {}
        if app := labels.get(naming.SUPERVISOR_LABEL):
            supervisors[app] = [task["NodeID"] for task in tasks if task["ServiceID"] == service["ID"]]
        elif stack := labels.get(dockerd.STACK_NAME):
            stacks.add(stack)
    return SwarmListing(nodes, supervisors, sorted(stacks))


def move_label(label: str, node_id: str) -> None:
    """Give the label of some data to the node with this NodeID only; "" removes it from all nodes. Raise Failure."""
    swarm_conflicts.retry(lambda: relabel(engine("GET", "/nodes"), label, node_id))


def relabel(nodes: list[dict[str, Any]], label: str, node_id: str) -> None:
    """Make one attempt at `move_label`. Raise AppError, also if one of the Engine API's `nodes` has changed since."""
    # The new holder comes last, so that two nodes never have the label.
    for node in sorted(nodes, key=lambda node: node["ID"] == node_id):
        current = node["Spec"].get("Labels") or {}
        labels = {key: value for key, value in current.items() if key != label}
        if node["ID"] == node_id:
            labels[label] = service_data.HERE
        if labels != current:
            path = f"/nodes/{node['ID']}/update?version={node['Version']['Index']}"
            engine("POST", path, {**node["Spec"], "Labels": labels})
