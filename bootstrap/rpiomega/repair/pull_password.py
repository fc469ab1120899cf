"""Replaces the password with which nodes pull built images. An evicted node may have it from a task or an app."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from omega.apps.images.built_registry import delete_pull_password, renew_service_logins
from omega.apps.model import image_names
from omega.apps.records.record_store import AppRecord
from omega.apps.run import release
from omega.plans.cluster import Cluster
from omega.plans.facts import manager_logins
from omega.system.errors import Failure
from rpiomega.apps.cluster import SshCluster
from rpiomega.remote.managers import connect_manager
from rpiomega.remote.session import Session

LOCK_TIMEOUT = 600.0  # seconds


def rotate(session: Session, apply_registry: Callable[[], object]) -> list[str]:
    """Replace the password, and every stored copy of it, without a restart. Return what could not be done.

    :param apply_registry: applies the state `registry` on the nodes
    """
    if not session.master().invoke(delete_pull_password):
        return []
    apply_registry()
    problems = []
    try:
        connect_manager(session)[1].invoke(renew_service_logins)
    except Failure as error:
        problems.append(f"the stacks did not get the new password for built images: {error}")
    return problems + renew_apps(SshCluster(session))


def renew_apps(cluster: Cluster) -> list[str]:
    """Store the managers' login in each app that has a built image. Return what could not be done."""
    problems = []
    for name, record in cluster.read_app_records().items():
        if not _built_registries(record):
            continue
        try:
            with cluster.lock(name, LOCK_TIMEOUT):
                _renew_app(cluster, name)
        except Failure as error:
            problems.append(f"{name} did not get the new password for built images: {error}")
    return problems


def _renew_app(cluster: Cluster, name: str) -> None:
    record = cluster.read_app_records().get(name)  # again, under the lock
    if not record:
        return
    logins = record.version.logins | manager_logins(cluster, _built_registries(record))
    cluster.save_record(name, replace(record, version=replace(record.version, logins=logins)))
    # A manager pulls with its own login, and the evicted node's successor gets the record.
    if record.node in cluster.site.addresses and record.node not in cluster.site.managers:
        cluster.call(record.node, release.store_logins, name, logins)


def _built_registries(record: AppRecord) -> set[str]:
    version = record.version
    return {image_names.login_key(version.located(image)) for image in version.images if image_names.is_built(image)}
