"""
`import`: apps take over from projects under plain Compose, whose host may be a node or any other machine.

As in a move, the data is copied while the originals run. Their host's `originals.Handover` is the commit: before it, a
repeated import copies the data again; after it, the node's data counts. The originals are only ever stopped.
"""

from __future__ import annotations

import contextlib
import functools
import math
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from omega.apps.data import store
from omega.apps.data.model import ASIDE
from omega.apps.migrate import answers, arrival, originals, rsync, survey
from omega.apps.migrate.answers import PortAnswer
from omega.apps.migrate.rsync import CopyPass
from omega.apps.migrate.survey import OriginalContainer
from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.run import placement, release
from omega.plans.base import Operation, Plan
from omega.plans.cluster import Cluster
from omega.plans.copier import Copier, stop_when_little_is_left
from omega.plans.operations import AssignNode
from omega.system import service_data
from omega.system.errors import Failure, Refused

PARALLEL_COPIES = 3  # while the apps are down; sshd allows ten sessions on one connection
AGAIN = "run the same command again"
TROUBLESHOOTING = "see `rpiomega help import troubleshooting`"

# Gets the containers of an app, and returns a phrase for each way in which they should not differ from its original.
Comparison = Callable[[list[OriginalContainer]], list[str]]


@dataclass(frozen=True)
class Transfer:
    """
    A file or directory of the old host, and its `place` on the node, without links.

    :param label: its name for the owner
    :param may_change: False for the project's configuration, which is copied before the original stops
    """

    origin: str
    place: str
    label: str
    is_file: bool = False
    may_change: bool = True


@dataclass
class ImportedApp:
    """
    An app to import.

    :param trees: the app's folder and the host paths that get `transfers`
    :param leftovers: the trees in which the node has data of an earlier app or import of this name
    :param upload: sends those files of the project that are no `transfers`
    :param answers: of the original; the import reads them unless an interrupted one has
    :param copied: the paths of the old host that its mounts get a copy of, also from another app's `transfers`
    """

    version: AppVersion
    transfers: list[Transfer]
    trees: list[Tree]
    leftovers: list[Tree] = field(default_factory=list)
    upload: Operation | None = None
    answers: list[PortAnswer] = field(default_factory=list)
    copied: list[str] = field(default_factory=list)
    compare: Comparison | None = None

    @property
    def name(self) -> str:
        """The name of the app, and of its original."""
        return self.version.name


def plan_import(apps: Sequence[ImportedApp], host: str, node: str, timeout: float) -> Plan:
    """
    Return the plan that ends when a group of apps answers on a node. Their deployment, with its routes, follows.

    :param apps: in the order in which they start
    :param timeout: seconds for an app to give the answers of its original
    """
    plan = Plan(needs_confirmation=False, interrupt_hint=f"The originals may be stopped: {AGAIN}.")
    copies = [CopyAhead(app, host, node) for app in apps]
    stop = StopOriginals(apps, host, node, copies)
    plan.operations += [*copies, *(Claim(app.name, node) for app in apps), stop]
    plan.operations += [Install(copies, stop), Start(apps, host, node), CompareWithOriginals(stop, timeout)]
    return plan


