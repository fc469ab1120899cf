"""Tells a plan what a release would save and replace on this node. Changes nothing. All functions raise Failure."""

from __future__ import annotations

import os
from collections.abc import Collection
from dataclasses import dataclass, replace

from omega.apps.data import backends, libraries, scope, store
from omega.apps.data.model import ASIDE, BACKUP, COPY, POOL, DataPlan
from omega.apps.model import ownership
from omega.apps.model.trees import Tree, covered
from omega.apps.model.version import AppVersion
from omega.apps.run import inspection, replicas, requirements
from omega.apps.run.runtime import App
from omega.system import mounts
from omega.system.errors import Failure
from omega.system.service_data import within

DNS_PORT = 53


@dataclass(frozen=True)
class _Guess:
    """The versions of a release, with the mounts that look like libraries now as such. `paths`: their real paths."""

    old: AppVersion
    new: AppVersion
    paths: set[str]

    @classmethod
    def of(cls, old: AppVersion, new: AppVersion, former: Collection[str] = ()) -> _Guess:
        """Look at the writable mounts of both versions. `former`: as for `libraries.find_unnamed`."""
        uses = dict.fromkeys(libraries.find_unnamed(old, new, former=former), ownership.LIBRARY)
        paths = set(map(os.path.realpath, uses))
        return cls(replace(old, uses=old.uses | uses), replace(new, uses=new.uses | uses), paths)

    def explain(self, data_plan: DataPlan) -> DataPlan:
        """Return a data plan that names the guesses as such. One with a database needs the owner's word."""
        if not self.paths:
            return data_plan
        untouched = dict(data_plan.untouched)
        unsaved = dict(data_plan.unsaved)
        for tree in scope.of(self.new).libraries:
            if tree.path in self.paths and untouched.get(tree.path) == "it is a library":
                untouched[tree.path] = "it looks like a library (`rpiomega help data libraries`)"
                if libraries.has_database(tree):
                    unsaved[tree.path] = "it looks like a library, but has a database"
        return replace(data_plan, untouched=untouched, unsaved=unsaved)


def for_update(new: AppVersion) -> DataPlan:
    """Return the data plan for a version that starts on the current data."""
    old = App(new.name).installed()
    if not old:
        return DataPlan()
    guess = _Guess.of(old, new)
    data_plan = guess.explain(scope.for_update(guess.old, guess.new))
    data_plan = replace(data_plan, unsaved=data_plan.unsaved | _databases_in_libraries(guess.new))
    return _with_place(data_plan, old, new) if data_plan.trees else data_plan


def for_checkpoint(new: AppVersion, checkpoint_id: str) -> DataPlan:
    """Return the data plan for a version that starts on a checkpoint."""
    app = App(new.name)
    source = store.find(app, checkpoint_id)
    old = app.installed() or new
    if not covered(scope.folder_of(app.name), source.trees):
        raise Failure(
            f"{source.name} is from before the app's folder was relocated", f"rpiomega restore app {app.name}"
        )
    available = [tree.without(mounts.known("1")) for tree in source.trees]
    guess = _Guess.of(old, new)
    data_plan = guess.explain(scope.for_replacement(guess.old, guess.new, available, fills_gaps=source.kind == ASIDE))
    store.require(app, replace(source, trees=data_plan.trees))
    return _by_renaming(data_plan, new) if source.kind == ASIDE else _with_place(data_plan, old, new)


def for_backup(recorded: AppVersion, new: AppVersion, contents: list[Tree], media: list[str]) -> DataPlan:
    """
    Return the data plan for a version that starts on a backup.

    :param recorded: the master's version, for a node that has none. After an interrupted release they may differ
    :param contents: like `media`, as in `restore.calls.BackupContents`
    """
    if unusable := requirements.unusable_mount(new):
        raise unusable
    old = App(new.name).installed() or recorded
    available = [scope.resolve(tree) for tree in contents]
    guess = _Guess.of(old, new, [scope.resolve(Tree(path)).path for path in media])
    data_plan = guess.explain(scope.for_replacement(guess.old, guess.new, available, fills_gaps=True))
    return _by_renaming(scope.with_additions(data_plan, guess.new, available), new)


def for_departure(name: str, group: list[str]) -> DataPlan:
    """Return what `departure.finish` would set aside as the last of a group; nothing if this node lacks the app."""
    version = App(name).installed()
    return scope.for_departure(version, group) if version else DataPlan()


def for_arrival(version: AppVersion, group: list[str]) -> DataPlan:
    """Return where a move would put an app's data, and who writes there besides the apps of its group."""
    return scope.for_departure(version, group)


def _by_renaming(data_plan: DataPlan, new: AppVersion) -> DataPlan:
    return replace(data_plan, kind=POOL if replicas.live_volume(new.name) else ASIDE)


def _with_place(data_plan: DataPlan, old: AppVersion, new: AppVersion) -> DataPlan:
    """Return a data plan with the first kind of checkpoint that has space for its trees, or else with a problem."""
    app = App(new.name)
    folder = scope.folder_of(app.name)
    if old.replicate and new.replicate and all(within(tree.path, folder) for tree in data_plan.trees):
        return replace(data_plan, kind=POOL)
    problems = []
    # If the household's DNS server fails, the node may not find its bucket for the rollback.
    order = (COPY, BACKUP) if _may_serve_dns(old) else (BACKUP, COPY)
    for kind in order:
        problem = backends.BY_KIND[kind](app).problem(data_plan.trees)
        if not problem:
            return replace(data_plan, kind=kind)
        problems.append(problem)
    return replace(data_plan, problem=", and ".join(problems))


def _databases_in_libraries(version: AppVersion) -> dict[str, str]:
    """A directory may have become a library while it was empty. Only a label says that its database does not count."""
    labelled = ownership.labelled_uses(version)
    unlabelled = [scope.resolve(Tree(path)).path for path in version.data_paths() if path not in labelled]
    doubtful = [tree for tree in scope.of(version).libraries if tree.path in unlabelled]
    return {tree.path: "it is a library, but has a database" for tree in doubtful if libraries.has_database(tree)}


def _may_serve_dns(version: AppVersion) -> bool:
    state = inspection.state(App(version.name), version)
    ports = [port for service in state.services.values() for port in service.ports]
    return any(port.rpartition(":")[2].startswith(f"{DNS_PORT}/") for port in ports)
