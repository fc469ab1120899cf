"""
Keep a stack's services from starting without their data.

The owner names the node (omega.stacks.data_rules). But a blank board gets the hostname of the one that it
replaces, a worker can report any hostname, and a constraint can be edited. So the first deployment records the node in
the data's label, and the service also requires that label, as an app's supervisor does.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from omega.apps.model import naming
from omega.board.docker.local_data import DATA
from omega.board.site import nodes as site_nodes
from omega.cluster.swarm import data_labels, maintenance, owner
from omega.cluster.swarm.api import Engine, SwarmEntry, SwarmError
from omega.cluster.swarm.data_labels import Peers
from omega.cluster.swarm.record import SwarmStore
from omega.stacks import data_rules
from omega.stacks.data_rules import DataClaim, Spec
from omega.system import constraints, remote_placement, service_data
from omega.system.polling import until
from omega.system.service_data import BIND, HERE, Data

JOIN_TIMEOUT = 120.0  # seconds for a node to join the swarm; all nodes apply their states concurrently
MOVE_HINT = "to move the data or to start empty, see `rpiomega help apps move-a-service-with-its-data`"


class DataGuard:
    """
    The data labels of one stack. Call `check`, then `plan_labels`, then `set_labels`.

    :param engine: a manager's engine
    :param site: the pillar's `rpiomega`
    """

    def __init__(self, engine: Engine, store: SwarmStore, peers: Peers, site: dict[str, Any]) -> None:
        self.engine = engine
        self.store = store
        self.peers = peers
        self.site = site
        self.warnings: list[str] = []
        self._claims: list[DataClaim] = []
        self._labels: dict[str, str] = {}  # {label to set: NodeID}

    def check(self, specs: Sequence[Spec]) -> None:
        """Check the stack's services without contacting other nodes. Raise SwarmError ("refused")."""
        self.warnings = []
        for spec in specs:
            self.warnings += data_rules.anonymous_warnings(spec)
            if warning := data_rules.check_remote(spec, self.site):
                self.warnings.append(warning)
        self._claims = data_rules.claims(specs, site_nodes.nodes(self.site), self._suggest_node)

    def guarded(self, spec: Spec) -> Spec:
        """Return a service's spec with a constraint on each of its data labels."""
        claims = [claim for claim in self._claims if claim.service == spec["Name"] and self._is_at_home(claim)]
        own = constraints.constraints_of(spec)
        added = sorted({claim.data.constraint for claim in claims} - set(own))
        return maintenance.with_constraints(spec, own + added) if added else spec

    def plan_labels(self) -> dict[str, dict[str, Any]]:
        """
        Determine the labels that `set_labels` sets. Nodes are asked only about data that is not confirmed yet.

        :return: the changes, {data: {"old": None, "new": node}}
        :raises SwarmError: "refused" if a service would start without its data, or its node is not in the swarm
        """
        self._labels = {}
        changes = {}
        for claim in self._claims:
            if claim.data.label not in self._labels and self._needs_label(claim):
                self._labels[claim.data.label] = self._wait_for_member(claim.node).id
                changes[str(claim.data)] = {"old": None, "new": claim.node}
        return changes

    def set_labels(self) -> None:
        """Set the labels of the last `plan_labels`."""
        for label, node_id in self._labels.items():
            data_labels.set_labels(self.engine, node_id, [label], HERE)

    def _needs_label(self, claim: DataClaim) -> bool:
        """Return whether the named node must get the data's label. Raise SwarmError if it must not run the service."""
        data = claim.data
        holders = self._holders(data)
        if holders.get(claim.node) == HERE:
            return False
        self._check_not_elsewhere(claim)
        if not self._is_at_home(claim):
            return False
        self._wait_for_member(claim.node)
        found = self._ask(claim.node, data)
        if found and data.label in found:
            return True
        if self._is_required(data):
            if claim.node not in holders:
                hint = f"restore it (`rpiomega help restore`), then try again; {MOVE_HINT}"
                raise SwarmError("refused", f"{claim.node} does not have {data} of service {claim.service}", hint)
            self.warnings.append(data_labels.missing_warning(data, claim.node))
            return False
        # Swarm would reject the tasks for a missing directory, and create a missing external volume, empty.
        if found is not None and (data.path or claim.is_external):
            hint = f"restore it, or to start empty, on {claim.node}: `sudo {service_data.create_command(data)}`"
            raise SwarmError("refused", f"{claim.node} does not have {data} of service {claim.service}", hint)
        return True

    def _check_not_elsewhere(self, claim: DataClaim) -> None:
        """Raise SwarmError if the data is on another node than the named one."""
        data = claim.data
        is_required = self._is_required(data)
        nodes = set(self._holders(data))
        if not nodes and not is_required:  # a service that was deployed by hand, or on a remote node, has no label
            nodes = self._last_nodes(claim.service, data)
        if claim.node in nodes:
            return
        for node in sorted(nodes):
            # A label outlasts a failed first deployment, and data that the owner has deleted.
            if is_required or self._may_have_content(node, data):
                cause = f"service {claim.service} names {claim.node}, but its {data} is on {node} (label {data.label})"
                raise SwarmError("refused", cause, f"write `node.hostname == {node}`; {MOVE_HINT}")

    def _may_have_content(self, node: str, data: Data) -> bool:
        found = self._ask(node, data)
        return found is None or found.get(data.label) == DATA

    def _suggest_node(self, spec: Spec) -> str:
        """Return the node that has a service's data, or else the first that meets its constraints, or "NODE"."""
        for data in service_data.local_mounts(spec):
            if data.source and (nodes := self._holders(data) or self._last_nodes(spec["Name"], data)):
                return min(nodes)
        rules = constraints.constraints_of(spec)
        eligible = {raw["ID"] for raw in self.engine.raw_nodes() if all(constraints.meets(rule, raw) for rule in rules)}
        for name, node in sorted(data_labels.members(self.engine, self.store).items()):
            if node.ready and node.id in eligible:
                return name
        return "NODE"

    def _is_at_home(self, claim: DataClaim) -> bool:
        """Return whether the claim gets a label. A cloud instance loses its data by design, so remote nodes do not."""
        return claim.node not in site_nodes.remote(self.site)

    def _is_required(self, data: Data) -> bool:
        """Return whether a deployed service requires the data's label, which proves that the data has existed."""
        return any(data.label in service_data.pinned_labels(service["Spec"]) for service in self.engine.services())

    def _holders(self, data: Data) -> dict[str, str]:
        """Return {node: HERE or MISSING} for the data's label, without the old entries of nodes that have rejoined."""
        members = data_labels.members(self.engine, self.store)
        names = {node.id: name for name, node in members.items()}
        holders = {}
        for node in self.engine.nodes():
            if data.label not in node.labels:
                continue
            if node.id in names:
                holders[names[node.id]] = node.labels[data.label]
            elif node.hostname not in members:
                holders[owner.shown(node)] = node.labels[data.label]
        return holders

    def _last_nodes(self, service: str, data: Data) -> set[str]:
        """Return the nodes of a service's running tasks that use the data, or else of the last task that used it."""
        ids = {item["ID"] for item in self.engine.services() if item["Spec"]["Name"] == service}
        tasks = [task for task in self.engine.listed("tasks") if task["ServiceID"] in ids and _has_used(task, data)]
        tasks.sort(key=lambda task: task["CreatedAt"])
        running = [task for task in tasks if task["Status"]["State"] == task["DesiredState"] == "running"]
        node_ids = {task["NodeID"] for task in running or tasks[-1:]}
        return {name for name, node in data_labels.members(self.engine, self.store).items() if node.id in node_ids}

    def _ask(self, name: str, data: Data) -> dict[str, str] | None:
        """Return the result of `Peers.find`. Raise SwarmError if a node is ready, but does not respond."""
        node = data_labels.members(self.engine, self.store).get(name)
        if node and node.state == "down":
            return None
        found = self.peers.find(name, [data])
        if found is None and node and node.ready and self.peers.can_ask(name):
            hint = f"run `rpiomega doctor {name}`; after a change of roles, `rpiomega apply`"
            raise SwarmError("refused", f"{name} does not respond to {data_labels.FIND}, and may have {data}", hint)
        return found

    def _wait_for_member(self, name: str) -> SwarmEntry:
        def vouched_entry() -> SwarmEntry | None:
            node = data_labels.members(self.engine, self.store).get(name)
            return node if node and remote_placement.MEMBER in node.labels else None

        failure = SwarmError("refused", f"{name} is not in the swarm", f"run `rpiomega apply {name}`")
        return until(vouched_entry, JOIN_TIMEOUT, f"{name} to join the swarm", failure=failure)


