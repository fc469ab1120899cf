"""`rpiomega try`: starts a sealed copy of an app from a backup, on the app's node, and gives it a route."""

from __future__ import annotations

import time
from dataclasses import replace

from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.records.placement_history import AppBackup
from omega.apps.records.record_store import AppRecord
from omega.apps.run import url_probe
from omega.apps.sealed import copies, definition, route
from omega.backup.restore.calls import start_copy
from omega.plans import approval, backups, endpoints
from omega.plans.base import Plan
from omega.plans.facts import read_images, with_declared_volumes
from omega.plans.update import UpdateOptions, gather_app
from omega.system import units
from rpiomega.apps import records
from rpiomega.apps.cluster import SshCluster
from rpiomega.errors import BadInput, Refused, on_interrupt
from rpiomega.remote.session import Session


def start(session: Session, app: str, at: float, update: bool, timeout: int, allow: tuple[str, ...] = ()) -> None:
    """Start a copy in place of an earlier one, and print its URLs.

    :param at: use the newest backup up to this Unix time; 0: the newest
    :param update: run the newest images, instead of the version that wrote the backup
    :param timeout: seconds for the services to become ready
    :param allow: permissions for paths that only that version had
    :raises NodeError: the copy was refused, did not start, or does not answer
    """
    cluster = SshCluster(session)
    record = _read_app(cluster, app)
    name = app + naming.TRY_SUFFIX
    if name in cluster.swarm.apps or name in cluster.swarm.stacks or name in session.site.all_nodes:
        raise Refused("name_taken", f"{name} is the name of another app, stack or node", "rename that one")
    definition.require_sealable(record.version)
    urls = cluster.query(cluster.manager, route.preview, app, cluster.site.domain)
    session.require_backups()
    backup = backups.find(cluster, app, at)
    session.say(*backups.describe(app, backup))
    planned = ", at ".join([f"would start a sealed copy on {record.node} for an hour", *urls])
    if session.dry_run and backup.repository != record.node:
        session.say(f"would copy that backup to {record.node}, and check its memory and space", planned)
        return

    snapshots = backups.provide(cluster, app, backup, record.node)
    version = _newest_version(cluster, record) if update else _writer(cluster, record, backup, allow)
    if not session.dry_run:
        _end(cluster, record)
    with on_interrupt(f"A copy that has begun is removed after an hour, or by `rpiomega try {app} --stop`."):
        report = cluster.call(record.node, start_copy, version, snapshots, timeout, session.dry_run)
    if session.dry_run:
        session.say(f"would restore {units.size(report.size)}", planned)
        return
    for caveat in report.caveats:
        session.warn(f"warning: in the copy, {caveat}")
    if urls:
        _publish(cluster, record, version, urls)
    until = time.strftime("%H:%M", time.localtime(time.time() + copies.LIFETIME))
    session.say(f"{name} runs sealed on {record.node} until {until}")
    for line in urls or [f"it has no URL; for a shell: rpiomega exec {name} {min(version.services)}"]:
        session.say(f"  {line}")
    session.say(f"to end it sooner: rpiomega try {app} --stop")


def stop(session: Session, app: str) -> None:
    """Remove the copy of an app, with its data and its route. Raise NodeError."""
    cluster = SshCluster(session)
    record = _read_app(cluster, app)
    if session.dry_run:
        session.say(f"would remove any copy of {app} from {record.node}")
    elif _end(cluster, record):
        session.say(f"removed {app}{naming.TRY_SUFFIX}")
    else:
        session.say(f"{app} has no copy on {record.node}")


def _read_app(cluster: SshCluster, app: str) -> AppRecord:
    """Return the record of an app, with the node that has it now."""
    records.require_own(cluster.session, app)
    record = cluster.read_app_records().get(app)
    if not record:
        raise BadInput(f"there is no app {app}", "`rpiomega ps` lists the apps; a stack cannot be copied")
    return replace(record, node=cluster.placement.app_node(app))


def _end(cluster: SshCluster, record: AppRecord) -> bool:
    cluster.call(cluster.manager, route.remove, record.version.name)
    return cluster.call(record.node, copies.end, record.version.name)


def _writer(cluster: SshCluster, record: AppRecord, backup: AppBackup, allow: tuple[str, ...]) -> AppVersion:
    """Return the version that wrote a backup. The backup tells only its ID; the version comes from the master."""
    current = record.version
    version_id = backups.read_contents(cluster, current.name, backup).version
    if version_id == current.id:
        return current
    earlier = cluster.read_earlier_record(current.name, version_id)
    if not earlier:
        cluster.warn("warning: the master no longer has the version that wrote this data: starting the current one")
        return current
    cluster.say("an earlier version wrote this backup: the copy runs that version")
    version = earlier.version
    definition.require_sealable(version)
    cluster.execute(Plan([*approval.admit_copy(cluster, record, earlier, allow)], needs_confirmation=False))
    # The copy gets today's routes, with today's logins in front of them.
    forwards = version.forwards or [forward for forward in current.forwards if forward.service in version.services]
    version = replace(version, logins=version.logins | current.logins, disks=current.disks, forwards=forwards)
    read_images(cluster, record.node, version, None)  # pulls them, if they fit
    return version


def _newest_version(cluster: SshCluster, record: AppRecord) -> AppVersion:
    """Return the version that an update would install, and pull its images."""
    current = record.version
    # With the images that were rolled back: a copy is the place to examine them.
    facts = gather_app(cluster, current.name, record, UpdateOptions(record.timeout, with_backup=False, retry=True))
    for error in facts.unavailable:
        cluster.warn(f"warning: {error.message}")
    for change in facts.changes or ["no newer image is available: the copy runs the deployed ones"]:
        cluster.say(f"{current.name}: {change}")
    version = facts.record.version.with_successors(facts.newer)
    images = facts.images or read_images(cluster, record.node, version, current)
    return with_declared_volumes(version, images, current)


def _publish(cluster: SshCluster, record: AppRecord, version: AppVersion, urls: list[str]) -> None:
    """Create the route, and request its URLs. Raise Refused (``other_routes``, ``no_answer``)."""
    name = version.name + naming.TRY_SUFFIX
    # A router names its target by position, so that of an open page could lead to a service that needs a login.
    targets = [forward.service for forward in version.forwards]
    if targets != [forward.service for forward in record.version.forwards]:
        cause = f"{name} runs, but has no URL: that version had routes to other services"
        raise Refused("other_routes", cause, f"use `rpiomega exec {name} SERVICE`, or a later backup")
    node_id = cluster.placement.node_id(record.node)
    cluster.call(cluster.manager, route.create, version.name, cluster.site.domain, node_id)
    answers = cluster.query(cluster.manager, url_probe.request_all, urls, cluster.site.ingress, endpoints.URL_TIMEOUT)
    live_hosts = cluster.swarm.apps[version.name].hosts
    for url, answer in answers.items():
        if not answer.ok:
            raise Refused("no_answer", f"{url} does not work: {answer.detail}", f"see `rpiomega logs {name}`")
        if answer.detail.partition("://")[2].partition(":")[0] in live_hosts:
            cluster.warn(f"warning: {url} {answer.detail}, which is the LIVE app: watch the address bar")
        elif answer.detail:
            cluster.warn(f"warning: {url}: {answer.detail}; see `rpiomega help backup limits-of-a-sealed-copy`")
