"""
`move`: finds where an app's group is, and finishes or undoes an interrupted move. `move_data` plans a new one, and
`move_replica` that of a replicated app.

The node label of an app's folder decides where the app runs, so moving the first label is the commit. The labels of a
group are never on two nodes: see `Reassign`. Both nodes journal their part, and the old data is kept.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from omega.apps.data import data_plans
from omega.apps.model import groups
from omega.apps.model.state import AppState
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control, journal, preflight, release
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster
from omega.plans.facts import read_running_state, reconcile
from omega.plans.move_data import (
    directories_of,
    gather_move,
    plan_move,
    with_host_disks,
)
from omega.plans.move_operations import (
    CheckUrls,
    Reassign,
    Retire,
    SaveNode,
    StartInPlace,
)
from omega.plans.move_replica import plan_replica_move
from omega.plans.operations import AssignNode
from omega.system import routes
from omega.system.errors import BadInput, Refused


@contextlib.contextmanager
def lock(cluster: Cluster, app: str, timeout: float) -> Iterator[set[str]]:
    """Hold `Cluster.lock` for all apps that may move with an app, and yield them. Raise as that does."""
    names = _tied_apps(cluster, app)
    with contextlib.ExitStack() as stack:
        for name in sorted(names):  # in one order, so that two commands never wait for each other
            stack.enter_context(cluster.lock(name, timeout))
        if not _tied_apps(cluster, app) <= names:
            raise Refused("locked", f"another app has just joined {app}", "run the same command again")
        yield names


def _tied_apps(cluster: Cluster, app: str) -> set[str]:
    versions = [record.version for record in cluster.read_app_records().values()]
    return {app, *(version.name for version in groups.group_of(app, versions))}


def prepare(cluster: Cluster, app: str, target: str, timeout: float) -> Plan:
    """
    Gather the facts, and return the plan that moves an app's group. It also finishes or undoes an interrupted move.

    The caller holds `lock`.

    :param timeout: seconds for the services of each app to become ready
    :raises BadInput: there is no such app, or the target cannot take apps
    :raises Refused: ``cannot_move``, ``no_node``, ``other_version``
    """
    replicas = cluster.read_replicas()
    if app in replicas.apps:
        return plan_replica_move(cluster.site, cluster.placement, replicas, app, target, timeout)

    records = _read_records(cluster, app, target)
    holder = _find_holder(cluster, app, records)
    group = _find_group(cluster, app, holder, records)
    leaving_target = [record for record in group if _is_leaving(cluster, target, record.version.name)]
    if leaving_target and holder == target:
        return _plan_return(cluster, group, holder, target, timeout)
    absent = [name for name in _names(group) if not _state_if_up(cluster, holder, name)]
    if leaving_target and absent:
        plan = _plan_return(cluster, leaving_target, holder, target, timeout)
        plan.notes += _check_staying(app, set(_names(group)) - set(_names(leaving_target)), holder, target)
        return plan
    if cluster.placement.has_label(app):
        cluster.placement.app_node(app)  # raises if that is unavailable
    elif not cluster.placement.node_id(holder):
        raise Refused("no_node", f"{app} is on no node that is in service", "rpiomega status")
    if absent:  # as after an interrupted rollback of a move
        former = records[absent[0]].node
        hint = "rpiomega status" if former == holder else f"first: rpiomega move {absent[0]} --to {former}"
        raise Refused("cannot_move", f"{holder} does not have {absent[0]}", hint)
    if holder == target:
        return _plan_completion(cluster, group, target, timeout)

    running = [_running_record(cluster, record, holder) for record in group]
    plan = plan_move(gather_move(cluster, running, holder, target), timeout)
    plan.operations[:0] = _completion_so_far(cluster, group, holder)
    for record in filter(_has_web_ports_of_node, running):
        change = f"from {cluster.site.addresses[holder]} to {cluster.site.addresses[target]}"
        hint = "update your DNS records and your router's port forwarding"
        plan.notes.append(f"warning: the web ports of {record.version.name} move {change}; {hint}")
    return plan


def _has_web_ports_of_node(record: AppRecord) -> bool:
    """Return whether an app has port 80 or 443 at its node's own address, as a kept proxy does."""
    ports = [port for service in record.services.values() for port in service.get("ports", [])]
    return not record.version.address and any(routes.is_web_port(port.get("published")) for port in ports)


