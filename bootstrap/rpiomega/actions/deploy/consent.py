"""The questions of `rpiomega deploy`."""

from __future__ import annotations

import shlex
from collections.abc import Collection
from dataclasses import dataclass

from rpiomega.apps import permissions
from rpiomega.errors import BadInput
from rpiomega.remote.session import Session


@dataclass(frozen=True)
class PermissionRequest:
    """The permissions that the project `name` has `wanted`, and those that the owner has already `allowed`."""

    name: str
    wanted: dict[str, str]
    allowed: set[str]

    def ask(self, session: Session, node: str = "", new_paths: Collection[str] = ()) -> bool:
        """Print the permissions, and return whether the owner allows all of them.

        :param node: that of an app
        :param new_paths: the directories that this deployment will create there
        :raises BadInput: one is missing, and nobody can be asked
        """
        known_paths = [key.removeprefix("path:") for key in self.allowed]  # new at an earlier deployment
        harmless = permissions.of_new_directories(self.name, [*new_paths, *known_paths])
        listed = {
            key: effect for key, effect in self.wanted.items() if effect == permissions.ROOT or key not in harmless
        }
        if listed:
            session.say(f"{self.name} wants more than its own folder and containers:")
            session.say(*permissions.lines(listed, session.site, node))
        missing = [key for key in listed if key not in self.allowed]
        if not missing or permissions.ALL in self.allowed:
            return True

        statement = f"{self.name} needs your permission for {', '.join(missing)}"
        if any(listed[key] == permissions.ROOT for key in missing):
            statement += "; this gives it ROOT ACCESS"
        hint = f"if you trust the project, add {shlex.join(f'--allow={key}' for key in missing)}"
        if session.yes and not session.dry_run:  # a script's --yes cannot cover what a later version wants
            raise BadInput(statement, hint)
        return session.confirm(statement, hint) or session.dry_run
