"""What runs where, as a manager lists it or, without one, as the nodes report it."""

from __future__ import annotations

import contextlib
import difflib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from omega.agent.call import Call
from omega.apps.model import naming
from omega.apps.model.naming import SUPERVISOR
from omega.apps.model.state import AppState
from omega.apps.records.in_progress import DeploymentProgress
from omega.apps.run.listing import read_apps
from omega.apps.run.placement import NodeDetails, Placement, SwarmListing
from omega.cluster.services.service_list import ServiceDetails, list_deployments, list_swarm_services
from omega.cluster.services.service_states import Service, missing_from_swarm
from omega.system.service_data import HERE
from rpiomega.errors import BadInput, NodeError, Refused
from rpiomega.output import report
from rpiomega.remote.bulk import Row
from rpiomega.remote.managers import query_manager
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote
from rpiomega.site import Site


@dataclass(frozen=True)
class SwarmOverview:
    """The services by name and the nodes by NodeID, as `manager` lists them.

    :param new_apps: see `read_swarm_with_new_apps`
    :param auto_updated: from the same function, the apps that have unattended updates
    :param is_from_nodes: no manager is available; see `read_swarm_or_nodes`
    """

    site: Site
    manager: Remote
    services: dict[str, ServiceDetails]
    nodes: dict[str, NodeDetails]
    overlays: Sequence[str] = ()
    new_apps: dict[str, DeploymentProgress] = field(default_factory=dict)
    copy_urls: dict[str, list[str]] = field(default_factory=dict)
    auto_updated: Sequence[str] = ()
    is_from_nodes: bool = False

    @property
    def apps(self) -> dict[str, Service]:
        """The supervisors, by the name of their app."""
        return {name: service.state for name, service in self.services.items() if service.state.app_services}

    @cached_property
    def placement(self) -> Placement:
        """Which node has which app."""
        addresses = {name: node.address for name, node in self.site.nodes.items()}
        supervisors = {app: [task.node_id for task in self.services[app].tasks] for app in self.apps}
        return Placement(addresses, SwarmListing(self.nodes, supervisors, sorted(self.stacks)))

    @property
    def stacks(self) -> set[str]:
        """The names of the stacks, apart from those of the apps."""
        return {service.state.stack for service in self.services.values()} - self.apps.keys() - {""}

    def connect(self, session: Session, node: str) -> Remote:
        """Return a connection to a node. That to `manager` has just answered, and is not checked again."""
        return self.manager if node == self.manager.name else session.node(node).remote

    def node_of(self, app: str) -> str:
        """Return the node of an app, which may be down; "" if it has none."""
        if app in self.new_apps:
            return self.new_apps[app].node
        return self.placement.holder(app)

    def node_names(self, node_ids: Iterable[str]) -> list[str]:
        """Return `Placement.node_name` of each NodeID, sorted and without duplicates."""
        return sorted({self.placement.node_name(node_id) for node_id in node_ids})

    def supervised_by(self, name: str) -> str:
        """Return the app for the name APP_supervisor, unless one of its own services has that name; otherwise ""."""
        app, _, service = name.rpartition("_")
        if service == SUPERVISOR and app in self.apps and service not in self.apps[app].app_services:
            return app
        return ""

    def original_of(self, name: str) -> str:
        """Return the app for the name APP-try of its sealed copy, unless that name is deployed; otherwise ""."""
        app = name.removesuffix(naming.TRY_SUFFIX)
        return app if app in self.apps and name not in {*self.services, *self.stacks} else ""

    def knows(self, name: str) -> bool:
        """Return whether `resolve` finds a name."""
        try:
            self.resolve(name)
        except BadInput:
            return False
        return True

    def resolve(self, name: str) -> tuple[str, str]:
        """Find a service by its name, with or without the prefix of its app or stack.

        :return: (the key in `services`, the service of that app). The second is "" for a stack, and for a whole app
        :raises BadInput: no service has this name, or several have it
        """
        full = {key: (key, "") for key in self.services}
        full |= {f"{app}_{key}": (app, key) for app, state in self.apps.items() for key in state.app_services}
        if name in full:
            return full[name]
        short = {key: key.removeprefix(f"{self.services[found[0]].state.stack}_") for key, found in full.items()}
        matches = sorted(key for key in short if short[key] == name)
        if len(matches) > 1:
            raise BadInput(f"{name} matches several services: {', '.join(matches)}", "use the full name")
        if not matches:
            if app := self.original_of(name):
                raise BadInput(f"{name} stands for a sealed copy", f"use `rpiomega try {app}`, with or without --stop")
            if name in self.stacks:
                raise BadInput(f"{name} is a stack, not a service", f"`rpiomega ps {name}` lists its services")
            similar = difflib.get_close_matches(name, [*short, *short.values(), *self.stacks], n=1)
            hint = f"did you mean `{similar[0]}`?" if similar else "`rpiomega ps` lists the services"
            raise BadInput(f"there is no service {name}", hint)
        return full[matches[0]]


