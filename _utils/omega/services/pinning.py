"""
Keeps services on the node that has their data: asks the nodes, sets the node labels, adds the constraints.

The decisions are in omega.services.placement. Managers ask the other nodes by Salt's peer interface, which the master
opens to them for the two functions FIND and CREATE only (docs.saltproject.io, "Peer Communication").
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from omega.consul import lock as consul_lock
from omega.core import constraints, service_data
from omega.core import pillar as salt_pillar
from omega.core.polling import NotYet, until
from omega.core.service_data import ANONYMOUS, BIND, DISPOSABLE, HERE, LABEL, MISSING, Data
from omega.docker import local_data
from omega.docker.engine import connect
from omega.docker.local_data import DATA
from omega.services import placement
from omega.services import view as views
from omega.services.placement import Group, Spec, Survey
from omega.services.view import View
from omega.site import nodes as site_nodes
from omega.swarm import maintenance, owner
from omega.swarm.api import Engine, SwarmError
from omega.swarm.record import PREFIX, Store

FIND, CREATE = "swarm.find_data", "swarm.create_data"
PEER_TIMEOUT = 90  # seconds: a slow board that applies states needs long to start another job
PEER_LOCK = PREFIX + "peer-lock"
JOIN_TIMEOUT = 120.0  # seconds until a node that has data is in the swarm: all nodes apply at once


@dataclass(frozen=True)
class Peers:
    """The nodes that a manager can ask.

    :param names: of these nodes; without a Salt master only the manager itself
    :param call: takes (names, function, items), returns {name: answer} of the nodes that answered
    """

    names: Sequence[str]
    call: Callable[[list[str], str, list[dict[str, str]]], Mapping[str, Any]]

    @classmethod
    def of_minion(cls, module: Mapping[str, Any], store: Store) -> Peers:
        """Return the Peers of a minion. `module`: globals() of a module of Salt, with __opts__ and so on.

        Concurrent peer calls deadlock a master without worker pools: each blocks a worker, and needs another one
        (salt/daemons/masterapi.py, `minion_pub`). So before Salt 3008 the managers take turns, by a lock in `store`.
        """
        opts, pillar, functions = module["__opts__"], module["__pillar__"], module["__salt__"]
        has_pools = module["__grains__"].get("saltversioninfo", [3008])[0] >= 3008

        def call(names: list[str], function: str, items: list[dict[str, str]]) -> Mapping[str, Any]:
            others = [name for name in names if name != opts["id"]]
            answers = {opts["id"]: functions[function](items)} if opts["id"] in names else {}
            if others:
                lock = consul_lock.hold(store.client, PEER_LOCK, store.node, wait=3 * PEER_TIMEOUT)
                with contextlib.nullcontext() if has_pools else lock:
                    published = functions["publish.publish"](others, function, [items], "list", timeout=PEER_TIMEOUT)
                answers.update(published if isinstance(published, dict) else {})
            return answers

        alone = opts.get("file_client") == "local"
        return cls([opts["id"]] if alone else list(site_nodes.nodes(salt_pillar.site(pillar))), call)


class Pinning:
    """The placement of one stack's services; see omega.swarm.stack.run.Placement.

    :param engine: of a manager
    """

    def __init__(self, engine: Engine, store: Store, peers: Peers) -> None:
        self.engine, self.store, self.peers = engine, store, peers
        self.warnings: list[str] = []
        self._view: View  # set by `plan`
        self._unsettled: list[Group] = []
        self._pins: dict[str, list[Data]] = {}
        self._labels: dict[str, dict[str, str]] = {}  # {NodeID: the labels that it gets}
        self._create: dict[str, list[dict[str, str]]] = {}  # {name of a node: items}

    def plan(self, specs: Sequence[Spec]) -> None:
        """
        Determine the constraints for `pinned`, without contacting other nodes.

        :param specs: of the services, as the Docker CLI sends them
        :raises SwarmError: "refused" for an invalid data label or constraint
        """
        view, specs = views.look(self.engine), [placement.with_named_volumes(spec) for spec in specs]
        for spec in specs:
            placement.check_label(spec)
            placement.check_constraints(spec, view)
        groups = placement.groups(specs, view)
        servers = [spec for spec in specs if not any("Job" in mode for mode in spec["Mode"])]
        self.warnings = [
            _unkept(spec, one) for spec in servers for one in service_data.of_service(spec) if not one.source
        ]
        self._pins = {name: data for group in groups for name, data in group.pins.items()}
        self._labels, self._create = {}, {}
        self._view, self._unsettled = view, [group for group in groups if not placement.settled(group, view)]

    def locate(self) -> dict[str, dict[str, Any]]:
        """
        Choose a node for the data of the last `plan`. The nodes are surveyed only if some data is not settled.

        :return: the changes that `prepare` would make, {data: {"old": node, "new": node}}
        :raises SwarmError: "refused" if it is not certain which node has some data
        """
        groups = self._unsettled
        if not groups:
            return {}
        view, survey, names = self._survey(groups, self._view)
        located = [(group, placement.locate(group, view, survey)) for group in groups]
        taken = [(group, node_id) for group, node_id in located if node_id]
        for group in (group for group, node_id in located if not node_id):
            taken.append((group, placement.choose(group, view, survey, taken)))
        return {key: change for one in taken for key, change in self._place(*one, view, survey, names).items()}

    def pinned(self, spec: Spec) -> Spec:
        """Return a service's spec as it is deployed: with names for anonymous volumes, and its data's constraints."""
        spec = placement.with_container_labels(placement.with_named_volumes(spec))
        return placement.pinned(spec, self._pins.get(spec["Name"], ()))

    def prepare(self) -> None:
        """Create folders and set labels as planned. Raise SwarmError if a node does not confirm its folders."""
        for name, items in self._create.items():
            answer = self.peers.call([name], CREATE, items).get(name)
            if not isinstance(answer, list):
                listed = ", ".join(item.get("path") or item["volume"] for item in items)
                raise SwarmError("refused", f"{name} has not created {listed}: {answer or 'no answer'}")
        for node_id, labels in self._labels.items():
            set_labels(self.engine, node_id, labels)

    def _survey(self, groups: Sequence[Group], before: View) -> tuple[View, Survey, dict[str, str]]:
        """Ask the nodes what they have; return the view after that, their answers, and {NodeID: name}."""
        mounts = [(spec, one) for group in groups for spec in group.specs for one in service_data.local_mounts(spec)]
        items = [placement.request(one, spec["Name"]) for spec, one in mounts if one.kind != ANONYMOUS]
        ids = _node_ids(before, self.store)
        off = [name for name in self.peers.names if name in ids and before.nodes[ids[name]].state == "down"]
        asked = [name for name in self.peers.names if name not in off]
        answers = _valid(self.peers.call(asked, FIND, items))
        for name in self.peers.names:
            if name in ids and name not in answers and before.nodes[ids[name]].ready:
                hint = f"`rpiomega doctor {name}`; after a change of roles `rpiomega bootstrap`"
                raise SwarmError("refused", f"{name} does not answer {FIND}, and may have data of this stack", hint)
            if name not in answers:
                self.warnings.append(f"{name} does not answer: data that it may have of this stack is not used")
        labels = {one.label for group in groups for one in group.data}
        having = [name for name, said in answers.items() if any(said["found"].get(one) == DATA for one in labels)]

        def joined() -> tuple[View, dict[str, str]]:
            view = views.look(self.engine)
            ids = _node_ids(view, self.store)
            if absent := [name for name in having if name not in ids]:
                raise NotYet(", ".join(absent))
            return view, ids

        late = SwarmError("refused", "a node with data of this stack is not in the swarm", "apply the states there")
        view, ids = until(joined, JOIN_TIMEOUT, failure=late)
        known = {ids[name]: said for name, said in answers.items() if name in ids}
        survey = Survey(*({node_id: said[key] for node_id, said in known.items()} for key in ("found", "free")))
        return view, survey, {node_id: name for name, node_id in ids.items()}

    def _place(
        self, group: Group, node_id: str, view: View, survey: Survey, names: Mapping[str, str]
    ) -> dict[str, dict[str, Any]]:
        """Note what a group's node needs; return the changes."""
        node, name = view.nodes[node_id], names.get(node_id) or view.nodes[node_id].hostname
        labels, changes = placement.label_values(group, node_id, view, survey), {}
        for one in group.data:
            if labels[one.label] == MISSING:
                self.warnings.append(missing(one, name))
            elif node.labels.get(one.label) != HERE:
                changes[str(one)] = {"old": None, "new": name}
            for other in survey.having(one) - {node_id}:
                self.warnings.append(f"{one} of {name} is used; {names[other]} has another copy: see `rpiomega status`")
        self._labels.setdefault(node_id, {}).update(labels)
        for spec in group.specs:
            for one in group.pins.get(spec["Name"], ()):
                item = placement.request(one, spec["Name"])
                new = one.kind == BIND and survey.lacks(node_id, one)
                if labels[one.label] == HERE and (new or "service" in item and node_id in survey.having(one)):
                    self._create.setdefault(name, []).append(item)
        return changes


