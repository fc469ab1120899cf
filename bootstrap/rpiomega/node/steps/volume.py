"""The steps of a volume's move before and after the copying; see `rpiomega.node.volume.place`."""

from __future__ import annotations

from dataclasses import dataclass

from rpiomega.node.step import Diff, Step
from rpiomega.node.volume import place
from rpiomega.node.volume.place import Volume

CHANGES = {"settle": place.settle, "retire": place.retire, "delete": place.delete}


@dataclass
class VolumeLook(Step[dict[str, Volume]]):
    """Returns the state of Docker volumes, by name."""

    step_name = "volume_look"

    names: list[str]

    def result(self) -> dict[str, Volume]:
        return {name: place.look(name) for name in self.names}


@dataclass
class VolumeChange(Step[str]):
    """Changes a volume; returns the name that ``retire`` gave it, else "".

    :param do: a key of CHANGES
    """

    step_name = "volume_change"

    do: str
    name: str

    _kept = ""

    def check(self) -> Diff:
        return Diff([f"{self.do} volume {self.name}"])

    def apply(self) -> None:
        """Make the change. A second time it does nothing."""
        self._kept = CHANGES[self.do](self.name) or ""

    def verify(self) -> None:
        """Nothing: the engine has answered."""

    def result(self) -> str:
        return self._kept