def _read_records(cluster: Cluster, app: str, target: str) -> dict[str, AppRecord]:
    """Return the records of all apps. Raise as `prepare` if this one cannot move to the target."""
    if app not in cluster.placement.apps:
        cluster.placement.app_node(app)  # raises
    records = cluster.read_app_records()
    if app not in records:
        hint = f"run `rpiomega deploy` in the project's folder; after an interrupted `rm`, first: rpiomega rm {app}"
        raise BadInput(f"the master has no record of {app}", hint)
    if records[app].version.replicate:
        raise Refused("cannot_move", f"{app} is replicated, but no manager reports its copies", "rpiomega status")
    if {records[app].node, target} & set(cluster.site.remote) or not cluster.placement.node_id(target):
        raise BadInput("an app moves only between nodes at home that are in service", "see `rpiomega status`")
    return records


def _names(group: Sequence[AppRecord]) -> list[str]:
    return [record.version.name for record in group]


def _label_holder(cluster: Cluster, app: str) -> str:
    return cluster.placement.holder(app) if cluster.placement.has_label(app) else ""


def _find_holder(cluster: Cluster, app: str, records: Mapping[str, AppRecord]) -> str:
    """Return the node whose data of an app counts, or "". An app that a move has left unlabelled follows its group."""
    if holder := _label_holder(cluster, app):
        return holder
    source = records[app].node
    companions = groups.group_of(app, [record.version for record in records.values() if record.node == source])
    holders = {_label_holder(cluster, version.name) for version in companions} - {"", source}
    if holders:  # the move was committed
        return min(holders)
    return source if _is_leaving(cluster, source, app) else ""


def _find_group(cluster: Cluster, app: str, holder: str, records: Mapping[str, AppRecord]) -> list[AppRecord]:
    """Return the apps that move with an app, in the order of their start. Raise Refused if one is replicated."""
    beside = []
    for name, record in records.items():
        is_at_home = name in cluster.placement.apps and record.node not in cluster.site.remote
        if is_at_home and _label_holder(cluster, name) in (holder, ""):
            beside.append(record.version)
    group = groups.group_of(app, beside)
    for version in group:
        if version.replicate:
            cause = f"{app} belongs together with {version.name}, which is replicated, and moves only alone"
            raise Refused("cannot_move", cause, f"first deploy {version.name} with --replicate off")
    return [records[version.name] for version in group]


def _read_state(cluster: Cluster, node: str, app: str) -> AppState | None:
    state = cluster.query(node, control.read_state, app)
    if state and state.phase in journal.RENAMING and not cluster.dry_run:
        cluster.call(node, release.settle, app)
        return cluster.query(node, control.read_state, app)
    return state


def _state_if_up(cluster: Cluster, node: str, app: str) -> AppState | None:
    is_up = node in cluster.site.addresses and not cluster.placement.is_down(node)
    return _read_state(cluster, node, app) if is_up else None


def _is_leaving(cluster: Cluster, node: str, app: str) -> bool:
    state = _state_if_up(cluster, node, app)
    return bool(state and state.moving_to)