def confirm(engine: Engine, store: Store, peers: Peers) -> tuple[dict[str, Any], list[str]]:
    """
    Turn the labels MISSING into HERE on the nodes that have this data now: their services start then.

    :return: (changes as {data: {"old", "new"}}, one warning for each piece of data that is still missing)
    """
    if not any(node.ready and MISSING in node.labels.values() for node in engine.nodes()):
        return {}, []
    view, changes, warnings = views.look(engine), {}, []
    for name, node_id in _node_ids(view, store).items():
        node = view.nodes[node_id]
        data = [one for one in _used(view) if node.ready and node.labels.get(one.label) == MISSING]
        items = [placement.request(one) for one in data]
        # Without a Salt master nobody can be asked: each node confirms its own data, and a worker cannot.
        answer = _valid(peers.call([name], FIND, items)).get(name) if data and name in peers.names else None
        there = [one for one in data if answer and one.label in answer["found"]]
        if there:
            set_labels(engine, node_id, {one.label: HERE for one in there})
        changes.update({f"{one} on {name}": {"old": MISSING, "new": HERE} for one in there})
        warnings += [missing(one, name) for one in data if one not in there]
    return changes, warnings


def pin_in_place(engine: Engine) -> list[str]:
    """
    Pin each service that has data and no constraint to the node of its last task; return the names of these services.

    For a swarm that is restored, or has lost managers: it would start them on the nodes that are left, without data.
    """
    view, done = views.look(engine), []
    for service in view.services.values():
        data = [one for one in service.data if one.kind != ANONYMOUS]
        nodes = {node_id for one in data for node_id in placement.last_nodes(service, one) if node_id in view.nodes}
        elsewhere = any(placement.holding(one.label, view) - nodes for one in data)
        fixed = (
            service.pinned
            or service_data.is_global(service.spec)
            or constraints.owners_pin(service.spec, view.raw.values())
        )
        if len(nodes) == 1 and service.placeable and not (fixed or elsewhere):
            set_labels(engine, min(nodes), {one.label: HERE for one in data})
            with maintenance.unless_removed():
                engine.update_service(service.id, functools.partial(placement.pinned, data=data))
                done.append(service.name)
    return sorted(done)