def read_swarm(session: Session) -> SwarmOverview:
    """Query the first available manager, in one SSH job. Raise Refused (``no_manager``)."""
    session.require_swarm()
    _, manager, listed = query_manager(session, Call.of(list_swarm_services))
    return SwarmOverview(session.site, manager.remote, listed.services, listed.nodes, listed.overlays)


def read_swarm_with_new_apps(session: Session) -> SwarmOverview:
    """Like `read_swarm`, with a supervisor without tasks for each app whose first deployment is running.

    Only the master says which apps these are, and on which nodes, so a worker can neither invent nor claim an app.
    """
    session.require_swarm()
    master = session.site.master
    _, manager, listed = query_manager(session, Call.of(list_swarm_services))
    deployments = listed.deployments
    if "manager" not in master.roles:
        with contextlib.suppress(NodeError):  # nothing is deployed while the master is down
            deployments = session.node(master.name, wait=0).query(list_deployments)

    new_apps = {app: progress for app, progress in deployments.in_progress.items() if app not in listed.services}
    services = dict(listed.services)
    for app, progress in new_apps.items():
        supervisor = Service(running=0, desired=1, stack=app, app_services=progress.services)
        services[app] = ServiceDetails(supervisor, tasks=[], tty=False)
    states = {name: service.state for name, service in services.items()}
    if missing := missing_from_swarm(deployments.recorded, states):
        session.warn(f"warning: the swarm lacks {', '.join(missing)}; next: rpiomega apply")
    return SwarmOverview(
        session.site,
        manager.remote,
        services,
        listed.nodes,
        listed.overlays,
        new_apps,
        listed.copy_urls,
        deployments.auto_updated,
    )


def read_swarm_or_nodes(
    session: Session, name: str | None, read: Callable[[Session], SwarmOverview] = read_swarm_with_new_apps
) -> SwarmOverview:
    """Return the result of `read`; without a manager, the apps that the nodes themselves report.

    A worker could claim another node's app, so this is only for commands that send the app nothing.

    :param name: the app or service that the command needs, if any
    :raises Refused: ``no_manager``, unless a node has that app
    """
    try:
        return read(session)
    except Refused as refusal:
        overview = _read_nodes(session) if refusal.kind == "no_manager" else None
        if not overview or (name and not overview.knows(name)):
            raise
        session.warn(
            f"warning: {refusal.message}",
            *getattr(refusal, "__notes__", ()),
            "names, stacks and replicated apps need the swarm, and are left out: see `rpiomega status`",
        )
        return overview


def _read_nodes(session: Session) -> SwarmOverview | None:
    """Return an overview of the apps that are assigned to the nodes that respond; None if there are none."""
    remotes: dict[str, Remote] = {}
    claims: dict[str, dict[str, AppState]] = {}

    def query(row: Row) -> None:
        node = session.node(row.name, row, wait=0)
        for app, state in node.query(read_apps, []).items():
            if state.is_assigned:
                claims.setdefault(app, {})[row.name] = state
        remotes[row.name] = node.remote

    session.run(session.site.home_nodes, query, quiet=True)
    nodes = {name: NodeDetails(session.site.nodes[name].address, down=False, data={}) for name in remotes}
    services = {}
    for app, states in sorted(claims.items()):
        if len(states) > 1:
            session.warn(
                f"warning: {app} is on {report.node_list(sorted(states))}; only the swarm knows which is right"
            )
            continue
        [(node, state)] = states.items()
        nodes[node].data[naming.label_of(app)] = HERE
        supervisor = Service(running=0, desired=1, stack=app, app_services=sorted(state.services))
        services[app] = ServiceDetails(supervisor, tasks=[], tty=False)
    if not services:
        return None
    return SwarmOverview(session.site, remotes[min(remotes)], services, nodes, is_from_nodes=True)
