"""The operations that several plans use."""

from __future__ import annotations

import time
from dataclasses import dataclass, field, replace
from typing import Protocol

from omega.apps.data.model import PLACES, POOL
from omega.apps.model import naming
from omega.apps.model.state import RUNNING, STARTING
from omega.apps.model.trees import Tree
from omega.apps.records import supervisor_service
from omega.apps.records.record_store import AppRecord
from omega.apps.run import control, placement, release
from omega.plans import endpoints, proxy_check
from omega.plans.base import Operation
from omega.plans.cluster import ROLLED_BACK, Cluster, not_deployed
from omega.system.errors import Failure

RELEASE_INTERRUPTED = "A new version that has started keeps running, unless it fails: `rpiomega ps` shows the result."
# The kinds of a `Release`'s errors. After any other, `facts.reconcile` finds out which version the node has.
NOT_CHANGED = "not_changed"  # the new version has not run
STILL_STARTING = "still_starting"  # it is the installed and the recorded version
VERSION_FAILED = (ROLLED_BACK, "no_answer", "rejected")


class NameSearch(Protocol):
    """Gives a running app a name that its file does not have."""

    def describe(self) -> str:
        """Return what `run` does, as a phrase that follows the word "would"."""

    def run(self, cluster: Cluster, record: AppRecord, wait: bool) -> AppRecord:
        """Return the record with the new route, if any. `wait`: the app may still be starting."""

    def run_at_once(self, cluster: Cluster, record: AppRecord) -> AppRecord | None:
        """Return the result of `run` if that needs neither waiting nor a question; otherwise None."""


