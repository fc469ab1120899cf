"""Keeps a backup and the releases of apps apart: a snapshot of half-replaced data would pass for a good one."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence

from omega.apps.model import naming
from omega.apps.model.mounts import overlap
from omega.apps.model.ownership import OWN
from omega.apps.model.version import AppVersion
from omega.apps.run import journal
from omega.apps.run.runtime import BACKUP_LOCK, App
from omega.backup.facts import installed_versions, real_claims, volume_path
from omega.backup.groups import BackupGroup
from omega.repository import manifest
from omega.repository.errors import ResticError
from omega.system.polling import until

RELEASE_TIMEOUT = 900  # seconds for the release of an app to end


class ReleaseLocks:
    """The locks of a run that saves these groups in order. Each app's lasts from its first group to its last."""

    def __init__(self, groups: Sequence[BackupGroup], check: Callable[[], object] = lambda: None) -> None:
        self._check = check  # as in `Progress`
        self._pending = list(groups)
        self._held: dict[str, contextlib.ExitStack] = {}
        self._unsettled: set[str] = set()

    @contextlib.contextmanager
    def holding(self, group: BackupGroup) -> Iterator[None]:
        """Wait for the releases that may change a group, and let none begin. Raise ResticError (updating)."""
        self._pending.remove(group)
        try:
            for app in sorted(apps_of([group]) - self._held.keys()):
                self._acquire(app)
            yield
        finally:
            for app in self._held.keys() - apps_of(self._pending):
                self._held.pop(app).close()

    def is_wanted(self) -> bool:
        """Return whether a release waits for one of the locks."""
        return any(App(app).is_lock_wanted(BACKUP_LOCK) for app in self._held)

    def close(self) -> None:
        """Release all locks."""
        for lock in self._held.values():
            lock.close()

    def _acquire(self, app: str) -> None:
        failure = ResticError("updating", f"{app} is being updated, restored or moved", "see `rpiomega status`")
        if app in self._unsettled:  # the run lacks one of its groups already
            raise failure
        with contextlib.ExitStack() as lock:

            def is_settled() -> bool:
                lock.enter_context(App(app).locked(BACKUP_LOCK))
                if journal.phase(app) in ("", journal.RESUMING, journal.LEAVING):
                    return True
                lock.close()
                self._check()
                return False

            self._unsettled.add(app)
            until(is_settled, RELEASE_TIMEOUT, f"the release of {app}", failure=failure)
            self._unsettled.remove(app)
            self._held[app] = lock.pop_all()


def apps_of(groups: Sequence[BackupGroup]) -> set[str]:
    """Return the apps whose release may change what these groups save. An arriving app has only a journal."""
    versions = installed_versions(skip_unreadable=True)
    paths = []
    for entry in filter(None, map(journal.read, journal.apps())):
        versions += [entry.previous, entry.version]
        if entry.source:  # it may also fill an empty library
            paths += [(entry.version.name, tree.path) for tree in entry.source.trees]
    paths += [(claim.app, claim.path) for claim in real_claims(versions) if claim.use == OWN]
    apps = {app for app, path in paths if any(_overlaps(group, path) for group in groups)}
    return apps | {version.name for version in versions if any(_is_used_by(group, version) for group in groups)}


def _overlaps(group: BackupGroup, path: str) -> bool:
    saved = [*group.paths, *map(volume_path, group.volumes)]
    return any(overlap(path, root) for root in saved) and not manifest.exclude_matcher(group.exclude)(path)


def _is_used_by(group: BackupGroup, version: AppVersion) -> bool:
    if any(volume.name in version.names("volumes") for volume in group.volumes):
        return True
    return group.mode != "hot" and any(item.labels.get(naming.APP_LABEL) == version.name for item in group.containers)
