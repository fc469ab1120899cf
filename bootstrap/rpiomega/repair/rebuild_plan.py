"""The decisions of `rpiomega rebuild`, as pure functions of the master's records and of what the nodes report."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from omega.apps.model import naming
from omega.apps.records.record_store import DeploymentRecord, StackRecord, only_apps
from omega.apps.run.placement import Placement, SwarmListing
from omega.master.recovery.rebuild import RebuildFacts
from omega.replication import memory
from omega.replication.protocol import Record
from omega.system import constraints, routes
from rpiomega.errors import BadInput, Refused
from rpiomega.site import Site


@dataclass(frozen=True)
class Survey:
    """What a rebuild knows.

    :param deployments: the master's records by name
    :param facts: by node, without those that are left out
    :param old_swarm: None if no manager can read it
    """

    site: Site
    deployments: Mapping[str, DeploymentRecord]
    facts: Mapping[str, RebuildFacts]
    old_swarm: Placement | None = None

    @property
    def managers(self) -> dict[str, RebuildFacts]:
        """The facts of the managers. No worker is believed about a replicated app or about the swarm."""
        return {node.name: self.facts[node.name] for node in self.site.managers if node.name in self.facts}


@dataclass(frozen=True)
class RebuildPlan:
    """Where the apps return.

    :param nodes: {app: the node that has its current data}
    :param replica_records: {app: the record with which the new Consul begins}
    """

    nodes: dict[str, str] = field(default_factory=dict)
    replica_records: dict[str, Record] = field(default_factory=dict)

    def is_replicated(self, app: str) -> bool:
        """Return whether an app needs a lease."""
        return bool(self.replica_records.get(app, Record()).primary)


def read_old_swarm(survey: Survey) -> Placement | None:
    """Return the nodes of the old swarm with their labels; None if no manager can read them."""
    addresses = {node.name: node.address for node in survey.site.nodes.values()}
    for facts in survey.managers.values():
        if facts.nodes:
            return Placement(addresses, SwarmListing(facts.nodes, {}))
    return None


def plan(survey: Survey, choices: Mapping[str, str]) -> RebuildPlan:
    """Return the node of each app.

    :param choices: {app: the node whose data the owner has chosen}
    :raises Refused: ``ambiguous_data``: several nodes may have the current data of an app
    :raises BadInput: a choice names no app, or a node without its data
    """
    apps = only_apps(survey.deployments)
    for app in choices.keys() - apps.keys():
        raise BadInput(f"--data: there is no app {app}", f"the apps are: {', '.join(apps) or 'none'}")
    result = RebuildPlan()
    for app in sorted({app for facts in survey.managers.values() for app in (*facts.records, *facts.live_epochs)}):
        result.replica_records[app] = _replica_record(survey, app, choices.get(app, ""))
    for app, record in apps.items():
        if result.is_replicated(app):
            result.nodes[app] = result.replica_records[app].primary
        else:
            result.nodes[app] = _node_of(survey, app, record.node, choices.get(app, ""))
    return result


def holders(survey: Survey, app: str) -> set[str]:
    """Return the nodes that have a copy of an app's folder."""
    return {name for name, facts in survey.facts.items() if app in facts.folders}


def _node_of(survey: Survey, app: str, recorded: str, choice: str) -> str:
    """Return the node of an app that is not replicated: the one in its record, unless something contradicts that."""
    with_copy = holders(survey, app)
    if choice:
        _require_holder(app, choice, with_copy)
        return choice
    labelled = survey.old_swarm.holder(app) if survey.old_swarm else ""
    candidates = with_copy | {recorded}
    if labelled in survey.site.nodes:
        candidates.add(labelled)
    is_confirmed = labelled == recorded and recorded in survey.facts
    if len(candidates) == 1 or is_confirmed:
        return recorded
    evidence = f"the master's record names {recorded}, and {naming.folder_of(app)} is on {_listed(with_copy)}"
    raise _ambiguous(app, evidence)


