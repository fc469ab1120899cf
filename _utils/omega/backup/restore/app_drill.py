"""
The drill's check of an app: a sealed copy starts from its latest backup, and is removed again.

Each app is first tried alone, because few nodes have the memory to run all apps of a proxy's network twice. One that
fails is tried again with the copies of its `neighbours` that have started, so it takes no setting to find their order.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from omega.apps.model import naming, owner_labels
from omega.apps.model.version import AppVersion
from omega.apps.run import runtime
from omega.apps.run.runtime import App
from omega.apps.sealed import copies, definition, resources
from omega.backup.restore import app_data, neighbours
from omega.backup.restore.app_copy import AppCopy
from omega.backup.settings import BackupDirs
from omega.board.docker.engine import api_errors
from omega.repository import catalog
from omega.repository.errors import RestoreError
from omega.system import dockerd, events, routes, units
from omega.system.errors import Failure, Refused

if TYPE_CHECKING:
    from docker import DockerClient

START_TIMEOUT = 300.0  # seconds
MAX_SIZE = 20 * 10**9  # bytes; more is not downloaded and written every week
_DAY = 86400


def local_apps() -> list[AppVersion]:
    """Return the versions of the apps that this node runs, without those for which it is only a standby."""
    return [version for version in runtime.versions() if not version.replicate or App(version.name).is_leased()]


def local_stacks(client: DockerClient) -> list[str]:
    """Return the owner's stacks that have a container on this node. Raise EngineError."""
    with api_errors("cannot list the containers of the stacks"):
        containers = client.api.containers(all=True)
    labels = [container.get("Labels") or {} for container in containers]
    names = {entry.get(dockerd.STACK_NAME) for entry in labels if naming.SUPERVISOR_LABEL not in entry}
    return sorted(name for name in names if name and name != routes.INGRESS_STACK and not naming.is_sealed(name))


def not_started(name: str, reason: str) -> str:
    """Return the note on an app or a stack of which the drill verifies only the files and dumps."""
    return f"{name} was not started: {reason}"


def describe_backup(created: float, now: float) -> str:
    """Return "Tuesday's backup", or the date if a weekday would mislead. Both arguments are Unix times."""
    form = "%A's backup" if now - created < 6 * _DAY else "the backup of %Y-%m-%d"
    return time.strftime(form, time.localtime(created))


class _NotStarted(RestoreError):
    """A copy was restored, but did not start."""