def withhold_missing(engine: Engine) -> None:
    """Turn this manager's own labels HERE into MISSING for the data that it does not have, after a restore."""
    view, node_id = views.look(engine), engine.local().node_id
    data = [one for one in _used(view) if view.nodes[node_id].labels.get(one.label) == HERE]
    with contextlib.closing(connect(engine.base_url)) as client:
        found = local_data.find(client, [placement.request(one) for one in data])["found"]
    set_labels(engine, node_id, {one.label: MISSING for one in data if one.label not in found})


def set_labels(engine: Engine, node_id: str, labels: Mapping[str, str]) -> None:
    """Give labels of data to one node, and take them from all others."""

    def change(spec: dict[str, Any], own: bool) -> dict[str, Any]:
        kept = {key: value for key, value in spec["Labels"].items() if key not in labels}
        return {**spec, "Labels": {**kept, **labels} if own else kept}

    for node in engine.nodes():
        if node.id != node_id and labels.keys() & node.labels.keys():
            with maintenance.unless_removed():
                engine.update_node(node.id, functools.partial(change, own=False))
    engine.update_node(node_id, functools.partial(change, own=True))


def missing(data: Data, node: str) -> str:
    """Return the line that says that some data is not on its node, with the next steps."""
    return f"{data} is missing on {node}, so its services do not start; {service_data.missing_hint(data, node)}"


def _used(view: View) -> list[Data]:
    """Return the volumes and bind mounts of all services, each once."""
    mounts = [one for service in view.services.values() for one in service.mounts if one.kind != ANONYMOUS]
    return list({one.label: one for one in mounts}.values())


def _unkept(spec: Spec, data: Data) -> str:
    hint = f"name the volume, or label the service `{LABEL}: {DISPOSABLE}:{data.target}`"
    return f"service {spec['Name']} has several tasks, so each new task gets an empty {data}; {hint}"


def _node_ids(view: View, store: Store) -> dict[str, str]:
    """Return {name: NodeID} of the nodes that have published which entry of the swarm they are."""
    published = store.snapshot().published
    named = {owner.current(published, node): node.id for node in view.nodes.values()}
    return {name: node_id for name, node_id in named.items() if name}


def _valid(answers: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Return the answers to FIND that have its shape; a failed job answers with a text."""
    return {
        name: said
        for name, said in answers.items()
        if isinstance(said, dict) and isinstance(said.get("found"), dict) and isinstance(said.get("free"), int)
    }
