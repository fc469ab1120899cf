"""`rpiomega update`, `history`, `rollback`, `move` and `rm`. A change gathers facts, gets a plan, and executes it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from omega.apps.data import storage
from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.plans import move as move_plan
from omega.plans.move_replica import plan_replica_move
from omega.plans.operations import STILL_STARTING
from omega.plans.override import plan_override
from omega.plans.remove import RemovalFacts, plan_removal
from omega.plans.rollback import ListedVersion, RollbackRequest, gather_rollback, plan_rollback, read_versions
from omega.plans.update import UpdateFacts, UpdateOptions, gather_app, gather_stack, plan_update
from omega.system.errors import Failure
from rpiomega.apps import lock, records
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.deploy import listing
from rpiomega.apps.deploy.build import collect_images
from rpiomega.errors import BadInput, CallError, ChecksFailed
from rpiomega.remote.session import Session

BackUp = Callable[[list[str]], dict[str, str]]  # backs up these nodes, and returns the errors by node


def update(session: Session, names: Sequence[str], options: UpdateOptions, back_up: BackUp) -> None:
    """Update these apps and stacks, or all, one after the other. Raise ChecksFailed if one has failed.

    :param back_up: saves a stack's data before its update
    """
    session.require_swarm()
    deployed = records.read(session)
    for name in names:
        if name not in deployed:
            raise BadInput(f"`rpiomega deploy` has not deployed {name}", "`rpiomega ps` lists the apps and stacks")

    cluster = SshCluster(session)
    has_failed = False
    for name in names or deployed:
        try:
            with cluster.lock(name, options.timeout):
                cluster.execute(plan_update(_update_facts(cluster, name, options, back_up), options))
        except Failure as error:
            has_failed = True
            outcome = "the new version is still starting" if error.kind == STILL_STARTING else "not updated"
            session.warn(f"{name}: {outcome}: {error.message}", *getattr(error, "__notes__", ()))
            if error.hint:
                session.warn(f"  next: {error.hint}")
    if has_failed:
        raise ChecksFailed


def _update_facts(
    cluster: SshCluster, name: str, options: UpdateOptions, back_up: BackUp
) -> UpdateFacts[DeploymentRecord]:
    record = cluster.read_record(name)
    if not record:
        raise BadInput("another command has removed it")
    if isinstance(record, AppRecord):
        return gather_app(cluster, name, record, options)
    node_ids = []
    for service in cluster.swarm.services.values():
        if service.state.stack == name and service.state.data:
            node_ids += service.state.nodes
    return gather_stack(cluster, name, record, cluster.swarm.node_names(node_ids), back_up)


def list_versions(session: Session, name: str) -> list[ListedVersion]:
    """Return an app's history, the oldest entry first. Raise BadInput if there is no such app."""
    records.require_own(session, name)
    return read_versions(SshCluster(session), name)


def roll_back(session: Session, name: str, request: RollbackRequest) -> None:
    """Return an app to an earlier version after a confirmation. Raise as `gather_rollback`, or Refused."""
    records.require_own(session, name)
    session.require_confirmable()
    cluster = SshCluster(session)
    with cluster.lock(name, request.timeout):
        cluster.execute(plan_rollback(gather_rollback(cluster, name, request), request))


def move(session: Session, name: str, target: str, timeout: int) -> None:
    """Move an app and its group after a confirmation. The same call completes an interrupted move.

    :raises Refused: the app cannot run on the target, or other containers depend on it
    :raises NodeError: the move has failed, and was rolled back
    """
    records.require_own(session, name)
    session.require_confirmable()
    cluster = SshCluster(session)
    if cluster.site.has_pools and not lock.master_responds(session):
        # The master may be the dead node that the app must leave. Without it, no other command can change the app.
        replicas = cluster.read_replicas()
        if name in replicas.apps:
            plan = plan_replica_move(cluster.site, cluster.placement, replicas, name, target, timeout)
            cluster.execute(plan)
            return
    with move_plan.lock(cluster, name, timeout) as group:
        if cluster.execute(move_plan.prepare(cluster, name, target, timeout)):
            moved = cluster.read_app_records()
            for member in sorted(group & moved.keys()):
                listing.record_move(session, member, moved[member].node)


def remove(session: Session, name: str, timeout: int, with_data: bool) -> None:
    """Remove an app or stack after a confirmation. The arguments are those of `plan_removal`.

    :raises Refused: ``reserved_name``, ``locked``, ``in_use``
    :raises CallError: ``not_found``: there is no such deployment
    :raises NodesFailed: a node that may have data to delete does not respond
    """
    records.require_own(session, name)
    session.require_confirmable()
    cluster = SshCluster(session)
    with cluster.lock(name, timeout):
        facts = _removal_facts(cluster, name, with_data)
        plan = plan_removal(facts, with_data, timeout)
        if facts.version and not session.yes:  # with --yes, the advice would come too late
            plan.notes.append(f"to run it under plain Compose, first: rpiomega export {name} [HOST:]FOLDER")
        if cluster.execute(plan):
            listing.forget(session, name)
            collect_images(session, name, {}, with_imported=with_data)


def _removal_facts(cluster: SshCluster, name: str, with_data: bool) -> RemovalFacts:
    placement = cluster.placement
    holder = placement.holder(name)
    record = cluster.read_record(name)
    facts = RemovalFacts(name, is_deployed=False, holder=holder)
    home = record.node if isinstance(record, AppRecord) else holder
    facts = replace(facts, neighbours=_other_apps(cluster, name, home))
    if with_data:
        # The former nodes of an app have copies too. Any node may have the volumes of a stack.
        nodes = [node for node in cluster.site.addresses if holder in ("", node) or placement.node_id(node)]
        for node in sorted(cluster.site.addresses.keys() - nodes):
            cause = f"{node} is not in service, and keeps any older copy of {name}"
            cluster.warn(f"warning: {cause}; run the same command again when it is back")
        facts = replace(facts, data=cluster.query_all(nodes, storage.find, name))
        facts = replace(facts, copies=cluster.query_all(nodes, storage.find_kept, name))

    try:
        preview = cluster.preview_removal(name)
    except CallError as error:
        has_leftovers = holder or any(facts.data.values())
        if error.kind == "not_found" and with_data and has_leftovers:
            return facts
        raise
    if not isinstance(record, AppRecord):
        return replace(facts, is_deployed=True, resources=preview["removed"], mounts=preview["kept"])
    mounts = {f"folder {naming.folder_of(name)}": [holder or record.node]}
    for path in record.version.host_data():
        mounts[f"host path {path}"] = [holder or record.node]
    facts = replace(facts, version=record.version)
    return replace(facts, is_deployed=True, resources=[f"app {name}"], mounts=mounts)


def _other_apps(cluster: SshCluster, app: str, node: str) -> list[AppVersion]:
    return [
        record.version for name, record in cluster.read_app_records().items() if name != app and record.node == node
    ]


def start_without_quorum(session: Session, app: str, timeout: int) -> None:
    """Run a replicated app on the last manager after a confirmation. `timeout`: seconds to become ready."""
    session.require_confirmable()
    cluster = SshCluster(session)
    records.require_own(session, app)
    with lock.hold_unless_master_down(session, app, timeout):
        cluster.execute(plan_override(cluster.site, cluster.read_replicas(), app, timeout))