def _plan_return(cluster: Cluster, group: list[AppRecord], holder: str, source: str, timeout: float) -> Plan:
    """Return the plan that undoes an interrupted move: the apps start on the data that their source still has."""
    apps = _names(group)
    records = [_record_on(cluster, record, source) for record in group]
    plan = Plan([AssignNode(app, source) for app in apps] if holder == source else [Reassign(apps, source)])
    plan.operations.append(StartInPlace(apps, source, timeout))
    for app in apps:
        plan.notes.append(f"{app} starts on {source} again, with its data from the moment when the move stopped it")
    if cluster.placement.is_down(holder):
        plan.notes.append(f"what it has written on {holder} since stays there; `rpiomega status` names it later")
        plan.notes.append(f"if {holder} is only cut off, switch it off: it runs the app until it reaches a manager")
    plan.follow_up = [SaveNode(records), *_former_copies(cluster, group, source), *map(CheckUrls, records)]
    return plan


def _check_staying(app: str, staying: set[str], holder: str, source: str) -> list[str]:
    """Return a warning for each app of a group that its source has set aside already. Raise Refused if `app` is one."""
    if app in staying:
        hint = f"when {holder} is back, run the same command again; or: rpiomega restore app {app} --node {source}"
        raise Refused("cannot_move", f"{app} cannot return: it is on {holder}, and {source} no longer has it", hint)
    return [f"warning: {name} stays on {holder}, so {app} lacks it and the paths it writes" for name in sorted(staying)]


def _plan_completion(cluster: Cluster, group: list[AppRecord], node: str, timeout: float) -> Plan:
    """Return the plan for apps that are on the node already. An interrupted command may have left them on others."""
    apps = _names(group)
    former = _former_copies(cluster, group, node)
    if not former and all(record.node == node for record in group):
        return Plan(notes=[f"{app} is already on {node}" for app in apps])
    if app := next(filter(cluster.placement.is_data_missing, apps), ""):
        raise Refused("cannot_move", f"the data of {app} is missing on {node}", f"rpiomega restore app {app}")
    records = [_record_on(cluster, reconcile(cluster, node, record), node) for record in group]
    operations = [*(AssignNode(app, node) for app in apps), StartInPlace(apps, node, timeout)]
    return Plan(operations, [SaveNode(records), *former, *map(CheckUrls, records)])


def _completion_so_far(cluster: Cluster, group: list[AppRecord], holder: str) -> Iterator[Operation]:
    """Yield the labels and records that an interrupted move has left out. `_find_holder` needs them after the next."""
    for app in _names(group):
        if not cluster.placement.has_label(app):
            yield AssignNode(app, holder)
    for record in group:
        if record.node != holder:
            yield SaveNode([_record_on(cluster, reconcile(cluster, holder, record), holder)])


def _record_on(cluster: Cluster, record: AppRecord, node: str) -> AppRecord:
    """Return a record for a node that has the app's data. Raise Refused if that has another version."""
    version = record.version
    report = cluster.query(node, preflight.inspect, with_host_disks(version).without_settings())
    if report.installed != version.id:
        cause = f"{node} has the data of another version than the master has recorded"
        raise Refused("other_version", cause, f"rpiomega restore app {version.name} --node {node}")
    if node == record.node:
        return record
    return replace(record, node=node, version=replace(version, disks=with_host_disks(version).disks | report.disks))


def _former_copies(cluster: Cluster, group: list[AppRecord], holder: str) -> list[Operation]:
    others = [node for node in cluster.site.addresses if node != holder and cluster.placement.is_up(node)]
    operations: list[Operation] = []
    for app in reversed(directories_of([record.version for record in group])):
        found = cluster.query_all(others, data_plans.for_departure, app, _names(group))
        operations += [
            Retire(app, node, data_plan.trees) for node, data_plan in sorted(found.items()) if data_plan.trees
        ]
    return operations


def _running_record(cluster: Cluster, record: AppRecord, holder: str) -> AppRecord:
    """Return the record of the version that a node has. Raise Refused if a release is changing the app."""
    app = record.version.name
    if _is_leaving(cluster, holder, app):
        return record
    record = reconcile(cluster, holder, record)
    if read_running_state(cluster, holder, record.version).phase:
        raise Refused("busy", f"the last update of {app} has not finished", f"wait for it: rpiomega logs {app}")
    return record
