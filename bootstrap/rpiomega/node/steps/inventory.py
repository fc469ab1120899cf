"""What is on the board already, so that the workstation sends only what is missing. Changes nothing."""

from __future__ import annotations

import dataclasses
import json
import os
from typing import Any

from rpiomega.node import answers, formula_tree, job_steps, salt_onedir, salt_pip, saltkeys
from rpiomega.node.board import Board
from rpiomega.node.step import Diff, Step, StepError

FILES = job_steps.SERVED
# Sums of the files above: reading a big archive through at each run would cost a board seconds.
SUMS = "/var/lib/rpiomega/files.json"


def missing_files(board: Board, wanted: list[job_steps.ServedFile]) -> list[str]:
    """Return the names of `wanted` that the board does not have in that version."""
    known, missing = known_sums(board), []
    for item in wanted:
        path = board.path(f"{FILES}/{item.name}")
        if not os.path.isfile(path) or known.get(item.name) != sum_entry(path, item.sha256):
            missing.append(item.name)
    return missing


def known_sums(board: Board) -> dict[str, list[Any]]:
    """Return name -> `sum_entry` of the files above, as they were placed."""
    try:
        return json.loads(board.read(SUMS) or "{}")
    except ValueError:
        return {}


def sum_entry(path: str, sha256: str) -> list[Any]:
    """Return what is remembered about a file whose sum was seen to be `sha256`."""
    found = os.stat(path)
    return [sha256, found.st_size, found.st_mtime_ns]


class Inventory(Step):
    """`data`: answers.Inventory."""

    name = job_steps.Inventory.step
    args: job_steps.Inventory

    def check(self) -> Diff:
        self.notes[:] = []
        found = answers.Inventory(
            salt=self._salt(self.args.salt),
            files=missing_files(self.board, self.args.files),
            formula=formula_tree.commit(self.board, self.args.branch),
            master_finger=saltkeys.fingerprint(self.board.read(saltkeys.MASTER_PUB)),
        )
        self.data.update(dataclasses.asdict(found))
        return Diff()

    def _salt(self, wanted: job_steps.SaltWanted) -> answers.SaltKind:
        package, pip = salt_onedir.installed(self.board), salt_pip.installed(self.board)
        kind = self._kind(wanted.source, package, pip, wanted.repository)
        key = salt_pip.key(self.board, wanted.version) if kind == "pip" else ""
        return answers.SaltKind(kind, key, bool(key) and pip.get("key") == key)

    def _kind(self, source: str, package: str, pip: dict[str, Any], repository: job_steps.Repository) -> str:
        if source == "pip" and package:
            hint = "remove them (`apt-get purge 'salt-*'`) or write `source: onedir` in section salt of the site file"
            raise StepError(f"Salt {package} is here as packages, the site file says pip", hint)
        if source != "auto":
            return source
        if package or pip:
            return "onedir" if package else "pip"
        architecture = self.board.shell.run(["dpkg", "--print-architecture"]).output.strip()
        if architecture not in salt_onedir.ARCHITECTURES:
            self.notes.append(f"Salt by pip: the project has no packages for {architecture}")
            return "pip"
        refusal = salt_onedir.reachable(repository.uri)
        if refusal:
            self.notes.append(f"Salt by pip: the project's package repository does not answer ({refusal})")
        return "pip" if refusal else "onedir"
