"""What deploy, update, rollback and restore share around a `Release`: the history, and the questions about data."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, field

from omega.apps.data.model import DataPlan
from omega.apps.images import data_paths, image_versions, images
from omega.apps.images.data_paths import ServiceImage
from omega.apps.images.images import ImageFacts
from omega.apps.records import history
from omega.apps.records.record_store import DeploymentRecord, StackRecord
from omega.plans import stack_volumes
from omega.plans.base import Operation, Plan, Question
from omega.plans.cluster import Cluster
from omega.plans.operations import NOT_CHANGED, VERSION_FAILED, Release
from omega.system import rfc3339
from omega.system.errors import Failure


@dataclass
class Attempt(Operation):
    """Runs a release, and adds its outcome to the app's history. `origin`: as in `history.HistoryEntry`."""

    release: Release
    origin: str
    images: Mapping[str, ImageFacts]
    _has_failed: bool = field(default=False, init=False)

    def describe(self) -> list[str]:
        return self.release.describe()

    def run(self, cluster: Cluster) -> None:
        self.release.attempt = time.time()
        if self.release.deployed or self.release.fallback:
            # The node goes on if this command is interrupted. `facts.reconcile` needs both to accept its version.
            cluster.save_earlier_record(self.release.app, self.release.record)
            self._record(cluster, history.UNCONFIRMED)
        else:
            self._record_if_possible(cluster, history.UNCONFIRMED)
        try:
            self.release.run(cluster)
        except Failure as error:
            self._has_failed = error.kind in (NOT_CHANGED, *VERSION_FAILED)
            raise
        self._record_if_possible(cluster, history.OK)

    def undo(self, cluster: Cluster) -> str:
        note = self.release.undo(cluster)
        is_kept = self.release.deployed == self.release.record
        if self._has_failed and not is_kept:
            self._record_if_possible(cluster, history.FAILED)
        return note

    def _record(self, cluster: Cluster, outcome: str) -> None:
        version = self.release.record.version
        pins = {name: service["image"] for name, service in version.services.items()}
        names = {name: image_versions.describe(pin, images.version_of(pin, self.images)) for name, pin in pins.items()}
        entry = history.HistoryEntry(0, self.release.attempt, self.origin, outcome, version.id, pins, names)
        deployed = self.release.deployed
        cluster.add_to_history(version.name, entry, deployed.version.id if deployed else "")

    def _record_if_possible(self, cluster: Cluster, outcome: str) -> None:
        try:
            self._record(cluster, outcome)
        except Failure as error:  # no reason to undo a version that works
            cluster.warn(f"warning: `rpiomega history {self.release.app}` will be incomplete: {error}")


def add_data(plan: Plan, release: Release, data_plan: DataPlan, with_backup: bool = True) -> None:
    """Give a release the trees of a data plan, and add the notes and the questions about them to its plan."""
    if not with_backup:
        plan.notes.append("warning: the current data is not saved first, so a rollback cannot restore it")
    elif data_plan.problem:
        statement = f"the data cannot be saved first, so a failure could damage it: {data_plan.problem}"
        hint = "see `rpiomega help updates checkpoints`; to go on anyway, add --no-backup"
        plan.operations.append(Question("no_checkpoint", statement, hint))
    else:
        release.checkpoint = data_plan.kind
        if data_plan.unsaved and not release.replaces_data:
            statement = (
                f"a failure could damage data that a rollback cannot restore: {describe_paths(data_plan.unsaved)}"
            )
            hint = "answer at a terminal, or label it: see `rpiomega help data libraries`"
            plan.operations.append(Question("partial_checkpoint", statement, hint))
    if release.checkpoint or release.replaces_data:
        release.trees = data_plan.trees
        verb = (
            "the earlier data replaces" if release.replaces_data else "if this version fails, the saved data returns to"
        )
        plan.notes.append(f"{verb} {', '.join(tree.path for tree in release.trees)}")
    plan.notes += data_plan.notes()
    if release.replaces_data:
        plan.notes += [f"warning: {path} stays as it is: {reason}" for path, reason in data_plan.unsaved.items()]
    if release.source and data_plan.unsaved:  # `restore app` has no source yet, and asks with its own option
        statement = f"the app would mix the earlier data with its present {', '.join(data_plan.unsaved)}"
        hint = f"answer at a terminal; or use a backup: rpiomega restore app {release.app}"
        plan.operations.append(Question("partial_checkpoint", statement, hint))


def describe_outcome(release: Release, since: float) -> str:
    """Return what a release that replaces the data does with the changes since a Unix time."""
    if release.checkpoint:
        outcome = "kept until you delete it, so that you can undo this"
    elif release.record.version.replicate:
        outcome = "DELETED"
    else:
        outcome = "DELETED, except for new files"
    return f"what was written there since {rfc3339.local(since)} will be {outcome}"


def describe_paths(reasons: Mapping[str, str]) -> str:
    """Return a phrase for {path: a reason}."""
    return ", ".join(f"{path} ({reason})" for path, reason in reasons.items())


def data_path_questions(
    old: DeploymentRecord, new: DeploymentRecord, known: Mapping[str, ImageFacts]
) -> list[Question]:
    """Return a question for each service whose new image would not find its data."""
    if isinstance(old, StackRecord):  # what its tasks have in anonymous volumes is data too
        old = stack_volumes.with_declared("", old, {image: facts.volumes for image, facts in known.items()}, None)
    questions = []
    for name in sorted(old.services.keys() & new.services.keys()):
        before = old.services[name]
        after = new.services[name]
        if before["image"] == after["image"] or not {before["image"], after["image"]} <= known.keys():
            continue
        move = data_paths.describe_move(
            ServiceImage(before, known[before["image"]]), ServiceImage(after, known[after["image"]])
        )
        if move:
            statement = f"the new image of {name} {move}, so it would probably start empty"
            hint = "see `rpiomega help updates moved-data`; to go on anyway, add --new-data-path"
            questions.append(Question("data_path", statement, hint))
    return questions
