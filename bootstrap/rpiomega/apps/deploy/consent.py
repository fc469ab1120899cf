"""The owner's consent to a deployment: the form of its questions, and those about permissions."""

from __future__ import annotations

import enum
import os
import sys
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from omega.apps.model.permissions import Comparison, Footprint, allow_options, compare, describe_missing, is_root
from omega.apps.records.record_store import AppRecord, DeploymentRecord
from omega.plans import permission_summary
from omega.plans.cluster import SiteFacts
from rpiomega.apps.project import permissions
from rpiomega.apps.project.permissions import OF_WORKSTATION
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session


class InScript(enum.Enum):
    """How a command that nobody attends gets past a confirmation."""

    GOES_ON = enum.auto()
    NEEDS_YES = enum.auto()
    NEEDS_YES_AND_WARNS = enum.auto()
    NEEDS_OPTION = enum.auto()  # that of the hint: a script's --yes cannot cover what a later version wants


@dataclass(frozen=True)
class Confirmation:
    """Some `lines` to print, and then a `statement` for the owner to accept, if there is one.

    :param hint: what to do without a terminal
    """

    statement: str = ""
    hint: str = ""
    in_script: InScript = InScript.NEEDS_YES
    lines: Sequence[str] = ()

    def ask(self, session: Session) -> bool:
        """Return whether the deployment goes on, as a dry run always does. Raise BadInput if nobody can be asked."""
        session.say(*self.lines)
        if not self.statement:
            return True
        if self.in_script == InScript.GOES_ON and (session.yes or session.dry_run or not sys.stdin.isatty()):
            session.say(*self.statement.split("\n"))
            return True
        if session.yes and self.in_script != InScript.NEEDS_OPTION:
            if self.in_script == InScript.NEEDS_YES_AND_WARNS:
                session.warn(f"warning: {self.statement}")
            return True
        if session.yes and not session.dry_run:
            raise BadInput(self.statement, self.hint)
        return session.confirm(self.statement, self.hint) or session.dry_run


@dataclass(frozen=True)
class Grants:
    """What the project `name` may do without a question.

    :param previous: the record that the project replaces
    :param neighbours: the other deployments
    :param allowed: the values of --allow
    """

    name: str
    site: SiteFacts
    previous: DeploymentRecord | None
    neighbours: Sequence[Footprint]
    allowed: Collection[str]

    def review(self, draft: DeploymentRecord, new_paths: Collection[str] = ()) -> Confirmation:
        """Return all permissions of a record that has no images yet, and the question about the missing ones.

        :param new_paths: the directories that this deployment will create on an app's node
        """
        comparison = self._compare(draft)
        earlier = self.previous.permissions.keys() - comparison.missing.keys() if self.previous else set()
        known_paths = [key.removeprefix("path:") for key in earlier]  # new at an earlier deployment
        harmless = permissions.of_new_directories(self.name, [*new_paths, *known_paths])
        listed = comparison.wanted | comparison.missing
        listed = {key: effect for key, effect in listed.items() if is_root(effect) or key not in harmless}
        if not listed:
            return Confirmation()
        if replace(self, allowed=())._compare(draft).missing:
            heading = f"{self.name} wants more than its own folder and containers:"
        else:
            heading = f"{self.name} keeps its permissions:"
        lines = [heading, *self._describe(listed, draft)]
        return self._question({key: effect for key, effect in listed.items() if key in comparison.missing}, lines)

    def granting(self, draft: DeploymentRecord) -> Grants:
        """Return the grants after the owner has accepted the `review` of a record."""
        return replace(self, allowed={*self.allowed, *self._compare(draft).missing})

    def admit[Record: DeploymentRecord](self, record: Record) -> tuple[Record, Confirmation]:
        """Return a complete record with its permissions, and the question about those that its draft lacked.

        Only now are an app's routes known, because its images may choose their ports.
        """
        comparison = self._compare(record)
        question = self._question(comparison.missing, self._describe(comparison.missing, record))
        return replace(record, permissions=comparison.wanted), question

    def _describe(self, effects: dict[str, str], record: DeploymentRecord) -> list[str]:
        return permission_summary.lines(effects, self.site, record.node if isinstance(record, AppRecord) else "")

    def _compare(self, record: DeploymentRecord) -> Comparison:
        previous = self.previous
        is_same_project = previous is not None and previous.source == record.source
        if previous and not os.path.isabs(record.source):
            # A project in the site folder may come from the master. Only its entry can let it read this machine.
            kept = {key: text for key, text in previous.permissions.items() if not key.startswith(OF_WORKSTATION)}
            previous = replace(previous, permissions=kept)
        return compare(self.name, previous, record, self.neighbours, self.allowed, inherits=is_same_project)

    def _question(self, missing: dict[str, str], lines: list[str]) -> Confirmation:
        if not missing:
            return Confirmation(lines=lines)
        hint = f"if you trust the project, add {allow_options(missing)}"
        return Confirmation(f"{self.name} {describe_missing(missing)}", hint, InScript.NEEDS_OPTION, lines)
