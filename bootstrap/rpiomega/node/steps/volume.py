"""The steps of a volume move before and after the copy; see `rpiomega.node.volume.local`."""

from __future__ import annotations

from dataclasses import dataclass

from rpiomega.node.step import Diff, Step
from rpiomega.node.volume import local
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
