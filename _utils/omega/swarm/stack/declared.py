"""Read the placement constraints that the compose files of the site's stacks declare."""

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

FILES = "pillar/files/"  # where the owner edits them; `rpiomega apply` overwrites the master's copies


@dataclass(frozen=True)
class Declared:
    """A service's declared placement constraints. `lines` has (FILE:LINE, text) for each line that names a node."""

    file: str
    constraints: tuple[str, ...] = ()
    lines: tuple[tuple[str, str], ...] = ()


def declared(
    engine: Engine, services: Iterable[Mapping[str, Any]], stacks: Mapping[str, Any], fetch: Callable[[str, str], str]
) -> dict[str, Declared]:
    """
    Return {name: Declared} for the services that belong to a stack of the site file.

    :param services: as returned by the Engine API
    :param stacks: the site's `swarm.stacks`
    :param fetch: as for `omega.swarm.stack.files.Files`
    :raises SwarmError: a compose file is missing or invalid
    """
    result: dict[str, Declared] = {}
    for name in sorted({(service["Spec"].get("Labels") or {}).get(STACK_NAME, "") for service in services} & {*stacks}):
        stack = stacks[name]
        command = Command(name, env=stack.get("env"), resolve_image="never")
        with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:  # mode 0700
            command.prepare_files([stack["compose"], *(stack.get("overrides") or [])], folder, fetch)
            mutations = command.dry_run(engine)[0]
            lines = tuple(_node_lines(command.files))
        for item in mutations:
            if item.kind == "services" and item.verb != "remove":
                placement = item.body["TaskTemplate"].get("Placement") or {}
                file = _workstation_path(command.files.shown[0])
                result[item.body["Name"]] = Declared(file, tuple(placement.get("Constraints") or ()), lines)
    return result


def _node_lines(files: Files) -> Iterable[tuple[str, str]]:
    for path, shown in zip(files.paths, files.shown):
        with open(path, encoding="utf-8", errors="replace") as file:
            for number, text in enumerate(file, 1):
                if "node.hostname" in text or "node.id" in text:
                    yield f"{_workstation_path(shown)}:{number}", text


def _workstation_path(name: str) -> str:
    return name.replace("salt://", FILES)
