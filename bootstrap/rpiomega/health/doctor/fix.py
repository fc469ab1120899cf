"""`--fix`: what can be cured without asking anybody: reversible, without a restart, without a loss."""

from __future__ import annotations

import threading
from typing import Any

from rpiomega.health.doctor.finding import Finding
from rpiomega.node.step import Step
from rpiomega.node.steps.before import Before
from rpiomega.node.steps.clock import Clock
from rpiomega.node.steps.cmdline import Cmdline
from rpiomega.node.steps.modules import Modules
from rpiomega.remote import reach
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool
from rpiomega.site import Site

# In this order: first what the others need.
STEPS: tuple[Step[Any], ...] = (Clock(), Cmdline(), Modules())


class Fixer:
    """Runs the steps the findings name; `done` is node -> steps that changed something."""

    def __init__(self, site: Site, pool: Pool, findings: list[Finding]):
        self.site, self.pool = site, pool
        self.wanted: dict[str, list[str]] = {}
        for found in findings:
            if found.fix and found.fix not in self.wanted.setdefault(found.node, []):
                self.wanted[found.node].append(found.fix)
        self.done: dict[str, list[str]] = {}
        self._lock = threading.Lock()

    def run(self, bulk: Bulk) -> bool:
        """Fix the nodes of `bulk`; return False if interrupted."""
        return bulk.run(self._node, self.pool.cancel)

    def _node(self, row: Row) -> None:
        remote = reach.board(self.pool, self.site, self.site.nodes[row.name], row.log, any_mark=True)
        remote.connect(0)
        steps = [step for step in STEPS if step.step_name in self.wanted.get(row.name, [])]
        done = Node(remote, row.event).steps([Before(), *steps])  # the first bootstrap may come later
        changed = [step.step_name for step in steps if done[type(step)].status == "changed"]
        with self._lock:
            self.done[row.name] = changed
