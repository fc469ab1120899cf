"""Asks which of the paths that an app or stack only reads belong in its backups; see `omega.backup.read_only`."""

from __future__ import annotations

import copy
import functools
import posixpath
from collections.abc import Iterable
from dataclasses import replace

from omega.apps.model import read_only_backups
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import StackRecord
from omega.plans import stack_volumes
from omega.plans.cluster import Cluster
from omega.system import compose_file
from omega.system.service_data import exemption, may_hold_read_only_data


def with_answers(cluster: Cluster, version: AppVersion, paths: Iterable[str]) -> AppVersion:
    """Return a version that knows which of these read-only paths belong in the backups."""
    answers = {path: _ask(cluster, version.name, "is backed up", path) for path in paths}
    return replace(version, read_only_backups={**version.read_only_backups, **answers})


def stack_with_answers(cluster: Cluster, record: StackRecord, old: StackRecord | None) -> StackRecord:
    """Like `with_answers`, for a stack. Swarm chooses its nodes, so only their backups can tell a share."""
    old_services = compose_file.unescaped(old.services if old else {})
    earlier = [path for service in old_services.values() for path in _read_only_mounts(service)]
    own = {name: read_only_backups.of_labels(service.get("labels", {})) for name, service in old_services.items()}
    answers = {path: is_saved for given in own.values() for path, is_saved in given.items()}

    compose = copy.deepcopy(record.compose)
    for name, service in compose["services"].items():
        plain = compose_file.unescaped(service)
        mounts = _read_only_mounts(plain)
        labels = stack_volumes.owner_labels(plain)
        exempt = {path: False for path in mounts if path not in earlier and exemption(labels, path, mounts[path])}
        ask = functools.partial(_ask, cluster, f"service {name}", "is backed up, unless it is a network share")
        decided = read_only_backups.decide(mounts, answers | exempt | own.get(name, {}), earlier, ask)
        answers.update({path: is_saved for path, is_saved in decided.items() if path not in exempt})
        if decided:
            service.setdefault("labels", {}).update(compose_file.escaped(read_only_backups.to_labels(decided)))
    return replace(record, compose=compose)


def _read_only_mounts(service: stack_volumes.Service) -> dict[str, str]:
    """Return {path on the node: path in the container}, without the system's paths."""
    binds = [mount for mount in service.get("volumes", []) if mount["type"] == "bind" and mount.get("read_only")]
    mounts = {posixpath.normpath(mount["source"]): mount["target"] for mount in binds}
    return {path: target for path, target in mounts.items() if may_hold_read_only_data(path)}


def _ask(cluster: Cluster, reader: str, if_saved: str, path: str) -> bool:
    is_saved = cluster.ask(f"{reader} only reads {path}. Include it in the backups?", True)
    outcome = if_saved if is_saved else "is not backed up"
    cluster.say(f"{path} {outcome}; `backup.volumes` changes that (`rpiomega help backup`)")
    return is_saved
