"""
Keep services on the node that has their data: survey the nodes, set the node labels, and add the constraints.

The decisions are in `omega.services.placement`. Managers query the other nodes through Salt's peer interface, where the
master allows them only the functions FIND and CREATE (docs.saltproject.io, "Peer Communication").
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from omega.core import constraints, remote_placement, service_data
from omega.core import pillar as salt_pillar
from omega.core.polling import NotYet, until
from omega.core.service_data import ANONYMOUS, BIND, DISPOSABLE, HERE, LABEL, MISSING, Data
from omega.docker import local_data
from omega.docker.engine import connect
from omega.docker.local_data import DATA
from omega.services import placement
from omega.services.placement import ServiceGroup, Spec, Survey
from omega.services.view import SwarmView, read_view
from omega.site import nodes as site_nodes
from omega.swarm import confinement, maintenance, owner
from omega.swarm.api import Engine, SwarmError
from omega.swarm.record import Store

FIND, CREATE = "swarm.find_data", "swarm.create_data"
PEER_TIMEOUT = 90  # seconds; a slow board that is applying states takes long to start another job
JOIN_TIMEOUT = 120.0  # seconds for a node with data to join the swarm; all nodes apply their states concurrently


@dataclass(frozen=True)
class Peers:
    """
    The nodes that a manager can query.

    :param names: the names of the nodes at home; in masterless mode, only the manager itself
    :param call: takes (names, function, items); returns {name: result} of the nodes that responded
    """

    names: Sequence[str]
    call: Callable[[list[str], str, list[dict[str, str]]], Mapping[str, Any]]

    @classmethod
    def of_minion(cls, module: Mapping[str, Any]) -> Peers:
        """
        Return the peers of this minion.

        :param module: the globals() of a Salt module, with `__opts__`, `__pillar__` and `__salt__`
        """
        opts = module["__opts__"]
        pillar = module["__pillar__"]
        functions = module["__salt__"]

        def call(names: list[str], function: str, items: list[dict[str, str]]) -> Mapping[str, Any]:
            others = [name for name in names if name != opts["id"]]
            results = {opts["id"]: functions[function](items)} if opts["id"] in names else {}
            if others:
                published = functions["publish.publish"](others, function, [items], "list", timeout=PEER_TIMEOUT)
                results.update(published if isinstance(published, dict) else {})
            return results

        masterless = opts.get("file_client") == "local"
        entries = site_nodes.nodes(salt_pillar.site(pillar))
        at_home = [name for name, entry in entries.items() if not site_nodes.is_remote(entry)]
        return cls([opts["id"]] if masterless else at_home, call)


class Pinning:
    """
    The placement of one stack's services. Implements `omega.swarm.stack.run.Placement`.

    :param engine: a manager's engine
    :param site: the pillar's `rpiomega`
    """

    def __init__(self, engine: Engine, store: Store, peers: Peers, site: dict[str, Any]) -> None:
        self.engine = engine
        self.store = store
        self.peers = peers
        self.site = site
        self.warnings: list[str] = []
        self._view: SwarmView  # set by `plan`
        self._unplaced: list[ServiceGroup] = []
        self._pins: dict[str, list[Data]] = {}
        self._labels: dict[str, dict[str, str]] = {}  # {NodeID: labels to set}
        self._to_create: dict[str, list[dict[str, str]]] = {}  # {node name: items for CREATE}

    def plan(self, specs: Sequence[Spec]) -> None:
        """
        Determine the constraints for `pinned`, without contacting other nodes.

        :param specs: the services' specs, as the Docker CLI sends them
        :raises SwarmError: "refused" for an invalid label or constraint
        """
        view = read_view(self.engine)
        specs = [self._confined(placement.with_named_volumes(spec)) for spec in specs]
        for spec in specs:
            placement.check_label(spec)
            placement.check_constraints(spec, view)
        remote_warnings = [placement.check_remote(spec, self.site) for spec in specs]
        groups = placement.groups(specs, view)
        long_running = [spec for spec in specs if not any("Job" in mode for mode in spec["Mode"])]
        self.warnings = [
            _anonymous_warning(spec, data)
            for spec in long_running
            for data in service_data.of_service(spec)
            if not data.source
        ]
        self.warnings += filter(None, remote_warnings)
        self._pins = {name: data for group in groups for name, data in group.pins.items()}
        self._labels = {}
        self._to_create = {}
        self._view = view
        self._unplaced = [group for group in groups if not placement.is_placed(group, view)]

    def locate(self) -> dict[str, dict[str, Any]]:
        """
        Choose a node for the data of the last `plan`. The nodes are surveyed only if some data is not placed yet.

        :return: the changes that `prepare` would make, {data: {"old": node, "new": node}}
        :raises SwarmError: "refused" if it is not certain which node has some data
        """
        if not self._unplaced:
            return {}
        view, survey, names = self._survey(self._unplaced)
        for group in self._unplaced:
            placement.check_external(group, survey)
        located = [(group, placement.locate(group, view, survey)) for group in self._unplaced]
        assigned = [(group, node_id) for group, node_id in located if node_id]
        for group, node_id in located:
            if not node_id:
                assigned.append((group, placement.choose(group, view, survey, assigned)))
        changes = {}
        for group, node_id in assigned:
            changes.update(self._assign(group, node_id, view, survey, names))
        return changes

    def pinned(self, spec: Spec) -> Spec:
        """Return the spec to deploy: with named volumes, container labels and the constraints for its nodes."""
        spec = placement.with_container_labels(placement.with_named_volumes(spec))
        return placement.pinned(self._confined(spec), self._pins.get(spec["Name"], ()))

    def _confined(self, spec: Spec) -> Spec:
        return confinement.confined(spec, site_nodes.remote(self.site))

    def prepare(self) -> None:
        """Create the planned directories and set the labels. Raise SwarmError if a node does not confirm its part."""
        for name, items in self._to_create.items():
            result = self.peers.call([name], CREATE, items).get(name)
            if not isinstance(result, list):
                paths = ", ".join(item.get("path") or item["volume"] for item in items)
                raise SwarmError("refused", f"{name} did not create {paths}: {result or 'no response'}")
        for node_id, labels in self._labels.items():
            set_labels(self.engine, node_id, labels)

    def _survey(self, groups: Sequence[ServiceGroup]) -> tuple[SwarmView, Survey, dict[str, str]]:
        """Query the nodes for the groups' data; return a fresh view, the survey, and {NodeID: name}."""
        items = [
            placement.query_item(mount, spec["Name"])
            for group in groups
            for spec in group.specs
            for mount in service_data.local_mounts(spec)
            if mount.kind != ANONYMOUS
        ]
        members = {name: self._view.nodes[node_id] for name, node_id in _node_ids(self._view, self.store).items()}
        online = [name for name in self.peers.names if name not in members or members[name].state != "down"]
        results = _valid_results(self.peers.call(online, FIND, items))
        for name in self.peers.names:
            if name in results:
                continue
            if name in members and members[name].ready:
                hint = f"run `rpiomega doctor {name}`; after a change of roles, `rpiomega apply`"
                raise SwarmError("refused", f"{name} does not respond to {FIND}, and may have data of this stack", hint)
            self.warnings.append(f"{name} does not respond: any data of this stack on that node is ignored")
        labels = {item.label for group in groups for item in group.data}
        with_data = [name for name, result in results.items() if DATA in map(result["found"].get, labels)]

        def joined() -> tuple[SwarmView, dict[str, str]]:
            view = read_view(self.engine)
            ids = _node_ids(view, self.store)
            vouched = [name for name in ids if remote_placement.MEMBER in view.nodes[ids[name]].labels]
            if absent := [name for name in with_data if name not in vouched]:
                raise NotYet(", ".join(absent))
            return view, ids

        failure = SwarmError("refused", "a node with data of this stack is not in the swarm", "apply the states there")
        view, ids = until(joined, JOIN_TIMEOUT, failure=failure)
        by_id = {ids[name]: result for name, result in results.items() if name in ids}
        survey = Survey(
            found={node_id: result["found"] for node_id, result in by_id.items()},
            free={node_id: result["free"] for node_id, result in by_id.items()},
            managers={ids[name] for name in site_nodes.with_role(self.site, "manager") if name in ids},
        )
        return view, survey, {node_id: name for name, node_id in ids.items()}

    def _assign(
        self, group: ServiceGroup, node_id: str, view: SwarmView, survey: Survey, names: Mapping[str, str]
    ) -> dict[str, dict[str, Any]]:
        """Record the labels and directories that a group's node needs; return the changes."""
        node = view.nodes[node_id]
        name = names.get(node_id) or node.hostname
        labels = placement.label_values(group, node_id, view, survey)
        changes = {}
        for data in group.data:
            if labels[data.label] == MISSING:
                self.warnings.append(_missing_warning(data, name))
            elif node.labels.get(data.label) != HERE:
                changes[str(data)] = {"old": None, "new": name}
            for other in survey.nodes_with(data) - {node_id}:
                self.warnings.append(f"using {data} on {name}; {names[other]} has another copy: see `rpiomega status`")
        self._labels.setdefault(node_id, {}).update(labels)
        for spec in group.specs:
            for data in group.pins.get(spec["Name"], ()):
                item = placement.query_item(data, spec["Name"])
                new_directory = data.kind == BIND and survey.lacks(node_id, data)
                was_anonymous = "service" in item and node_id in survey.nodes_with(data)
                if labels[data.label] == HERE and (new_directory or was_anonymous):
                    self._to_create.setdefault(name, []).append(item)
        return changes


