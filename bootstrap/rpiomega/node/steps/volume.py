"""The steps of a volume move before and after each pass of rsync; see `rpiomega.node.volume.local`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Optional

from rpiomega.node import apt
from rpiomega.node.step import Diff, Step
from rpiomega.node.volume import local, pipe, tree
from rpiomega.node.volume.local import VolumeState

OPERATIONS = {"finalize": local.finalize, "retire": local.retire}


@dataclass
class InspectVolumes(Step[dict[str, VolumeState]]):
    """Returns the state of Docker volumes, by name."""

    step_name = "inspect_volumes"

    names: list[str]

    def result(self) -> dict[str, VolumeState]:
        return {name: local.read_state(name) for name in self.names}


@dataclass
class InstallRsync(Step[None]):
    """Installs the programs that copy a volume."""

    step_name = "install_rsync"

    def check(self) -> Diff:
        return Diff([f"install {package}" for command, package in pipe.PACKAGES.items() if not self.board.has(command)])

    def apply(self) -> None:
        apt.install(self.board, list(pipe.PACKAGES.values()))


@dataclass
class PrepareTarget(Step[list[str]]):
    """Creates the volumes (`labels`: by volume) and pulls the services' images; returns the errors of the pulls."""

    step_name = "prepare_target"

    labels: dict[str, dict[str, str]]
    images: list[str]

    def check(self) -> Diff:
        return Diff([f"prepare volume {name}" for name in self.labels])

    def apply(self) -> None:
        for name, labels in self.labels.items():
            local.create(name, labels)
        self._errors = [error for image in self.images if (error := local.pull(image, self._report))]

    def _report(self, text: str) -> None:
        self.board.tell("waiting", text=text)

    def verify(self) -> None:
        """Do nothing: the engine has confirmed the operation."""

    def result(self) -> list[str]:
        return self._errors


@dataclass
class ListChanges(Step[tree.Changes]):
    """Returns the changed files of a volume; see `tree.changes`. `final`: the services must be stopped."""

    step_name = "list_changes"
    locks = False

    name: str
    since: Optional[int]
    final: bool

    def result(self) -> tree.Changes:
        if self.final:
            local.require_unused(self.name)
        return tree.changes(local.data_directory(self.name), self.since, sync=not self.final)


@dataclass
class ChecksumVolume(Step[tree.Checksum]):
    """Returns the checksum of a volume, or of its `staged` copy as stored on the disk; see `tree.checksum`."""

    step_name = "checksum_volume"
    locks = False

    name: str
    changed: list[str]
    staged: bool

    def result(self) -> tree.Checksum:
        changed = set(self.changed)
        if not self.staged:
            return tree.checksum(local.data_directory(self.name), changed)
        tree.drop_cache(local.staging_directory(self.name), changed)
        return tree.checksum(local.staging_directory(self.name), changed)


@dataclass
class InstallCopies(Step[None]):
    """Makes the staged copies from the node `source` the data of the volumes `names`."""

    step_name = "install_copies"
    locks = False  # the services are down, so it must not wait for a bootstrap

    names: list[str]
    source: str

    def check(self) -> Diff:
        return Diff([f"install the copy of volume {name}" for name in self.names])

    def apply(self) -> None:
        for name in self.names:
            local.install(name, self.source)

    def verify(self) -> None:
        """Do nothing: the copies were verified before they were renamed."""


@dataclass
class ChangeVolume(Step[str]):
    """Runs one of the idempotent OPERATIONS on a volume; returns the new name after ``retire``, otherwise ""."""

    step_name = "change_volume"

    operation: str
    name: str

    _new_name = ""

    def check(self) -> Diff:
        return Diff([f"{self.operation} volume {self.name}"])

    def apply(self) -> None:
        self._new_name = OPERATIONS[self.operation](self.name) or ""

    def verify(self) -> None:
        """Do nothing: the engine has confirmed the operation."""

    def result(self) -> str:
        return self._new_name
