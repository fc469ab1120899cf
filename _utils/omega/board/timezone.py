"""Sets the time zone."""

from __future__ import annotations

import os
from dataclasses import dataclass

from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.system import files
from omega.system.errors import Failure

ZONES = "/usr/share/zoneinfo"
LOCALTIME = "/etc/localtime"


@dataclass
class Timezone(Step[None]):
    """Sets the time zone.

    :param timezone: as in the tz database; empty leaves it unchanged
    """

    step_name = "timezone"

    timezone: str = ""

    def check(self) -> Diff:
        diff = Diff()
        zone = self.timezone
        if not zone:
            return diff
        if not self.board.exists(f"{ZONES}/{zone}"):
            cause = f"the board has no time zone {zone}"
            raise Failure(cause, "see `timedatectl list-timezones`; a minimal image may lack the package tzdata")
        now = self._now()
        if now != zone:
            diff.add(f"time zone {now or 'unset'} -> {zone}")
        if self.board.exists("/etc/timezone"):
            diff += File("/etc/timezone", f"{zone}\n").diff(self.board)
        return diff

    def apply(self) -> None:
        zone = self.timezone
        link = self.board.path(LOCALTIME)
        if self._now() != zone:
            files.link(link, f"{ZONES}/{zone}")
        if self.board.exists("/etc/timezone"):
            File("/etc/timezone", f"{zone}\n").apply(self.board)

    def _now(self) -> str:
        link = self.board.path(LOCALTIME)
        # Relative in Debian's own installations, absolute by timedatectl.
        return os.readlink(link).partition("zoneinfo/")[2] if os.path.islink(link) else ""
