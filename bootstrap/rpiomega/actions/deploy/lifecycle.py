"""`rpiomega update`, `move` and `rm`: each gathers facts, gets a plan, and executes it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from omega.apps import naming, storage
from omega.apps.plans import move as move_plan
from omega.apps.plans.remove import RemovalFacts, plan_removal
from omega.apps.plans.update import UpdateFacts, UpdateOptions, gather_app, gather_stack, plan_update
from omega.apps.record_store import DeploymentRecord
from omega.core.errors import Failure
from omega.core.service_data import VOLUME
from rpiomega.actions.build import collect_images
from rpiomega.actions.deploy import lock, records
from rpiomega.actions.deploy.cluster import SshCluster
from rpiomega.errors import BadInput, CallError, ChecksFailed
from rpiomega.remote.session import Session


def update(session: Session, names: Sequence[str], timeout: int, with_backup: bool) -> None:
    """Update these apps and stacks, or all, one after the other. Raise ChecksFailed if one has failed."""
    session.require_swarm()
    deployed = records.read(session)
    for name in names:
        if name not in deployed:
            raise BadInput(f"`rpiomega deploy` has not deployed {name}", "`rpiomega ps` lists the apps and stacks")

    cluster = SshCluster(session)
    options = UpdateOptions(timeout, with_backup)
    has_failed = False
    for name in names or deployed:
        try:
            cluster.execute(plan_update(_update_facts(cluster, name, deployed[name]), options))
        except Failure as error:
            has_failed = True
            session.warn(f"{name}: not updated: {error.message}", *getattr(error, "__notes__", ()))
            if error.hint:
                session.warn(f"  next: {error.hint}")
    if has_failed:
        raise ChecksFailed


def _update_facts(cluster: SshCluster, name: str, record: DeploymentRecord) -> UpdateFacts:
    if record.version:
        return gather_app(cluster, name, record)
    node_ids = []
    for service in cluster.swarm.services.values():
        if service.state.stack == name and service.state.data:
            node_ids += service.state.nodes
    return gather_stack(cluster, name, record, cluster.swarm.node_names(node_ids))


def move(session: Session, name: str, target: str, timeout: int) -> None:
    """Move an app after a confirmation. The same call completes an interrupted move.

    :raises Refused: the app cannot run on the target, or other containers depend on it
    :raises NodeError: the move has failed, and was rolled back
    """
    records.require_own(session, name)
    session.require_confirmable()
    cluster = SshCluster(session)
    cluster.execute(move_plan.prepare(cluster, name, target, timeout), confirm=True)


def remove(session: Session, name: str, timeout: int, with_data: bool) -> None:
    """Remove an app or stack after a confirmation. The arguments are those of `plan_removal`.

    :raises Refused: ``reserved_name``, ``locked``
    :raises CallError: ``not_found``: there is no such deployment
    :raises NodesFailed: a node that may have data to delete does not respond
    """
    records.require_own(session, name)
    session.require_confirmable()
    cluster = SshCluster(session)
    with lock.hold(session, name, timeout):
        plan = plan_removal(_removal_facts(cluster, name, with_data), with_data, timeout)
        if cluster.execute(plan, confirm=True):
            collect_images(session, name, {})


def _removal_facts(cluster: SshCluster, name: str, with_data: bool) -> RemovalFacts:
    placement = cluster.placement
    holder = placement.holder(name)
    record = cluster.read_record(name)
    facts = RemovalFacts(name, is_deployed=False, holder=holder)
    if with_data:
        # The former nodes of an app have copies too. Any node may have the volumes of a stack.
        nodes = [node for node in cluster.site.addresses if holder in ("", node) or placement.node_id(node)]
        volumes = _stack_volumes(cluster, name, record)
        facts = replace(facts, volumes=volumes, data=cluster.query_all(nodes, storage.find, name, volumes))

    try:
        preview = cluster.preview_removal(name)
    except CallError as error:
        has_leftovers = holder or any(facts.data.values())
        if error.kind == "not_found" and with_data and has_leftovers:
            return facts
        raise
    if not record or not record.version:
        return replace(facts, is_deployed=True, resources=preview["removed"], mounts=preview["kept"])
    mounts = {f"folder {naming.folder_of(name)}": [holder or record.node]}
    for path in record.version.host_data():
        mounts[f"host path {path}"] = [holder or record.node]
    return replace(facts, is_deployed=True, resources=[f"app {name}"], mounts=mounts)


def _stack_volumes(cluster: SshCluster, name: str, record: DeploymentRecord | None) -> list[str]:
    """Return the volumes that a stack's services mount under the stack's prefix, except external ones."""
    volumes = set()
    for service in cluster.swarm.services.values():
        if service.state.stack == name:
            volumes |= {data.source for data in service.state.data if data.kind == VOLUME}
    if record:
        volumes -= {entry["name"] for entry in record.compose.get("volumes", {}).values() if entry.get("external")}
    return sorted(volume for volume in volumes if volume.startswith(f"{name}_"))
