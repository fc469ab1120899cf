"""The drill's check of an app: a sealed copy starts from its latest backup, and is removed again."""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.run import runtime
from omega.apps.run.runtime import App
from omega.apps.sealed import copies, definition
from omega.backup.restore import app_data
from omega.backup.restore.app_copy import AppCopy
from omega.backup.settings import BackupDirs
from omega.repository import catalog
from omega.repository.errors import RestoreError
from omega.system import events, units
from omega.system.errors import Failure, Refused

if TYPE_CHECKING:
    from docker import DockerClient

LABEL = "rpiomega.backup.start"  # "no" on any service: the drill does not start this app
START_TIMEOUT = 300.0  # seconds
MAX_SIZE = 20 * 10**9  # bytes; more is not downloaded and written every week
_DAY = 86400


def local_apps() -> list[AppVersion]:
    """Return the versions of the apps that this node runs, without those for which it is only a standby."""
    return [version for version in runtime.versions() if not version.replicate or App(version.name).is_leased()]


def describe_backup(created: float, now: float) -> str:
    """Return "Tuesday's backup", or the date if a weekday would mislead. Both arguments are Unix times."""
    form = "%A's backup" if now - created < 6 * _DAY else "the backup of %Y-%m-%d"
    return time.strftime(form, time.localtime(created))


@dataclass
class AppDrill:
    """
    Checks apps, one at a time. The caller holds the `run_lock`.

    :param snapshots: the latest of each group, each with its `history.source`
    :ivar verified: `AppCopy.verified` of all copies
    """

    snapshots: list[dict[str, Any]]
    client: DockerClient
    dirs: BackupDirs
    verified: set[str] = field(default_factory=set)

    def check(self, version: AppVersion) -> str:
        """Return a sentence: that the app has started, or why it was not tried. Raise Failure if it did not start."""
        try:
            outcome = self._start(version)
        except Refused as refusal:
            return f"{version.name} was not started: {refusal.message}"
        except Failure:
            events.record(f"{version.name} did not start from its backup", "error")
            raise
        events.record(outcome)
        return outcome

    def _start(self, version: AppVersion) -> str:
        app = version.name
        planned = self._plan(version)
        backup = describe_backup(catalog.time_of(planned.data[0].snapshot), time.time())
        with copies.created(naming.DRILL_PREFIX + app) as copy:
            sealed = planned.restore(copy, self.client, self.dirs)
            self.verified |= planned.verified
            try:
                copies.start(version, sealed, START_TIMEOUT)
            except Refused:
                raise
            except Failure as error:
                if planned.too_large:  # Immich, for example, insists on writing to its library
                    cause = f"{planned.too_large[0]} is too large to restore, and with it read-only: {error.message}"
                    raise Refused("no_space", cause) from error
                cause = "; ".join([f"did not start from {backup}: {error.message}", *planned.caveats])
                hint = f'`rpiomega try {app}` shows why; if it cannot start sealed, add the label {LABEL}: "no"'
                raise RestoreError("not_restored", cause, hint) from error
        return "; ".join([f"a test copy of {app} started from {backup}", *planned.caveats])

    def _plan(self, version: AppVersion) -> AppCopy:
        """Return the copy of an app. Raise Refused if a failure to start it would say nothing about its backup."""
        app = version.name
        if any(service["labels"].get(LABEL) in ("no", "false") for service in version.services.values()):
            raise Refused("opted_out", f"it has the label {LABEL}")
        definition.require_sealable(version)
        if App(app).data_state().stopped:
            raise Refused("stopped", "it is stopped")
        data = app_data.find_data(version, self._latest_run(app))
        # Only the master has the earlier versions, and this one might convert the older data for hours.
        if app_data.read_data_state(app, data).version != version.id:
            raise Refused("other_version", "it was deployed or updated after its last backup")
        planned = AppCopy.plan(version, data)
        if planned.size > MAX_SIZE:
            raise Refused("no_space", f"{units.size(planned.size)} is too much for a drill: use `rpiomega try {app}`")
        return planned

    def _latest_run(self, app: str) -> list[dict[str, Any]]:
        own = [snapshot for snapshot in self.snapshots if catalog.has_volume(snapshot, naming.folder_of(app))]
        if not own:
            raise Refused("no_backup", "this node has no backup of it yet")
        run = catalog.tag(max(own, key=catalog.time_of), "run")
        return [snapshot for snapshot in self.snapshots if catalog.tag(snapshot, "run") == run]