def _replica_record(survey: Survey, app: str, choice: str) -> Record:
    """Return the successor of the newest record. A majority of the managers has seen each change of the primary."""
    managers = survey.managers
    known = [facts.records[app] for facts in managers.values() if app in facts.records]
    # Writable data has the epoch of its record, so it still counts if that file is lost.
    writers = {name: facts.live_epochs[app] for name, facts in managers.items() if app in facts.live_epochs}
    known += [Record(epoch, name) for name, epoch in writers.items()]
    newest = max(known, key=lambda record: (record.epoch, record.serial))
    rivals = {record.primary for record in known if record.epoch == newest.epoch}

    if choice and newest.primary and rivals != {choice}:
        _require_holder(app, choice, set(writers))
        newest = Record(memory.next_era(newest.epoch), choice)
    elif len(rivals) > 1:
        raise _ambiguous(app, f"{_listed(rivals)} have each run it as its primary")
    # With a new token, no lease is renewed until the primary has confirmed this record.
    return replace(newest, claimed=False, token=secrets.token_hex(8), serial=newest.serial + 1, index=0)


def _require_holder(app: str, node: str, with_copy: set[str]) -> None:
    if node not in with_copy:
        raise BadInput(f"--data: {node} does not have the data of {app}", f"it is on {_listed(with_copy)}")


def _ambiguous(app: str, evidence: str) -> Refused:
    hint = f"connect any missing disk, or compare the copies and add --data {app}=NODE; no copy is deleted"
    return Refused("ambiguous_data", f"cannot tell which node has the current data of {app}: {evidence}", hint)


def _listed(nodes: set[str]) -> str:
    return " and ".join(sorted(nodes)) or "no node"


def losses(survey: Survey) -> list[str]:
    """Return a line for each thing that the new swarm will lack, as far as the managers know it."""
    stacks = {*survey.deployments, routes.INGRESS_STACK}
    lines = set()
    managers = list(survey.managers.values())
    for facts in [facts for facts in managers if facts.nodes] or managers:
        for item in facts.objects:
            if item.stack not in stacks and not naming.is_sealed(item.name):
                lines.add(f"{item.kind} {item.name}")
    if old_swarm := survey.old_swarm:
        for node_id, node in old_swarm.swarm.nodes.items():
            if node.in_maintenance:
                lines.add(f"the maintenance of {old_swarm.node_name(node_id)}")
    return sorted(lines)


def empty_volumes(survey: Survey) -> Iterator[str]:
    """Yield a line for each volume of a stack that is not on its node. The new swarm cannot know that it existed."""
    for stack, record in survey.deployments.items():
        if not isinstance(record, StackRecord):
            continue
        volumes = record.compose.get("volumes") or {}
        for name, service in record.services.items():
            keys = [mount["source"] for mount in service.get("volumes") or [] if mount.get("source") in volumes]
            names = [(volumes[key] or {}).get("name") or f"{stack}_{key}" for key in keys]
            for node in _named_nodes(service) & survey.facts.keys():
                for volume in sorted(set(names) - set(survey.facts[node].volumes)):
                    yield f"volume {volume} is not on {node}, so {stack}_{name} will start with an empty one"


def postponed(survey: Survey, rebuild: RebuildPlan, without: Collection[str]) -> list[str]:
    """Return the apps and stacks whose deployment would only wait for one of the nodes that are left out."""
    # A replicated app needs its supervisor to fail over.
    names = {app for app, node in rebuild.nodes.items() if node in without and not rebuild.is_replicated(app)}
    for name, record in survey.deployments.items():
        if isinstance(record, StackRecord):
            nodes = {node for service in record.services.values() for node in _named_nodes(service)}
            if nodes.intersection(without):
                names.add(name)
    return sorted(names)


def _named_nodes(service: Mapping[str, Any]) -> set[str]:
    placement = (service.get("deploy") or {}).get("placement") or {}
    spec = {"TaskTemplate": {"Placement": {"Constraints": placement.get("constraints") or []}}}
    return constraints.values(spec, "node.hostname", "==")
