"""The questions of `rpiomega deploy`."""

from __future__ import annotations

import os
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import TypeVar

from omega.apps.model.permissions import Comparison, Footprint, allow_options, compare, describe_missing, is_root
from omega.apps.records.record_store import AppRecord, DeploymentRecord, StackRecord
from omega.plans import permission_summary
from omega.plans.cluster import Cluster
from omega.plans.facts import read_neighbours
from rpiomega.apps.project import permissions
from rpiomega.apps.project.permissions import OF_WORKSTATION
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session

Record = TypeVar("Record", AppRecord, StackRecord)


@dataclass
class PermissionRequest:
    """Asks for the permissions that the project `name` lacks. Its methods raise BadInput if nobody can be asked.

    :param previous: the record that the project replaces
    :param allowed: the values of --allow, and then also the owner's answers
    """

    session: Session
    cluster: Cluster
    name: str
    previous: DeploymentRecord | None
    allowed: set[str]
    _neighbours: list[Footprint] = field(default_factory=list, init=False)

    def ask(self, draft: DeploymentRecord, new_paths: Collection[str] = ()) -> bool:
        """Print all permissions of a record that has no images yet, and return whether the owner allows them.

        :param new_paths: the directories that this deployment will create on an app's node
        """
        self._neighbours = read_neighbours(self.cluster, self.name, self.previous, draft)
        comparison = self._compare(draft)
        earlier = self.previous.permissions.keys() - comparison.missing.keys() if self.previous else set()
        known_paths = [key.removeprefix("path:") for key in earlier]  # new at an earlier deployment
        harmless = permissions.of_new_directories(self.name, [*new_paths, *known_paths])
        listed = comparison.wanted | comparison.missing
        listed = {key: effect for key, effect in listed.items() if is_root(effect) or key not in harmless}
        if listed:
            self.session.say(f"{self.name} wants more than its own folder and containers:")
            self.session.say(*self._describe(listed, draft))
        if not self._allows({key: effect for key, effect in listed.items() if key in comparison.missing}):
            return False
        self.allowed.update(comparison.missing)
        return True

    def admit(self, record: Record) -> Record | None:
        """After `ask`: return the complete record with its permissions; None if the owner refuses one.

        Only now are an app's routes known, because its images may choose their ports.
        """
        comparison = self._compare(record)
        self.session.say(*self._describe(comparison.missing, record))
        return replace(record, permissions=comparison.wanted) if self._allows(comparison.missing) else None

    def _describe(self, effects: dict[str, str], record: DeploymentRecord) -> list[str]:
        node = record.node if isinstance(record, AppRecord) else ""
        return permission_summary.lines(effects, self.cluster.site, node)

    def _compare(self, record: DeploymentRecord) -> Comparison:
        previous = self.previous
        is_same_project = previous is not None and previous.source == record.source
        if previous and not os.path.isabs(record.source):
            # A project in the site folder may come from the master. Only its entry can let it read this machine.
            kept = {key: text for key, text in previous.permissions.items() if not key.startswith(OF_WORKSTATION)}
            previous = replace(previous, permissions=kept)
        return compare(self.name, previous, record, self._neighbours, self.allowed, inherits=is_same_project)

    def _allows(self, missing: dict[str, str]) -> bool:
        if not missing:
            return True
        session = self.session
        statement = f"{self.name} {describe_missing(missing)}"
        hint = f"if you trust the project, add {allow_options(missing)}"
        if session.yes and not session.dry_run:  # a script's --yes cannot cover what a later version wants
            raise BadInput(statement, hint)
        return session.confirm(statement, hint) or session.dry_run
