"""Replicated apps, as the workstation sees them: what may be replicated, and how to move them off a node."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from omega.apps.model import naming
from omega.apps.model.version import AppVersion, devices_of
from omega.apps.run import requirements
from omega.apps.run.preflight import NodeReport
from omega.apps.run.replicas import Replicas
from omega.plans.move_replica import switch_primary
from omega.system.service_data import within
from rpiomega.apps.cluster import SshCluster
from rpiomega.remote.session import Session
from rpiomega.site import Site

GUIDE = "see `rpiomega help replication`"
_DOCKER_SOCKETS = ("/run/docker.sock", "/var/run/docker.sock")


def problems(site: Site, version: AppVersion, old: AppVersion | None) -> Iterator[str]:
    """Yield why a version cannot be replicated, if it asks for that. `old`: the deployed version."""
    if not version.replicate:
        return
    if len(site.managers) < 3 and not (old and old.replicate):
        yield f"replication needs three managers, and the site has {len(site.managers)}; {GUIDE}"
    elif not site.replication.size:
        yield "replication needs a pool; set `replication: {size: 8G}` in the site file, and run `rpiomega apply`"
    yield from _single_node_problems(version)


def warnings(version: AppVersion) -> Iterator[str]:
    """Yield what replication would not protect of a version, if it asks for that."""
    has_socket = any(within(socket, path) for socket in _DOCKER_SOCKETS for path in version.system_paths())
    if version.replicate and has_socket:
        yield (
            f"{version.name} has Docker's socket. Containers that it creates are neither replicated nor fenced: "
            f"in a failover they stay on the old node with their volumes, and may keep running; {GUIDE}"
        )


def _single_node_problems(version: AppVersion) -> Iterator[str]:
    devices = [source for service in version.services.values() for source in devices_of(service)]
    devices += [path for path in version.system_paths() if within(path, "/dev")]
    for device in devices:
        if not requirements.VIRTUAL_DEVICE.fullmatch(device):
            yield f"a replicated app cannot use a device that only one node has: {device}"
    for path, use in version.paths().items():
        if use != "read-only" and not within(path, naming.folder_of(version.name)):
            yield f"{path} is outside the app's folder, and would not be copied; use a volume, or add `:ro`"
    for volume in version.external("volumes"):
        yield f"the external volume {volume} would not be copied; remove `external`"


def node_problems(site: Site, app: str, node: str, report: NodeReport) -> Iterator[str]:
    """Yield why an app cannot be replicated from the node that it belongs on."""
    if site.nodes[node] not in site.managers:
        hint = f"first: rpiomega move {app} --to MANAGER" if report.installed else "choose one with --node"
        yield f"replicated apps run only on managers, and {node} is a worker; {hint}"
    for other in report.dependents:
        yield f"container {other} on {node} shares its data or network, and would stay behind in a failover"


def gather(session: Session) -> Replicas:
    """Query the managers. Contacts no node if the site has no replication."""
    return SshCluster(session).read_replicas()


def evacuate(session: Session, nodes: Collection[str], are_lost: bool = False) -> None:
    """Move the replicated apps off some nodes. Raise NodeError.

    :param are_lost: their boards will not return, so the standbys take over, however old their copies are
    """
    cluster = SshCluster(session)
    found = gather(session)
    for app in found.leaving(nodes):
        state = found.apps[app]
        needs_takeover = not state.leased
        if needs_takeover != are_lost:
            continue
        if needs_takeover:
            session.say(found.describe_loss(app))
        primary = switch_primary(cluster, app, state, avoid=nodes)
        session.say(f"{app} has moved to {primary}")
