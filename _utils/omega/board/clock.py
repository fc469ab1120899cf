"""Sets the clock. A board without a real-time clock may be years behind, which invalidates all certificates."""

from __future__ import annotations

import time
from dataclasses import dataclass

from omega.agent.step import Diff, Step
from omega.system import process
from omega.system.errors import Failure

TOLERANCE = 5.0


@dataclass
class Clock(Step[float]):
    """Sets the clock and enables time synchronisation; returns the seconds that it is ahead of the workstation.

    The clock is set only if it is not synchronised and more than TOLERANCE seconds off.
    """

    step_name = "clock"

    def check(self) -> Diff:
        diff = Diff()
        offset = self._offset()
        state = self._timedate()
        synchronised = state.get("NTPSynchronized") == "yes"
        self.notes[:] = []
        if abs(offset) > TOLERANCE:
            if synchronised:
                note = f"synchronised, but {offset:+.0f} s from the workstation: check the workstation's clock"
                self.notes.append(note)
            else:
                diff.add(f"set the clock by {-offset:+.0f} s, from the workstation")
        # Containers share the host's clock; systemd keeps its time service off there.
        if state.get("CanNTP") == "yes" and state.get("NTP") == "no" and not self.board.container():
            diff.add("enable time synchronisation")
        return diff

    def apply(self) -> None:
        state = self._timedate()
        if abs(self._offset()) > TOLERANCE and state.get("NTPSynchronized") != "yes":
            self._set()
        if state.get("CanNTP") == "yes" and state.get("NTP") == "no" and not self.board.container():
            hint = "run `timedatectl set-ntp true` on the board to see the error"
            process.must(["timedatectl", "set-ntp", "true"], hint, timeout=30)

    def result(self) -> float:
        return round(self._offset(), 1)

    def _set(self) -> None:
        offset = self._offset()
        try:
            time.clock_settime(time.CLOCK_REALTIME, self._workstation_time())
        except OSError as error:
            cause = f"the clock is {offset:+.0f} s off and cannot be set: {error.strerror}"
            raise Failure(cause, "in a container, set the host's clock; else run `date -s` as root") from None
        if self.board.has("fake-hwclock"):
            process.logged(["fake-hwclock", "save"])

    def _offset(self) -> float:
        """Return by how many seconds the board is ahead of the workstation."""
        return time.time() - self._workstation_time()

    def _workstation_time(self) -> float:
        return float(self.board.shared["workstation_epoch"]) + time.monotonic()

    def _timedate(self) -> dict[str, str]:
        if not self.board.has("timedatectl"):
            return {}
        return process.parse_values(process.logged(["timedatectl", "show"], timeout=15).stdout)
