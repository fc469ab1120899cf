"""Reports what is installed on the board, so that the workstation sends only what is missing."""

from __future__ import annotations

import json
import os
from dataclasses import dataclass
from typing import Any

from omega.agent.board import Board
from omega.board.formula import formula_tree
from omega.board.salt import salt_onedir, salt_pip, saltkeys
from omega.board.salt.salt_onedir import AptRepository
from omega.system import job
from omega.system.errors import Failure

SERVED = "/srv/rpiomega/served"  # files that the master serves to all nodes
# Cached checksums of the served files: hashing a large archive on each run would take seconds.
SUMS = "/var/lib/rpiomega/files.json"


@dataclass(frozen=True)
class SaltSpec:
    """The site's choice of Salt; `source`: auto, onedir or pip."""

    version: str
    source: str
    repository: AptRepository


@dataclass(frozen=True)
class ServedFile:
    """A file that the master serves to all nodes; `incoming`: where it was uploaded to, empty if the board has it."""

    name: str
    sha256: str
    size: int
    incoming: str = ""


@dataclass(frozen=True)
class SaltKind:
    """`kind`: onedir or pip; for pip, the board's `platform` and the key of the `installed` build, or ""."""

    kind: str
    platform: str
    installed: str


@dataclass(frozen=True)
class Inventory:
    """The result of `read_inventory`.

    :param files: the names of the served files that the master lacks
    :param formula: the formula's commit on the master, or ""
    :param master_finger: the fingerprint of the master's key, or ""
    """

    salt: SaltKind
    files: list[str]
    formula: str
    master_finger: str


def missing_files(board: Board, spec: list[ServedFile]) -> list[str]:
    """Return the names of `spec` that the board does not have in that version."""
    known = known_sums(board)
    missing = []
    for item in spec:
        path = board.path(f"{SERVED}/{item.name}")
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
    """Return the cache entry of a file with the verified checksum `sha256`."""
    found = os.stat(path)
    return [sha256, found.st_size, found.st_mtime_ns]


def read_inventory(board: Board, salt: SaltSpec, files: list[ServedFile], branch: str = "main") -> Inventory:
    """Return what is installed already.

    :param files: the files that the master should serve
    :param branch: the formula's branch on the master
    """
    return Inventory(
        salt=_salt_kind(board, salt),
        files=missing_files(board, files),
        formula=formula_tree.commit(board, branch),
        master_finger=saltkeys.fingerprint(board.read(saltkeys.MASTER_PUB)),
    )


def _salt_kind(board: Board, spec: SaltSpec) -> SaltKind:
    package = salt_onedir.installed(board)
    pip = salt_pip.installed(board)
    kind = _choose_kind(board, spec.source, package, pip, spec.repository)
    return SaltKind(kind, salt_pip.platform(board) if kind == "pip" else "", pip.get("key", ""))


def _choose_kind(board: Board, source: str, package: str, pip: dict[str, Any], repository: AptRepository) -> str:
    if source == "pip" and package:
        hint = "remove them (`apt-get purge 'salt-*'`) or set salt.source to onedir in the site file"
        raise Failure(f"Salt {package} is installed from packages, but salt.source is pip", hint)
    if source != "auto":
        return source
    if package or pip:
        return "onedir" if package else "pip"
    architecture = board.architecture()
    if architecture not in salt_onedir.ARCHITECTURES:
        job.note(f"installing Salt with pip: there are no packages for {architecture}")
        return "pip"
    problem = salt_onedir.reachable(repository.uri)
    if problem:
        job.note(f"installing Salt with pip: its package repository is unreachable ({problem})")
    return "pip" if problem else "onedir"
