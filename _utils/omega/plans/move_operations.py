"""The operations of a `move`, in the order in which they run."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping
from dataclasses import dataclass, field

from omega.apps.data import store
from omega.apps.data.model import ASIDE
from omega.apps.images import images
from omega.apps.migrate import departure, rsync
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control, release
from omega.plans import endpoints
from omega.plans.base import Operation
from omega.plans.cluster import Cluster
from omega.plans.copier import Copier, stop_when_little_is_left
from omega.plans.operations import AssignNode
from omega.system.errors import Failure, Refused


@dataclass
class CopyLive(Operation):
    """
    Does all that needs no downtime: pulls the images on the target, and copies the data of the running app.

    :param trees: {directory: the same on the target, without links}
    :ivar incoming: the ID of the target's checkpoint that has the copy
    """

    version: AppVersion
    source: str
    target: str
    trees: Mapping[str, Tree]
    incoming: str = field(default="", init=False)
    copiers: list[Copier] = field(default_factory=list, init=False)

    def describe(self) -> list[str]:
        return [f"pull the images on {self.target}, and copy the data while {self.version.name} runs"]

    def run(self, cluster: Cluster) -> None:
        cluster.call(self.target, images.pull, self.version)
        for node in (self.source, self.target):
            cluster.call(node, rsync.install_packages)
        trees = list(self.trees.values())
        incoming = cluster.call(self.target, store.open_incoming, self.version.name, trees, self.source)
        places = incoming.places(trees)
        self.incoming = incoming.id
        self.copiers = [Copier(path, self.source, self.target, places[tree.path]) for path, tree in self.trees.items()]
        for copier in self.copiers:
            copier.copy_live(cluster)


@dataclass
class Depart(Operation):
    """Stops the apps on their source. `stopped_at`: the `time.monotonic` at which their downtime began."""

    apps: list[str]
    node: str
    target: str
    timeout: float
    copies: list[CopyLive]
    stopped_at: float = field(default=0.0, init=False)
    keeps_app_down = True

    def describe(self) -> list[str]:
        return [f"stop {', '.join(self.apps)} on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        copiers = [copier for copy in self.copies for copier in copy.copiers]
        stop_when_little_is_left(cluster, copiers, lambda: self._stop(cluster), lambda: self.undo(cluster))

    def _stop(self, cluster: Cluster) -> None:
        self.stopped_at = time.monotonic()
        for app in reversed(self.apps):
            cluster.call(self.node, departure.begin, app, self.target)

    def undo(self, cluster: Cluster) -> str:
        if self.stopped_at:
            StartInPlace(self.apps, self.node, self.timeout).run(cluster)
        return ""


@dataclass
class StartInPlace(Operation):
    """Starts apps on the node that has their labels, which they may have begun to leave."""

    apps: list[str]
    node: str
    timeout: float

    def describe(self) -> list[str]:
        return [f"run {', '.join(self.apps)} on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        failures = []
        for app in self.apps:
            try:
                cluster.call(self.node, departure.cancel, app)
                cluster.call(self.node, control.await_ready, app, self.timeout)
                cluster.say(f"{app} runs on {self.node}")
            except Failure as error:  # one broken app must not keep the others down
                failures.append(error)
        if failures:
            raise failures[0]


@dataclass
class Reassign(Operation):
    """
    Moves the labels of a group to a node. `former`: their holder now.

    All others lose their labels before the first app gets its new one. Otherwise a boot of the source could start an
    app there, and two nodes would write to their copies of a shared path.
    """

    apps: list[str]
    node: str
    former: str = ""
    keeps_app_down = True

    def describe(self) -> list[str]:
        return [f"assign {app} to {self.node}" for app in self.apps]

    def run(self, cluster: Cluster) -> None:
        for app in self.apps[1:]:
            AssignNode(app, "").run(cluster)
        for app in self.apps:
            AssignNode(app, self.node).run(cluster)

    def undo(self, cluster: Cluster) -> str:
        if self.former:
            Reassign(self.apps, self.former).run(cluster)
        return ""


@dataclass
class Arrive(Operation):
    """Copies the last changes, compares the copy with the original, and has the target put it in place."""

    copy: CopyLive
    keeps_app_down = True

    def describe(self) -> list[str]:
        return ["copy and verify the last changes", f"install the copy on {self.copy.target}"]

    def run(self, cluster: Cluster) -> None:
        copy = self.copy
        for copier in copy.copiers:
            copier.copy_final(cluster)
        options = release.ReleaseOptions(0, ASIDE, list(copy.trees.values()), copy.incoming, time.time())
        cluster.say(*cluster.call(copy.target, release.receive, copy.version, options))
        if not cluster.query(copy.source, departure.is_in_progress, copy.version.name):
            cause = f"{copy.source} has booted meanwhile, so the copy may be outdated"
            raise Refused("cannot_move", cause, "run the same command again")

    def undo(self, cluster: Cluster) -> str:
        # Without the label the target starts nothing, so a dead target must not keep the source from starting.
        with contextlib.suppress(Failure):
            self.retire(cluster)
        return ""

    def retire(self, cluster: Cluster) -> None:
        """Remove the app from the target, which keeps what the app has written there."""
        Retire(self.copy.version.name, self.copy.target, list(self.copy.trees.values())).run(cluster)


@dataclass
class StartOnTarget(Operation):
    """Starts the apps, and waits until they are ready."""

    arrivals: list[Arrive]
    stop: Depart

    def describe(self) -> list[str]:
        stop = self.stop
        return [f"start {', '.join(stop.apps)} on {stop.target}, or on {stop.node} again if that fails"]

    def run(self, cluster: Cluster) -> None:
        stop = self.stop
        for app in stop.apps:
            cluster.call(stop.target, control.await_ready, app, stop.timeout)
            cluster.say(f"{app} runs on {stop.target}, ready {time.monotonic() - stop.stopped_at:.0f} s after its stop")

    def undo(self, cluster: Cluster) -> str:
        try:
            for arrival in reversed(self.arrivals):
                arrival.retire(cluster)
        except Failure as error:  # the target may still run an app, so the owner decides
            error.hint = f"to start it on its former node: rpiomega move {self.stop.apps[0]} --to {self.stop.node}"
            raise
        return ""


@dataclass
class Retire(Operation):
    """Removes the app from a node that does not have its label, and keeps its data there."""

    app: str
    node: str
    trees: list[Tree]

    def describe(self) -> list[str]:
        return [f"set {', '.join(tree.path for tree in self.trees)} aside on {self.node}"]

    def run(self, cluster: Cluster) -> None:
        for line in cluster.call(self.node, departure.finish, self.app, self.trees):
            cluster.say(f"{self.node} has {line}")


@dataclass
class SaveNode(Operation):
    """Saves the records with the apps' node, whose backups count from now on."""

    records: list[AppRecord]

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        for record in self.records:
            cluster.save_record(record.version.name, record)
        if self.records[0].node in cluster.site.backed_up:
            cluster.say("next: rpiomega backup now, so that the backups record the move; the earlier ones stay valid")


@dataclass
class CheckUrls(Operation):
    """Waits until the app's URLs answer, unless the owner has stopped a service."""

    record: AppRecord

    def describe(self) -> list[str]:
        return []

    def run(self, cluster: Cluster) -> None:
        state = cluster.query(self.record.node, control.read_state, self.record.version.name)
        if not state or not state.is_stopped:
            endpoints.check_app(cluster, self.record)
