"""What Consul records of a node in maintenance, followed while a manager moves its services."""

from __future__ import annotations

from rpiomega.node import api, job_steps
from rpiomega.node.step import Diff, Step
from rpiomega.node.steps.cluster import MAINTENANCE, maintenance

TIMEOUT = 86400.0
PAUSE = 1.0


class MaintenanceFollow(Step):
    """Reports each change of its progress, until the workstation disconnects. Changes nothing, and needs no lock."""

    name = job_steps.MaintenanceFollow.step
    args: job_steps.MaintenanceFollow

    def check(self) -> Diff:
        shown = ""

        def look() -> tuple[bool, str]:
            nonlocal shown
            entries, _ = api.consul(self.board, MAINTENANCE)
            now = maintenance(entries).get(self.args.node, {}).get("progress", "")
            if now and now != shown:
                self.board.tell("progress", step=self.name, what=now)
            shown = now or shown
            return False, now

        self.board.wait("the end of the maintenance's work", look, TIMEOUT, "run the command again", PAUSE)
        return Diff()
