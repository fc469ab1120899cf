"""Time zone."""

from __future__ import annotations

import os
from dataclasses import dataclass

from omega.core import files
from rpiomega.node.errors import StepError
from rpiomega.node.files import File
from rpiomega.node.step import Diff, Step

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
        diff, wanted = Diff(), self.timezone
        if not wanted:
            return diff
        if not self.board.exists(f"{ZONES}/{wanted}"):
            cause = f"the board has no time zone {wanted}"
            raise StepError(cause, "see `timedatectl list-timezones`; a minimal image may lack the package tzdata")
        now = self._now()
        if now != wanted:
            diff.add(f"time zone {now or 'unset'} -> {wanted}")
        if self.board.exists("/etc/timezone"):
            diff += File("/etc/timezone", f"{wanted}\n").diff(self.board)
        return diff

    def apply(self) -> None:
        wanted, link = self.timezone, self.board.path(LOCALTIME)
        if self._now() != wanted:
            files.link(link, f"{ZONES}/{wanted}")
        if self.board.exists("/etc/timezone"):
            File("/etc/timezone", f"{wanted}\n").apply(self.board)

    def _now(self) -> str:
        link = self.board.path(LOCALTIME)
        # Relative in Debian's own installations, absolute by timedatectl.
        return os.readlink(link).partition("zoneinfo/")[2] if os.path.islink(link) else ""
