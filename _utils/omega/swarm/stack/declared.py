"""Where services may run according to the compose files of the site's stacks."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from omega.core.dockerd import STACK_NAME
from omega.swarm.stack.command import Command

if TYPE_CHECKING:
    from omega.swarm.api import Engine
    from omega.swarm.stack.files import Files

FILES = "/srv/rpiomega/files/"  # `salt://` of the master for files of the owner


@dataclass(frozen=True)
class Declared:
    """The placement constraints of a service; `lines`: (FILE:LINE, text) of its files that name a node."""

    file: str
    constraints: tuple[str, ...] = ()
    lines: tuple[tuple[str, str], ...] = ()


def declared(
    engine: Engine, services: Iterable[Mapping[str, Any]], stacks: Mapping[str, Any], fetch: Callable[[str, str], str]
) -> dict[str, Declared]:
    """
    Return {name: Declared} of those services that belong to stacks of the site.

    :param services: decoded
    :param stacks: the site's `swarm.stacks`
    :param fetch: as of omega.swarm.stack.files.Files
    :raises SwarmError: a compose file is missing or refused
    """
    found: dict[str, Declared] = {}
    for name in sorted({(one["Spec"].get("Labels") or {}).get(STACK_NAME, "") for one in services} & {*stacks}):
        stack = stacks[name]
        command = Command(name, env=stack.get("env"), resolve_image="never")
        with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:  # mode 0700
            command.lay_out([stack["compose"], *(stack.get("overrides") or [])], folder, fetch)
            noted = command.rehearse(engine)[0]
            lines = tuple(_lines(command.files))
        for item in noted:
            if item.kind == "services" and item.verb != "remove":
                placement = item.body["TaskTemplate"].get("Placement") or {}
                file = _shown(command.files.shown[0])
                found[item.body["Name"]] = Declared(file, tuple(placement.get("Constraints") or ()), lines)
    return found


def _lines(files: Files) -> Iterable[tuple[str, str]]:
    for path, shown in zip(files.paths, files.shown):
        with open(path, encoding="utf-8", errors="replace") as file:
            for number, text in enumerate(file, 1):
                if "node.hostname" in text or "node.id" in text:
                    yield f"{_shown(shown)}:{number}", text


def _shown(name: str) -> str:
    return name.replace("salt://", FILES)