def confirm(engine: Engine, store: Store, peers: Peers) -> tuple[dict[str, Any], list[str]]:
    """
    Change MISSING labels to HERE on the nodes that now have the data, so that their services start.

    :return: (the changes as {data: {"old", "new"}}, a warning for each volume or directory that is still missing)
    """
    if not any(node.ready and MISSING in node.labels.values() for node in engine.nodes()):
        return {}, []
    view = read_view(engine)
    changes = {}
    warnings = []
    for name, node_id in _node_ids(view, store).items():
        node = view.nodes[node_id]
        missing = [data for data in _mounted_data(view) if node.ready and node.labels.get(data.label) == MISSING]
        result = None
        # In masterless mode each manager confirms only its own data, and workers cannot confirm theirs.
        if missing and name in peers.names:
            result = _valid_results(peers.call([name], FIND, [placement.query_item(data) for data in missing])).get(
                name
            )
        restored = [data for data in missing if result and data.label in result["found"]]
        if restored:
            set_labels(engine, node_id, {data.label: HERE for data in restored})
        changes.update({f"{data} on {name}": {"old": MISSING, "new": HERE} for data in restored})
        warnings += [_missing_warning(data, name) for data in missing if data not in restored]
    return changes, warnings


def pin_in_place(engine: Engine) -> list[str]:
    """
    Pin each unconstrained service with data to the node of its last task; return the names of these services.

    A swarm that is restored or has lost managers would otherwise start them on the remaining nodes, without their data.
    """
    view = read_view(engine)
    pinned = []
    for service in view.services.values():
        data = [item for item in service.data if item.kind != ANONYMOUS]
        nodes = {node_id for item in data for node_id in placement.last_nodes(service, item) if node_id in view.nodes}
        labelled_elsewhere = any(placement.labelled_nodes(item.label, view) - nodes for item in data)
        constrained = (
            service.pinned
            or service_data.is_global(service.spec)
            or constraints.pinned_by_user(service.spec, view.raw_nodes.values())
        )
        if len(nodes) == 1 and service.has_placement and not (constrained or labelled_elsewhere):
            set_labels(engine, min(nodes), {item.label: HERE for item in data})
            with maintenance.unless_removed():
                engine.update_service(service.id, functools.partial(placement.pinned, data=data))
                pinned.append(service.name)
    return sorted(pinned)