@dataclass
class CopyAhead(Operation):
    """Copies the data of a running original to a checkpoint of the node, where the next attempt finds it."""

    app: ImportedApp
    host: str
    node: str
    incoming: str = field(default="", init=False)
    places: dict[Transfer, str] = field(default_factory=dict, init=False)
    _copiers: dict[Transfer, Copier] = field(default_factory=dict, init=False)
    _started_at: float = field(default=0.0, init=False)

    def describe(self) -> list[str]:
        return [f"copy the data of {self.app.name} to {self.node} while it runs"]

    def run(self, cluster: Cluster) -> None:
        app = self.app
        self._started_at = time.monotonic()
        if app.leftovers:
            _withdraw(cluster, self.node, app.version, app.leftovers)
        if app.transfers:
            for machine in {self.host, self.node}:
                cluster.call(machine, rsync.install_packages)
        origin = service_data.slug(self.host)
        incoming = cluster.call(self.node, store.open_incoming, app.name, app.trees, origin)
        incoming.places(app.trees)  # validates the answer
        self.incoming = incoming.id
        self.places = {transfer: incoming.place_of(transfer.place) for transfer in app.transfers}
        for transfer, place in self.places.items():
            self._copiers[transfer] = Copier(
                transfer.origin, self.host, self.node, place, f"{app.name}: {transfer.label}"
            )
            if not transfer.may_change:
                self.copy_rest(cluster, transfer)
            elif not transfer.is_file:
                self._copiers[transfer].copy_live(cluster)

    @property
    def live_copiers(self) -> list[Copier]:
        """Those of the directories that the original may still change."""
        return [copier for item, copier in self._copiers.items() if item.may_change and not item.is_file]

    def ages(self) -> dict[str, float]:
        """Return the app's part of `copied` for `originals.stop`."""
        ages = dict.fromkeys(self.app.copied, 0.0)
        for transfer in self.app.transfers:
            if not transfer.may_change:
                inside = [path for path in ages if service_data.within(path, transfer.origin)]
                ages.update(dict.fromkeys(inside, time.monotonic() - self._started_at))
        return ages

    def copy_rest(self, cluster: Cluster, transfer: Transfer) -> None:
        """Copy and verify what the node still lacks of a file or directory that no longer changes."""
        if not transfer.is_file:
            self._copiers[transfer].copy_final(cluster)
            return
        staging = arrival.staging_of_file(self.places[transfer])
        cluster.copy(self.host, self.node, CopyPass(transfer.origin, staging, verify=True, final=True))


@dataclass
class Claim(AssignNode):
    """Gives the node the app's label, and takes it back if the import fails: the next one may choose another node."""

    def undo(self, cluster: Cluster) -> str:
        with contextlib.suppress(Failure):  # the originals run again, and a label alone starts nothing
            cluster.call(cluster.manager, placement.move_label, naming.label_of(self.app), "")
        return ""


@dataclass
class StopOriginals(Operation):
    """Notes what the originals answer, and stops them. `stopped_at`: the `time.monotonic` of that."""

    apps: Sequence[ImportedApp]
    host: str
    node: str
    copies: Sequence[CopyAhead]
    stopped_at: float = field(default=0.0, init=False)
    keeps_app_down = True

    @property
    def names(self) -> str:
        """Those of the apps, for messages."""
        return ", ".join(app.name for app in self.apps)

    def describe(self) -> list[str]:
        return [f"stop {self.names} on {self.host}"]

    def run(self, cluster: Cluster) -> None:
        for app in self.apps:
            app.answers = cluster.query(self.host, answers.read, app.name) or app.answers
        copiers = [copier for copy in self.copies for copier in copy.live_copiers]
        with ThreadPoolExecutor(PARALLEL_COPIES) as workers:
            stop_when_little_is_left(
                cluster, copiers, lambda: self._stop(cluster), lambda: self.undo(cluster), workers.map
            )

    def _stop(self, cluster: Cluster) -> None:
        self.stopped_at = time.monotonic()
        expected = {app.name: app.answers for app in self.apps}
        cluster.call(
            self.host, originals.stop, expected, self.node, {copy.app.name: copy.ages() for copy in self.copies}
        )
        cluster.say(f"stopped {self.names} on {self.host}")

    def undo(self, cluster: Cluster) -> str:
        if not self.stopped_at:
            return ""
        try:
            cluster.call(self.host, originals.resume, [app.name for app in self.apps])
        except Failure as error:
            error.hint = f"{self.names} may be down, and no data is lost; when {self.host} is back, {AGAIN}"
            raise
        return f"started {self.names} on {self.host} again"