class AppGuard(DataGuard):
    """
    The data label of an app. Its supervisor already has the constraint, and `rpiomega deploy` sets the label.

    A new swarm or the eviction of a manager loses the label. It then returns to the node with the restored folder.

    :param node: the node in the app's record
    """

    def __init__(
        self, engine: Engine, store: SwarmStore, peers: Peers, site: dict[str, Any], app: str, node: str
    ) -> None:
        super().__init__(engine, store, peers, site)
        self._app = app
        self._node = node
        self._has_label = False  # an app on a remote node has a constraint on the hostname instead

    def check(self, specs: Sequence[Spec]) -> None:
        """Note whether the supervisor needs the label."""
        (supervisor,) = specs
        self._has_label = naming.label_of(self._app) in service_data.pinned_labels(supervisor)
        if warning := data_rules.check_remote(supervisor, self.site):
            self.warnings.append(warning)

    def plan_labels(self) -> dict[str, dict[str, Any]]:
        """Like `DataGuard.plan_labels`. Raise SwarmError ("refused") if several nodes have the app's folder."""
        self._labels = {}
        folder = Data(BIND, naming.folder_of(self._app))
        if not self._has_label or self._holders(folder):
            return {}
        # A failover moves an app between managers without changing its record. No other worker is believed.
        managers = site_nodes.with_role(self.site, "manager")
        candidates = [name for name in site_nodes.nodes(self.site) if name == self._node or name in managers]
        nodes = [name for name in candidates if (self._ask(name, folder) or {}).get(folder.label) == DATA]
        if not nodes:
            self.warnings.append(f"no node has the data of {self._app}, so it does not start: `rpiomega help restore`")
            return {}
        if len(nodes) > 1:
            hint = f"choose the valid copy, on a manager: `docker node update --label-add {folder.label}={HERE} NODE`"
            raise SwarmError("refused", f"{' and '.join(nodes)} have data of {self._app}", hint)
        self._labels[folder.label] = self._wait_for_member(nodes[0]).id
        return {str(folder): {"old": None, "new": nodes[0]}}


def _has_used(task: dict[str, Any], data: Data) -> bool:
    """Return whether a task has started a container that mounts the data."""
    status = task["Status"]
    if status["State"] == "ready" or not (status.get("ContainerStatus") or {}).get("ContainerID"):
        return False
    return any(map(data.overlaps, service_data.local_mounts({"TaskTemplate": task["Spec"]})))