def withhold_missing(engine: Engine) -> None:
    """After a restore, change this manager's HERE labels to MISSING for the data that the node does not have."""
    view = read_view(engine)
    node_id = engine.local().node_id
    expected = [data for data in _mounted_data(view) if view.nodes[node_id].labels.get(data.label) == HERE]
    with contextlib.closing(connect(engine.base_url)) as client:
        found = local_data.find(client, [placement.query_item(data) for data in expected])["found"]
    set_labels(engine, node_id, {data.label: MISSING for data in expected if data.label not in found})


def set_labels(engine: Engine, node_id: str, labels: Mapping[str, str]) -> None:
    """Set data labels on one node, after removing them from all other nodes."""

    def remove(spec: dict[str, Any]) -> dict[str, Any]:
        return {**spec, "Labels": {key: value for key, value in spec["Labels"].items() if key not in labels}}

    for node in engine.nodes():
        if node.id != node_id and labels.keys() & node.labels.keys():
            with maintenance.unless_removed():
                engine.update_node(node.id, remove)
    engine.update_node(node_id, lambda spec: {**spec, "Labels": {**spec["Labels"], **labels}})


def _missing_warning(data: Data, node: str) -> str:
    return f"{data} is missing on {node}, so its services do not start; {service_data.missing_hint(data, node)}"


def _anonymous_warning(spec: Spec, data: Data) -> str:
    hint = f"name the volume, or label the service `{LABEL}: {DISPOSABLE}:{data.target}`"
    return f"service {spec['Name']} has several tasks, so each new task gets an empty {data}; {hint}"


def _mounted_data(view: SwarmView) -> list[Data]:
    """Return the named volumes and bind mounts of all services, without duplicates."""
    mounts = [mount for service in view.services.values() for mount in service.mounts if mount.kind != ANONYMOUS]
    return list({mount.label: mount for mount in mounts}.values())


def _node_ids(view: SwarmView, store: Store) -> dict[str, str]:
    """Return {name: NodeID} of the nodes that have published their NodeID in Consul."""
    published = store.snapshot().published
    ids = {owner.current(published, node): node.id for node in view.nodes.values()}
    return {name: node_id for name, node_id in ids.items() if name}


def _valid_results(results: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Return the well-formed results of FIND. A failed job returns a string, and workers are not trusted."""
    return {
        name: result
        for name, result in results.items()
        if isinstance(result, dict) and isinstance(result.get("found"), dict) and isinstance(result.get("free"), int)
    }