@dataclass
class Release(Operation):
    """
    Makes the version of a record the running one, saves the record, and requests the app's URLs.

    :param deployed: the record whose supervisor is in the swarm; None if the app has no supervisor
    :param fallback: the record to return to if the version does not work
    :param outcome: what the user reads after a success, such as "was updated"
    :param checkpoint: like `trees`, `source`, `unattended`, `may_retry` and `is_rollback`, as in `ReleaseOptions`
    :param has_upload: an `Upload` has sent files to install
    :param started: the `time.monotonic` at which the command began, to print its duration
    :ivar attempt: the `HistoryEntry.time` of its `Attempt`
    :ivar urls: with their answers, after `run`
    """

    record: AppRecord
    deployed: AppRecord | None
    fallback: AppRecord | None
    outcome: str
    checkpoint: str = ""
    trees: list[Tree] = field(default_factory=list)
    source: str = ""
    unattended: bool = False
    has_upload: bool = False
    started: float | None = None
    may_retry: bool = False
    is_rollback: bool = False
    name_search: NameSearch | None = None
    attempt: float = field(default=0.0, init=False)
    urls: endpoints.Endpoints = field(default_factory=endpoints.Endpoints, init=False)
    _activation: release.Activation | None = field(default=None, init=False)
    _has_failed: bool = field(default=False, init=False)  # the version itself, as opposed to the command

    @property
    def app(self) -> str:
        """The app's name."""
        return self.record.version.name

    @property
    def replaces_data(self) -> bool:
        """Whether the version starts on other data than the app has now."""
        return bool(self.source)

    def describe(self) -> list[str]:
        is_unchanged = self.deployed is not None and self.deployed.version == self.record.version
        which = "the same version" if is_unchanged else "this version"
        node = self.record.node
        phrases = []
        paths = ", ".join(tree.path for tree in self.trees)
        if self.checkpoint and not self.replaces_data:
            phrases.append(f"stop the changed services of {self.app}, and save {paths} to {PLACES[self.checkpoint]}")
        elif self.checkpoint:
            phrases.append(f"stop {self.app}, and save {paths} to {PLACES[self.checkpoint]}")
        if self.replaces_data:
            phrases.append(f"replace {paths} with the earlier data")
        phrases.append(f"run {which} of {self.app} on {node}, and wait until it is ready and its URLs answer")
        if self._needs_supervisor(self.record):
            phrases.append("have Swarm keep it running, and set up its routes")
        for route in self.record.routes.entries:
            phrases.append(f"serve {'https' if route.get('tls', True) else 'http'}://{route['name']}.local")
        for proxy in sorted({item.proxy for item in self.record.proxied}):
            phrases.append(f"reload {proxy} if it is an nginx, and request the URLs that it serves")
        if self.name_search:
            phrases.append(self.name_search.describe())
        if self._previous_release():
            what = "version and data" if self.checkpoint else "version"
            phrases.append(f"return to the previous {what} if that fails")
        return phrases

    def run(self, cluster: Cluster) -> None:
        try:
            self._release(cluster)
        except Failure as error:
            self._has_failed = error.kind in VERSION_FAILED
            raise

    def _release(self, cluster: Cluster) -> None:
        previous = self._previous_release()
        worked_before = []
        if previous:
            worked_before = endpoints.working_routes(cluster, previous)
        elif self.fallback:  # the same version may get new containers too
            worked_before = proxy_check.working_urls(cluster, self.fallback)
        result = self._activate(cluster)
        if result.is_starting:
            raise not_deployed(cluster, result.error, self._describe_choices(result), result.logs, STILL_STARTING)
        if result.error:
            self._show_what_works(cluster, result)
            raise not_deployed(cluster, result.error, result.outcome, result.logs)
        self._add_name(cluster, result)
        self.urls = endpoints.check_app(cluster, self.record, worked_before)
        self.urls.require_acceptance(worked_before)  # a rollback would not cure the other rejections
        if self.checkpoint == POOL:
            self._update_standby(cluster)

        duration = "" if self.started is None else f" in {time.monotonic() - self.started:.0f} s"
        address = self.record.version.address
        place = f"{self.record.node}, at {address}" if address else self.record.node
        cluster.say(f"app {self.app} {self.outcome}{duration} on {place}")
        self._show_services(cluster, result)

    def _activate(self, cluster: Cluster) -> release.Activation:
        """Start the version, and save the record. Raise Refused if the node has rolled back."""
        record = self.record
        result = self._start_on_node(cluster)
        cluster.say(*result.kept)
        if not result.is_active:
            kind = ROLLED_BACK if result.has_run else NOT_CHANGED
            raise not_deployed(cluster, result.error, result.outcome, result.logs, kind)
        self._activation = result
        # A new app that gets its name now needs one deployment of its supervisor, instead of two.
        is_new = not self.deployed and not self.fallback and not result.error
        if is_new and self.name_search and (named := self.name_search.run_at_once(cluster, record)):
            self._use_name(cluster, named)
        self.commit(cluster, self.record, wait=not result.error)
        return result

    def _start_on_node(self, cluster: Cluster) -> release.Activation:
        return cluster.call(self.record.node, release.activate, self.record.version, self._options())

    def _options(self) -> release.ReleaseOptions:
        return release.ReleaseOptions(
            timeout=self.record.timeout,
            checkpoint=self.checkpoint,
            trees=self.trees,
            source=self.source,
            release=self.attempt or time.time(),
            unattended=self.unattended,
            has_upload=self.has_upload,
            may_retry=self.may_retry,
            is_rollback=self.is_rollback,
        )

    def _update_standby(self, cluster: Cluster) -> None:
        try:
            cluster.call(self.record.node, control.call_replica, self.app, "copy", {})
        except Failure as error:
            cluster.warn(f"warning: until its next copy, a failover returns {self.app} to the old version: {error}")

    def _describe_choices(self, result: release.Activation) -> str:
        text = f"it was left running, because it may be converting its data: see `rpiomega logs {self.app}`"
        if not self._previous_release():
            return text
        option = " --with-data" if result.checkpoint else ""
        return f"{text}; to go back: rpiomega rollback {self.app}{option}"

    def _add_name(self, cluster: Cluster, result: release.Activation) -> None:
        """This follows the first commit, so that Ctrl-C at its question leaves a complete app."""
        if not self.name_search:
            return
        is_new = not self.fallback or self.fallback.version != self.record.version
        self._use_name(cluster, self.name_search.run(cluster, self.record, wait=is_new))
        self.commit(cluster, self.record, wait=not result.error)

    def _use_name(self, cluster: Cluster, named: AppRecord) -> None:
        """End the search with its result, and tell the node the routes."""
        needs_routes = named.version != self.record.version
        self.record = named
        self.name_search = None
        if needs_routes:
            self.outcome = "was deployed"  # also if all else is up to date
            cluster.call(named.node, release.set_routes, named.version)

    def _show_what_works(self, cluster: Cluster, result: release.Activation) -> None:
        """Print the URLs of a first version that has failed: its page may have what the failing service lacks."""
        running = [name for name, state in result.states.items() if state in (RUNNING, STARTING)]
        if not running:
            return
        try:
            self._add_name(cluster, result)
        except Failure as error:
            cluster.warn(f"warning: {error}")
        self.urls = endpoints.of_app(cluster.site, self.record).of_services(running)
        self.urls.request(cluster, self.record.node)
        cluster.say(f"app {self.app} is not ready on {self.record.node}")
        self._show_services(cluster, result)

    def _show_services(self, cluster: Cluster, result: release.Activation) -> None:
        states = {name: result.states.get(name, "") for name in self.record.version.services}
        cluster.say(*self.urls.service_lines(states))

    def undo(self, cluster: Cluster) -> str:
        outcome = self._return_to_previous(cluster)
        if self.fallback:
            proxy_check.reload_proxies(cluster, self.fallback)
        return outcome

    def _return_to_previous(self, cluster: Cluster) -> str:
        if not self._activation:  # the node has rolled back by itself, as it must when the connection is lost
            return ""
        if self._activation.error and self.deployed:  # it is still starting, or no earlier version has worked
            return ""
        if (self.checkpoint or self.replaces_data) and not self._has_failed:  # a rollback would lose accepted writes
            return f"the new version of {self.app} is ready, and keeps running: run the same command again"
        if self.replaces_data and not self.checkpoint:
            return "there is no way back, because the later data was not saved"
        if previous := self._previous_release():
            return self._deploy_again(cluster, previous, self._activation)
        if not self.fallback and not self.deployed:  # no supervisor would ever stop these containers
            cluster.call(self.record.node, release.uninstall, self.app)
        return ""

    def _deploy_again(self, cluster: Cluster, previous: AppRecord, result: release.Activation) -> str:
        node = self.record.node
        timeout = self.record.timeout
        try:
            # First the node, because a new supervisor takes its routes' targets from the node's version.
            outcome = cluster.call(
                node, release.roll_back, previous.version, result.stopped, timeout, result.checkpoint
            )
            self.commit(cluster, replace(previous, created=time.time()))
        except Failure as error:
            return f"the rollback failed too: {error}"
        return outcome

    def _previous_release(self) -> AppRecord | None:
        if self.fallback and (self.replaces_data or self.fallback.version != self.record.version):
            return self.fallback
        return None

    def _needs_supervisor(self, record: AppRecord) -> bool:
        return not self.deployed or not supervisor_service.is_same(self.deployed, record)

    def commit(self, cluster: Cluster, record: AppRecord, wait: bool = True) -> None:
        """Save a record. Only a change of the supervisor needs a manager, and so the seconds that Salt takes."""
        if self._needs_supervisor(record):
            cluster.deploy_supervisor(self.app, record, wait)
        elif self.deployed and replace(self.deployed, created=record.created) != record:
            cluster.save_record(self.app, record)
        self.deployed = record


@dataclass
class AssignNode(Operation):
    """Gives a node the label of an app's folder, so that Swarm runs its supervisor there. `former`: its holder now."""

    app: str
    node: str
    former: str = ""

    def describe(self) -> list[str]:
        return [f"assign {self.app} to {self.node}"]

    def run(self, cluster: Cluster) -> None:
        self._label(cluster, self.node)

    def undo(self, cluster: Cluster) -> str:
        if self.former:  # otherwise the label stays with whatever the app has written
            self._label(cluster, self.former)
        return ""

    def _label(self, cluster: Cluster, node: str) -> None:
        cluster.call(cluster.manager, placement.move_label, naming.label_of(self.app), cluster.placement.node_id(node))
