"""`rpiomega stop`, `start` and `restart`."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence

from omega.agent.rpc import Request
from omega.apps.records.record_store import AppRecord
from omega.apps.run.control import read_state, start, stop
from omega.apps.run.placement import Placement
from omega.cluster.services.service_states import RestartService
from omega.plans import proxy_check
from omega.system.errors import Failure
from rpiomega.apps import lock
from rpiomega.apps.cluster import SshCluster
from rpiomega.apps.overview import SwarmOverview, read_swarm, read_swarm_or_nodes
from rpiomega.errors import BadInput, NodeError, about_node
from rpiomega.remote.managers import connect
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session


def run(session: Session, action: str, name: str, services: Sequence[str], timeout: float) -> None:
    """Stop, start or restart an app or some of its services, or restart those of a stack."""
    swarm = read_swarm_or_nodes(session, name, read_swarm)
    if name in swarm.stacks:
        if action != "restart":
            raise BadInput(f"{name} is a stack", "deploy it with `replicas: 0`, or remove it with `rpiomega rm`")
        own = [key for key, service in swarm.services.items() if service.state.stack == name]
        with lock.hold_unless_master_down(session, name, timeout):
            for key in [swarm.resolve(f"{name}_{service}")[0] for service in services] or own:
                Node(swarm.manager).step(RestartService(key, timeout))
        return
    name, service = swarm.resolve(name)
    services = [_app_service(swarm, name, each) for each in (service, *services) if each]
    if action == "stop":
        request = Request.of(stop, name, services)
    else:
        request = Request.of(start, name, services, timeout, restart=action == "restart")
    with locked_app(session, swarm, name, timeout) as node, about_node(node):
        connect(session, node).send(request, read_only=False)
    if action != "stop" and swarm.apps[name].proxied:
        _check_proxied_urls(SshCluster(session), name)


def _check_proxied_urls(cluster: SshCluster, app: str) -> None:
    try:
        record = cluster.read_record(app)
    except Failure as error:  # a restart also works without the master
        cluster.warn(f"warning: the URLs of {app} at your proxy are not checked: {error}")
        return
    if isinstance(record, AppRecord):
        proxy_check.check_started(cluster, record)


@contextlib.contextmanager
def locked_app(session: Session, swarm: SwarmOverview, app: str, timeout: float, shared: bool = False) -> Iterator[str]:
    """Call `lock.hold_unless_master_down`, and yield the app's node."""
    with lock.hold_unless_master_down(session, app, timeout, shared) as is_locked:
        if is_locked and not swarm.is_from_nodes:  # the command before may have moved or removed the app
            swarm = read_swarm(session)
        yield _node_of(session, swarm.placement, app)


def _node_of(session: Session, placement: Placement, app: str) -> str:
    """Like `Placement.app_node`, but accept a node that responds and runs the app without reaching the swarm."""
    holder = placement.holder(app)
    if holder in session.site.home_nodes and placement.is_down(holder):
        with contextlib.suppress(NodeError):
            state = session.node(holder, wait=0).query(read_state, app)
            if state and state.is_assigned:
                return holder
    return placement.app_node(app)


def _app_service(swarm: SwarmOverview, app: str, service: str) -> str:
    """Return a service of an app; for "" the only one. Raise BadInput if there is no such service."""
    services = swarm.apps[app].app_services
    if service not in services and (service or len(services) > 1):
        cause = f"{app} has no service {service}" if service else f"{app} has several services"
        names = services if service else [f"{app}_{each}" for each in services]
        raise BadInput(cause, f"choose one of {', '.join(names)}")
    return service or services[0]
