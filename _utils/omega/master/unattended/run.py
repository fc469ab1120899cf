"""One run of the unattended updates: settles an interrupted update, updates the apps that are due, and reports."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace

from omega.apps.images import images, update_check
from omega.apps.records import history, update_journal, update_notices
from omega.apps.records.record_store import AppRecord
from omega.apps.records.update_journal import Delay, OpenUpdate
from omega.apps.records.update_notices import Notice
from omega.apps.run import control, inspection
from omega.master import channel
from omega.master.cluster import AppOutcome
from omega.master.unattended import policy
from omega.master.unattended.policy import Candidate
from omega.plans import endpoints, operations
from omega.plans.base import Plan
from omega.plans.cluster import Cluster
from omega.plans.facts import ResolvedImages, read_running_state, reconcile, without_rejected
from omega.plans.update import UpdateFacts, UpdateOptions, find_update, plan_update, prepare_update
from omega.system import events
from omega.system.errors import Failure, Refused

LOCK_TIMEOUT = 60  # seconds to wait for a command of the owner
MAX_SETTLE_ATTEMPTS = 45  # until the owner is told; salt/updates makes one each minute
FAILURES_KEPT = 10  # of each app


@dataclass(frozen=True)
class UpdateSettings:
    """`window`, `min_age`: the site file's section `updates`. `alerting_node`: "" without receivers of alerts."""

    cluster_name: str
    window: str
    min_age: int
    alerting_node: str


