"""Asks which of the paths that an app only reads belong in its backups; see `omega.backup.read_only`."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace

from omega.apps import ownership
from omega.apps.version import AppVersion
from omega.core.service_data import DISPOSABLE, within
from omega.plans.cluster import Cluster


def with_answers(
    cluster: Cluster,
    version: AppVersion,
    old: AppVersion | None,
    neighbours: Iterable[AppVersion],
    shares: Collection[str],
) -> AppVersion:
    """
    Return a version with its `read_only_backups`: from `old`, or by asking about each new path.

    :param neighbours: the other apps of its node. What an app writes is backed up as that app's data
    :param shares: its paths that are on a network share, which no backup reads
    """
    answers = old.read_only_backups if old else {}
    written = [claim.path for claim in ownership.all_claims([version, *neighbours]) if claim.use != DISPOSABLE]
    decided = {}
    for path in version.read_only_paths():
        if path in shares or any(within(path, other) for other in written):
            continue
        if path in answers:
            decided[path] = answers[path]
        elif not old or path not in old.read_only_paths():  # what was out of the backups stays out
            decided[path] = _ask(cluster, version.name, path)
    return replace(version, read_only_backups=decided)


def _ask(cluster: Cluster, app: str, path: str) -> bool:
    is_saved = cluster.ask(f"{app} only reads {path}. Include it in the backups?", True)
    outcome = "is backed up" if is_saved else "is not backed up"
    cluster.say(f"{path} {outcome}; `backup.volumes` changes that (`rpiomega help backup`)")
    return is_saved
