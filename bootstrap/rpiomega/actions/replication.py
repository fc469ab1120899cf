"""Replicated apps, as the workstation sees them: what may be replicated, and moves with or without the primary."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

from omega.apps import naming, replicas
from omega.apps.replicas import PoolState, ReplicaState
from omega.apps.version import AppVersion, devices_of
from omega.core.service_data import within
from rpiomega.actions.managers import connect
from rpiomega.actions.services import Swarm
from rpiomega.errors import BadInput, NodeError, Refused, on_interrupt
from rpiomega.node.steps.apps import CallReplica, ControlApp, NodeFit, ReadPool
from rpiomega.remote import report
from rpiomega.remote.bulk import Row
from rpiomega.remote.session import Session
from rpiomega.site import Site

GUIDE = "see `rpiomega help replication`"


@dataclass(frozen=True)
class Replicas:
    """The status of each manager that responds and has a pool. `asked`: the Unix time before the first query."""

    pools: dict[str, PoolState] = field(default_factory=dict)
    asked: float = field(default_factory=time.time)

    @property
    def apps(self) -> dict[str, ReplicaState]:
        """The replicated apps by name."""
        return replicas.newest(self.pools)

    def standby_copy(self, app: str) -> float | None:
        """Return the age in seconds of the copy that an app's standby reports; None if it reports none."""
        return replicas.on_standby(self.pools, app).copy_age

    def leaving(self, nodes: Collection[str]) -> list[str]:
        """Return the apps whose primary is one of these nodes, and that could run elsewhere."""
        apps = {app: state for app, state in self.apps.items() if state.primary in nodes}
        return sorted(app for app, state in apps.items() if state.leased or self.standby_copy(app) is not None)


def gather(session: Session) -> Replicas:
    """Query the managers. Contacts no node if the site has no replication."""
    result = Replicas()

    def query(row: Row) -> None:
        if pool := session.node(row.name, row, wait=0).step(ReadPool(), dry_run=True):
            result.pools[row.name] = pool

    if session.site.replication.size:
        session.run([node.name for node in session.site.managers], query, quiet=True)
    return result


def problems(site: Site, version: AppVersion, old: AppVersion | None) -> Iterator[str]:
    """Yield why a version cannot be replicated, if it asks for that. `old`: the deployed version."""
    if not version.replicate:
        return
    if len(site.managers) < 3 and not (old and old.replicate):
        yield f"replication needs three managers, and the site has {len(site.managers)}; {GUIDE}"
    elif not site.replication.size:
        yield "replication needs a pool; set `replication: {size: 8G}` in the site file, and run `rpiomega apply`"
    sources = [mount.get("source", "") for service in version.services.values() for mount in service["volumes"]]
    devices = [source for service in version.services.values() for source in devices_of(service)]
    for device in [*devices, *(source for source in sources if within(source, "/dev"))]:
        yield f"a replicated app cannot use a device, which only one node has: {device}"
    for path, use in version.paths().items():
        if use != "read-only" and not within(path, naming.folder_of(version.name)):
            yield f"{path} is outside the app's folder, and would not be copied; use a volume, or add `:ro`"
    for volume in version.external("volumes"):
        yield f"the external volume {volume} would not be copied; remove `external`"


def node_problems(site: Site, app: str, node: str, fit: NodeFit) -> Iterator[str]:
    """Yield why an app cannot be replicated from the node that it belongs on."""
    if site.nodes[node] not in site.managers:
        hint = f"first: rpiomega move {app} --to MANAGER" if fit.installed else "choose one with --node"
        yield f"replicated apps run only on managers, and {node} is a worker; {hint}"
    for other in fit.partners:
        yield f"container {other} on {node} shares its data or network, and would stay behind in a failover"


def first_copy(session: Session, node: str, version: AppVersion) -> None:
    """Wait until the standby has the app's data and could run it. Raise NodeError."""
    session.say(f"copying {version.name} to its standby")
    try:
        with on_interrupt("The app is deployed, and the copy continues: `rpiomega ps` shows it."):
            standby = connect(session, node).step(CallReplica(version.name, "copy"))
    except NodeError as error:
        error.add_note(f"{version.name} runs, but cannot fail over until this is solved; its node keeps trying")
        raise
    how = "takes over if" if version.replicate == replicas.AUTO else "takes over with `rpiomega move` if"
    session.say(f"{standby} has a copy, and {how} {node} fails")


def loss(found: Replicas, app: str) -> str:
    """Describe what an app loses if its standby takes over now."""
    # The query of a dead primary times out long after the standby has answered.
    state = found.apps[app]
    taken = found.asked - (found.standby_copy(app) or 0.0)
    when = f"{time.strftime('%Y-%m-%d %H:%M:%S', time.localtime(taken))} ({report.short_age(time.time() - taken)} ago)"
    return (
        f"{app} starts on {state.standby} with its data as of {when}; "
        f"later writes are only on the card of {state.primary}"
    )


def move(session: Session, swarm: Swarm, found: Replicas, app: str, target: str, timeout: int) -> bool:
    """Move a replicated app after a confirmation, and wait until its services are ready; return whether it has moved.

    :raises BadInput: the target is no manager in service
    :raises Refused: ``cannot_move``: the primary is down, and the target has no copy
    """
    state = found.apps[app]
    if session.site.nodes[target] not in session.site.managers:
        raise BadInput(f"{app} is replicated, and {target} is a worker", "choose a manager")
    if target not in found.pools or not swarm.node_id(target):
        raise BadInput(
            f"{app} is replicated, and {target} is down, in maintenance, or has no pool", "see `rpiomega status`"
        )
    if state.primary == target:
        session.say(f"{app} is already on {target}")
        return False
    if not state.leased and (target != state.standby or found.standby_copy(app) is None):
        has_copy = found.standby_copy(app) is not None
        hint = f"rpiomega move {app} --to {state.standby}" if has_copy else f"switch {state.primary} on; {GUIDE}"
        raise Refused("cannot_move", f"{state.primary} does not run {app}, and {target} has no copy", hint)
    lossless = f"{app} stops on {state.primary}, and starts on {target} with all its data"
    session.say(lossless if state.leased else f"{state.primary} does not run {app}: {loss(found, app)}")
    if not session.confirm():
        return False
    with on_interrupt("The managers finish the move: `rpiomega ps` shows the result."):
        _switch(session, state, app, target)
        connect(session, target).step(ControlApp(app, "resume", timeout=timeout))
    return True


def evacuate(session: Session, nodes: Collection[str], are_lost: bool = False) -> None:
    """Move the replicated apps off some nodes. Raise NodeError.

    :param are_lost: their boards will not return, so the standbys take over, however old their copies are
    """
    found = gather(session)
    for app in found.leaving(nodes):
        if found.apps[app].leased != are_lost:
            session.say(*[loss(found, app)] * are_lost)
            session.say(f"{app} has moved to {_switch(session, found.apps[app], app, avoid=nodes)}")


def _switch(session: Session, state: ReplicaState, app: str, target: str = "", avoid: Collection[str] = ()) -> str:
    """Change the primary of an app, and return the new one."""
    if state.leased:
        step = CallReplica(app, "move", {"target": target, "avoid": list(avoid)})
        return str(connect(session, state.primary).step(step))
    session.say(f"waiting until the lease of {state.primary} has ended, for up to two minutes")
    connect(session, state.standby).step(CallReplica(app, "take_over"))
    return state.standby