class UnattendedRun:
    """
    A run. A dry run disregards the window, and neither remembers nor reports anything.

    :param master_problem: returns what is wrong with the master's clock, the swarm or Consul, or ""
    :param upgrade_lock: keeps `rpiomega upgrade` away; raises Failure while that runs
    """

    def __init__(
        self,
        cluster: Cluster,
        settings: UpdateSettings,
        master_problem: Callable[[], str],
        upgrade_lock: Callable[[], AbstractContextManager[object]],
    ) -> None:
        self._cluster = cluster
        self._settings = settings
        self._master_problem = master_problem
        self._upgrade_lock = upgrade_lock
        self._journal = update_journal.read()

    def run(self, apps: list[str]) -> dict[str, AppOutcome]:
        """
        Update those of the apps that are due, one after the other.

        :raises Failure: the outcome of an update is unknown, or a message is undelivered. No update begins until a
            later run has caught up on that
        """
        self._settle()
        self._journal.keep_only(apps)
        self._report()
        if not self._is_in_window():
            comment = f"waits for updates.window, {self._settings.window}"
            return {app: AppOutcome(True, comment=[comment]) for app in apps}

        outcomes = {}
        for app in apps:
            outcomes[app] = self._visit(app)
            self._save()
            self._settle()
            self._deliver()
        self._report()
        return outcomes

    def _is_in_window(self) -> bool:
        return self._cluster.dry_run or policy.is_in_window(self._settings.window, time.strftime("%H:%M"))

    # -- one app -------------------------------------------------------------------------------------------

    def _visit(self, app: str) -> AppOutcome:
        try:
            with self._cluster.lock(app, LOCK_TIMEOUT):
                record = self._cluster.read_record(app)
                if not isinstance(record, AppRecord) or not record.auto_update:  # the owner was faster
                    return AppOutcome(True)
                self._journal.track(app, record.images)
                return self._consider(app, record)
        except Failure as error:  # a node, a registry or the app is unavailable, and nothing was changed
            return self._wait(app, str(error))

    def _consider(self, app: str, record: AppRecord) -> AppOutcome:
        options = UpdateOptions(record.timeout, origin=history.AUTOMATIC)
        # The observations need the true digests. `_candidates` leaves out those that the owner has rolled back.
        facts = find_update(self._cluster, app, record, replace(options, retry=True))
        candidates = self._candidates(facts)
        if facts.unavailable:  # the other images may need the successor of this one
            return self._skip(facts, next(iter(facts.unavailable)))
        if facts.is_stopped or not facts.newer:
            del self._journal.delays[app]
            return AppOutcome(True, comment=["you have stopped a service" if facts.is_stopped else "up to date"])

        decision = policy.choose(candidates, self._journal.failed.get(app, []), self._settings.min_age)
        if decision.has_failed:
            return AppOutcome(True, comment=[decision.reason])
        if not decision.candidate:
            return self._wait(app, decision.reason)
        facts = replace(facts, pins=decision.candidate.pins)
        if decision.candidate is not candidates[-1]:
            self._require_offered(facts)
        return self._update(facts, options)

    def _candidates(self, facts: UpdateFacts[AppRecord]) -> list[Candidate]:
        """Add the registries' answers to the observations of the app's node, and return those."""
        record = facts.record
        digests = {image: pin.partition("@")[2] for image, pin in facts.pins.items()}
        save = not self._cluster.dry_run
        candidates = []
        for observation in self._cluster.call(record.node, update_check.observe, record.version, digests, save):
            pins = {
                image: f"{image}@{digest}" for image, digest in observation.digests.items() if image in record.images
            }
            pins = without_rejected(self._cluster, ResolvedImages(pins, {}), record).pins
            seconds = max(time.time() - observation.first_seen, 0) if observation.first_seen else 0
            candidates.append(Candidate(pins, _new_images(replace(facts, pins=pins)), seconds / policy.DAY))
        return candidates

    def _require_offered(self, facts: UpdateFacts[AppRecord]) -> None:
        """Raise Refused if a registry has deleted an image that no tag names any more. The node may have a copy."""
        node = facts.record.node
        answers = self._cluster.query(node, images.resolve, _new_images(facts), facts.record.version.logins)
        for image, answer in answers.items():
            if answer.problem and not answer.digest:
                raise answer.problem.failure(image, node)

    def _require_ready(self, record: AppRecord) -> None:
        """Raise Failure unless the window is open, and the cluster and the app are healthy."""
        cluster = self._cluster
        if not self._is_in_window():
            raise Refused("window", "updates.window has ended")
        if problem := self._master_problem() or policy.cluster_problem(cluster.site, cluster.placement):
            raise Refused("unhealthy", problem)
        if problem := policy.app_problem(read_running_state(cluster, record.node, record.version)):
            raise Refused("unhealthy", problem)
        for other, state in cluster.query(record.node, inspection.states).items():
            if state.phase:  # the cause of a stuck rollback, such as a full disk, would hit this app too
                raise Refused("busy", f"the update of {other} has not finished")
        urls = endpoints.of_app(cluster.site, record)
        urls.request(cluster, record.node)
        urls.require_answers()

    def _update(self, facts: UpdateFacts[AppRecord], options: UpdateOptions) -> AppOutcome:
        self._require_ready(facts.record)
        try:
            facts = prepare_update(self._cluster, facts, options)
            plan = plan_update(facts, options)
        except Failure as error:
            if error.kind == channel.LOST:  # the outage of a node has its own alert
                raise
            return self._skip(facts, error)
        if plan.questions:
            return self._skip(facts, Failure("; ".join(question.statement for question in plan.questions)))
        if self._cluster.dry_run:
            return AppOutcome(None, plan.phrases(), plan.notes)
        with self._upgrade_lock():
            self._require_ready(facts.record)  # a pull can take an hour
            return self._execute(facts, plan)

    def _execute(self, facts: UpdateFacts[AppRecord], plan: Plan) -> AppOutcome:
        update = OpenUpdate(facts.name, _new_images(facts), ", ".join(facts.changes))
        phrases = plan.phrases()
        update_journal.write(replace(self._journal, attempt=update))
        try:
            plan.run(self._cluster)
        except Failure as error:
            if error.kind == operations.NOT_CHANGED:
                return self._skip(facts, error)
            cause = "; ".join([error.message, *getattr(error, "__notes__", ()), *facts.data_plan.notes()])
            if error.kind in operations.VERSION_FAILED:
                self._record_failure(update, cause)
            else:  # the node goes on alone
                self._journal.attempt = update
            return AppOutcome(False, phrases, [*plan.notes, cause])
        self._record_success(update)
        return AppOutcome(True, phrases, plan.notes)

    # -- an interrupted update -----------------------------------------------------------------------------

    def _settle(self) -> None:
        """Record how an update has ended without the master. Raise Refused (``unsettled``) if that is not known yet."""
        update = self._journal.attempt
        if not update:
            return
        try:
            record = self._settled_record(update)
        except Failure as error:
            summary = f"The update of {update.app} has not ended"
            update.settle_attempts += 1
            if update.settle_attempts == MAX_SETTLE_ATTEMPTS:
                details = f"{update.changes}: {error.message}; no other app is updated until then"
                self._notify(update.app, summary, details, f"rpiomega logs {update.app}")
            self._deliver()
            raise Refused("unsettled", f"{summary}: {error.message}", "rpiomega status") from None

        self._journal.attempt = None
        if record and update.is_installed(record):
            self._record_success(update)
        elif record:
            self._record_failure(update, "it was interrupted, as by a power cut, and the new version was not kept")
        self._save()

    def _settled_record(self, update: OpenUpdate) -> AppRecord | None:
        """Return the record of the version that the node has ended with; None if the app was removed."""
        cluster = self._cluster
        app = update.app
        with cluster.lock(app, LOCK_TIMEOUT):
            record = cluster.read_record(app)
            if not isinstance(record, AppRecord):
                return None
            node = cluster.placement.app_node(app)
            state = cluster.query(node, control.read_state, app)
            if not state or state.phase or state.is_busy:
                raise Refused("busy", f"{node} is still at work on it")
            record = reconcile(cluster, node, record)
            if update.is_installed(record) and not state.is_stopped:
                if problem := policy.app_problem(state):
                    raise Refused("unhealthy", problem)
                self._confirm_history(app, state.version)
            return record

    def _confirm_history(self, app: str, version: str) -> None:
        entries = self._cluster.read_history(app)
        if entries and entries[-1].version == version and not self._cluster.dry_run:
            self._cluster.add_to_history(app, replace(entries[-1], outcome=history.OK), version)

    # -- outcomes and messages -----------------------------------------------------------------------------

    def _record_success(self, update: OpenUpdate) -> None:
        self._journal.updated[update.app] = update.changes
        self._journal.delays.pop(update.app, None)

    def _record_failure(self, update: OpenUpdate, cause: str) -> None:
        app = update.app
        self._journal.failed[app] = [*self._journal.failed.get(app, []), update.new_images][-FAILURES_KEPT:]
        hint = f"wait for a newer image, or try this one again: rpiomega update {app}"
        self._notify(app, f"The update of {app} failed", f"{update.changes}: {cause}", hint, "error")

    def _skip(self, facts: UpdateFacts[AppRecord], error: Failure) -> AppOutcome:
        """Tell the owner once what keeps these images out. Nothing was changed, so the next run tries again."""
        app = facts.name
        delay = self._delay(app)
        if delay.reported != _new_images(facts):
            delay.reported = _new_images(facts)
            self._notify(app, f"The update of {app} was skipped", str(error), f"rpiomega update {app}")
        return replace(self._wait(app, str(error)), result=False)

    def _wait(self, app: str, reason: str) -> AppOutcome:
        """Count a day on which an app was held back. Dates are only compared, since the clock may jump."""
        delay = self._delay(app)
        today = time.strftime("%Y-%m-%d")
        if delay.last_day != today:
            delay.last_day = today
            delay.days += 1
            if policy.is_reminder_due(delay.days, self._settings.min_age):
                self._notify(app, f"{app} has not been updated for {delay.days} days", reason, f"rpiomega update {app}")
        return AppOutcome(True, comment=[f"waits: {reason}"])

    def _delay(self, app: str) -> Delay:
        return self._journal.delays.setdefault(app, Delay())

    def _notify(self, app: str, summary: str, details: str, hint: str, severity: str = "warning") -> None:
        notice = Notice(time.time(), summary, update_notices.plain_line(details), hint, severity)
        self._delay(app).notice = notice
        self._journal.outbox.append(notice)
        if not self._cluster.dry_run:
            events.record(f"{summary}: {notice.details}", severity)

    def _report(self) -> None:
        """Send one message about the updated apps, and all others that wait. The apps' nodes record their events."""
        if self._journal.updated:
            self._journal.outbox.append(update_notices.of_updates(self._journal.updated, time.time()))
            self._journal.updated = {}
        self._deliver()

    def _deliver(self) -> None:
        self._save()
        outbox = self._journal.outbox
        while outbox and not self._cluster.dry_run:
            if node := self._settings.alerting_node:
                self._cluster.call(node, update_notices.send, outbox[0], self._settings.cluster_name)
            del outbox[0]
            self._save()

    def _save(self) -> None:
        if not self._cluster.dry_run:
            update_journal.write(self._journal)


def _new_images(facts: UpdateFacts[AppRecord]) -> list[str]:
    return sorted(facts.newer.values())