@dataclass
class AppDrill:
    """
    Checks apps, one at a time. The caller holds the `run_lock`.

    :param snapshots: the latest of each group, each with its `history.source`
    :param apps: the `local_apps`
    :ivar verified: `AppCopy.verified` of all copies
    """

    snapshots: list[dict[str, Any]]
    client: DockerClient
    dirs: BackupDirs
    apps: Sequence[AppVersion] = ()
    verified: set[str] = field(default_factory=set)
    # {app: the apps that have run for its check, with itself}, in the order of their successes
    _started: dict[str, list[AppVersion]] = field(default_factory=dict, init=False)
    # {app that may start with more neighbours: those that its last check was offered}
    _failed: dict[str, list[str]] = field(default_factory=dict, init=False)

    def schedule(self) -> Iterator[AppVersion]:
        """Yield the apps to `check`: each once, and one that has failed again when more of its neighbours start."""
        yield from self.apps
        while again := next(filter(self._has_new_neighbours, self.apps), None):
            yield again
        for app in self._failed:
            _record_failure(app)

    def check(self, version: AppVersion) -> str:
        """Return a sentence: that the app has started, or why it was not tried. Raise Failure if it did not start."""
        app = version.name
        offered = [] if self._failed.pop(app, None) is None else self._started_neighbours(version)
        try:
            outcome = self._start(version, offered)
        except Refused as refusal:
            return not_started(app, refusal.message)
        except Failure as error:
            if isinstance(error, _NotStarted) and neighbours.of(version, self.apps):
                self._failed[app] = offered
            else:
                _record_failure(app)
            raise
        events.record(outcome)
        return outcome

    def _started_neighbours(self, version: AppVersion) -> list[str]:
        return [other.name for other in neighbours.of(version, self.apps) if other.name in self._started]

    def _has_new_neighbours(self, version: AppVersion) -> bool:
        return version.name in self._failed and self._failed[version.name] != self._started_neighbours(version)

    def _start(self, version: AppVersion, offered: list[str]) -> str:
        """Start an app after those of the `offered` neighbours that fit, and return the outcome."""
        app = version.name
        planned = self._plan(version)
        backup = describe_backup(catalog.time_of(planned.data[0].snapshot), time.time())
        companions = self._plan_companions(planned, offered)
        members = [member.version for member in (*companions, planned)]
        twins = neighbours.twins(members)
        with contextlib.ExitStack() as stack:
            for twin in twins.values():  # a copy without services, so that whatever removes a copy removes it too
                stack.enter_context(copies.created(twin))
            for number, companion in enumerate(companions):
                try:
                    sealed = self._restore(stack, companion, twins, members[:number])
                    copies.start(companion.version, sealed, START_TIMEOUT)
                except Failure as error:
                    cause = f"did not start alone, and then {companion.version.name} did not start: {error.message}"
                    raise RestoreError("not_restored", cause) from error
            sealed = self._restore(stack, planned, twins, members[:-1])
            _start_copy(planned, sealed, backup)
        self._started[app] = members
        return "; ".join([f"a test copy of {app} started from {backup}", *planned.caveats])

    def _restore(
        self, stack: contextlib.ExitStack, planned: AppCopy, twins: dict[str, str], running: list[AppVersion]
    ) -> AppVersion:
        """Create a copy that lasts as long as the `stack`, and return its version."""
        version = planned.version
        copy = stack.enter_context(copies.created(naming.DRILL_PREFIX + version.name))
        sealed = planned.restore(copy, self.client, self.dirs)
        self.verified |= planned.verified
        return neighbours.with_idle_names(version, neighbours.connected(version, sealed, twins), self.apps, running)

    def _plan_companions(self, planned: AppCopy, offered: list[str]) -> list[AppCopy]:
        """Return the copies to start before an app's, in order. They share the memory with it, and are its caveats."""
        chosen: dict[str, AppCopy] = {}
        for neighbour in offered:
            try:
                needed = [member for member in self._started[neighbour] if member.name not in chosen]
                more = {member.name: self._plan(member) for member in needed}
                _share_node([planned, *chosen.values(), *more.values()])
            except Refused as refusal:
                planned.caveats.append(f"without {neighbour}: {refusal.message}")
            else:
                chosen |= more
        if chosen:
            planned.caveats.insert(0, f"with copies of {', '.join(sorted(chosen))}")
        return [chosen[app] for app in self._started if app in chosen]

    def _plan(self, version: AppVersion) -> AppCopy:
        """Return the copy of an app. Raise Refused if a failure to start it would say nothing about its backup."""
        app = version.name
        if any(service["labels"].get(owner_labels.START) in owner_labels.NO for service in version.services.values()):
            raise Refused("opted_out", f"it has the label {owner_labels.START}")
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


def _start_copy(planned: AppCopy, sealed: AppVersion, backup: str) -> None:
    """Start a restored copy. Raise _NotStarted, or Refused if its `backup` need not be to blame."""
    try:
        copies.start(planned.version, sealed, START_TIMEOUT)
    except Refused:
        raise
    except Failure as error:
        if planned.too_large:  # Immich, for example, insists on writing to its library
            cause = f"{planned.too_large[0]} is too large to restore, and with it read-only: {error.message}"
            raise Refused("no_space", cause) from error
        app = planned.version.name
        cause = "; ".join([f"did not start from {backup}: {error.message}", *planned.caveats])
        hint = f'`rpiomega try {app}` shows why; if it cannot start sealed, add the label {owner_labels.START}: "no"'
        raise _NotStarted("not_restored", cause, hint) from error


def _share_node(plans: Sequence[AppCopy]) -> None:
    """Divide the spare memory among copies that run at once. If they do not fit, change nothing, and raise Refused."""
    size = sum(plan.size for plan in plans)
    if size >= min(MAX_SIZE, resources.spare_space()):
        raise Refused("no_space", f"the copies would need {units.size(size)} of disk space")
    services: dict[str, Any] = {}
    used: dict[str, int] = {}
    for plan in plans:
        app = plan.version.name
        services |= {f"{app}/{name}": service for name, service in plan.version.services.items()}
        used |= {f"{app}/{name}": amount for name, amount in resources.used_memory(app).items()}
    limits = resources.memory_limits(AppVersion({"services": services}), used, resources.available_memory())
    for plan in plans:
        plan.memory = {name: limits[f"{plan.version.name}/{name}"] for name in plan.version.services}


def _record_failure(app: str) -> None:
    events.record(f"{app} did not start from its backup", "error")
