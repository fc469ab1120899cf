"""What Consul records of a node in maintenance, followed while a manager moves its services."""

from __future__ import annotations

from dataclasses import dataclass

from rpiomega.node import api
from rpiomega.node.step import Diff, Step
from rpiomega.node.steps.cluster import MAINTENANCE, maintenance

TIMEOUT = 86400.0
PAUSE = 1.0


@dataclass
class MaintenanceFollow(Step[None]):
    """Reports the progress of a node's maintenance until the workstation disconnects. Changes nothing."""

    step_name = "maintenance_follow"

    node: str

    def check(self) -> Diff:
        shown = ""

        def look() -> tuple[bool, str]:
            nonlocal shown
            entries, _ = api.consul(self.board, MAINTENANCE)
            now = maintenance(entries).get(self.node, {}).get("progress", "")
            if now and now != shown:
                self.board.tell("progress", step=self.step_name, what=now)
            shown = now or shown
            return False, now

        self.board.wait("the end of the maintenance's work", look, TIMEOUT, "run the command again", PAUSE)
        return Diff()