@dataclass
class Install(Operation):
    """Copies the last changes, compares the copies with the originals, and has the node put them in place."""

    copies: Sequence[CopyAhead]
    stop: StopOriginals
    _installed: list[ImportedApp] = field(default_factory=list, init=False)
    keeps_app_down = True

    def describe(self) -> list[str]:
        return [f"copy and verify the last changes, and install the copy on {self.stop.node}"]

    def run(self, cluster: Cluster) -> None:
        passes = []
        for copy in self.copies:
            changing = [transfer for transfer in copy.places if transfer.may_change]
            passes += [functools.partial(copy.copy_rest, cluster, transfer) for transfer in changing]
        with ThreadPoolExecutor(PARALLEL_COPIES) as workers:
            list(workers.map(lambda copy_rest: copy_rest(), passes))

        for copy in sorted(self.copies, key=_shortest_host_path):
            app = copy.app
            self._installed.append(app)
            options = release.ReleaseOptions(0, ASIDE, app.trees, copy.incoming, time.time())
            directories = [place for transfer, place in copy.places.items() if not transfer.is_file]
            single_files = [place for transfer, place in copy.places.items() if transfer.is_file]
            cluster.say(*cluster.call(copy.node, arrival.install, app.version, options, directories, single_files))

    def undo(self, cluster: Cluster) -> str:
        # Nothing runs on the node, so a dead one must not keep the originals from starting.
        with contextlib.suppress(Failure):
            for app in reversed(self._installed):
                _withdraw(cluster, self.stop.node, app.version, app.trees)
        return ""


def _shortest_host_path(copy: CopyAhead) -> float:
    """The app that brings a directory arrives before those that mount a part of it, and would claim that part."""
    return min((len(tree.path) for tree in copy.app.trees[1:]), default=math.inf)


@dataclass
class Start(Operation):
    """Starts the containers of all apps without waiting for any, since they may need each other."""

    apps: Sequence[ImportedApp]
    host: str
    node: str
    _started: list[str] = field(default_factory=list, init=False)

    def describe(self) -> list[str]:
        return [f"start the same images on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        for app in self.apps:
            if app.upload:
                app.upload.run(cluster)
        names = [app.name for app in self.apps]
        cluster.call(self.host, originals.set_phase, names, originals.HANDED_OVER)
        for app in self.apps:
            self._started.append(app.name)
            cluster.call(self.node, release.start_received, app.name)

    def undo(self, cluster: Cluster) -> str:
        try:
            for name in reversed(self._started):
                cluster.call(self.node, arrival.remove_containers, name)
        except Failure as error:  # the node may still run the app, with newer data than the original's
            error.hint = f"the originals stay stopped, and no data is lost; when {self.node} is back, {AGAIN}"
            raise
        return ""


@dataclass
class CompareWithOriginals(Operation):
    """Compares the containers of each app with those of its original, and waits until it answers as that did."""

    stop: StopOriginals
    timeout: float

    def describe(self) -> list[str]:
        return [f"compare settings and answers, and start {self.stop.names} on {self.stop.host} again if they differ"]

    def run(self, cluster: Cluster) -> None:
        stop = self.stop
        for app in stop.apps:
            if app.compare:
                require_same_settings(cluster, stop.node, app.name, app.compare)
        for app in stop.apps:
            require_same_answers(cluster, stop.node, app.version, app.answers, self.timeout)
        seconds = time.monotonic() - stop.stopped_at
        cluster.say(f"{stop.names}: answers as before on {stop.node}, {seconds:.0f} s after the stop")


def require_same_settings(cluster: Cluster, node: str, name: str, compare: Comparison) -> None:
    """Raise Refused (``other_settings``) if an app's containers differ from its original's, and nothing has said so."""
    if differences := compare(cluster.call(node, survey.read_app, name)):
        cause = f"{name} has other settings on {node} than its original: {'; '.join(differences)}"
        raise Refused("other_settings", cause, TROUBLESHOOTING)


def require_same_answers(
    cluster: Cluster, node: str, version: AppVersion, expected: list[PortAnswer], timeout: float
) -> None:
    """Wait until an app is ready, and gives these answers. Raise Refused (``other_answers``) if it does not."""
    expected = [answer for answer in expected if answer.service in version.services]  # not a replaced proxy
    activation = cluster.call(node, release.activate, version, release.ReleaseOptions(timeout, is_first=True))
    differences = [activation.error] if activation.error else []
    differences = differences or cluster.call(node, answers.await_same, version.project, expected, timeout)
    if differences:
        cluster.show_service_logs(activation.logs)
        cause = f"{version.name} does not work on {node} as its original did: {'; '.join(differences)}"
        raise Refused("other_answers", cause, TROUBLESHOOTING)


def _withdraw(cluster: Cluster, node: str, version: AppVersion, trees: list[Tree]) -> None:
    for line in cluster.call(node, arrival.withdraw, version, trees):
        cluster.say(f"{node} has {line}")
