"""`rpiomega doctor --fix`: the repairs that are reversible, need no restart, and lose no data."""

from __future__ import annotations

import threading
from typing import Any

from rpiomega.health.finding import Finding
from rpiomega.node.step import Step
from rpiomega.node.steps.clock import Clock
from rpiomega.node.steps.cmdline import Cmdline
from rpiomega.node.steps.modules import Modules
from rpiomega.remote import reach
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Pool
from rpiomega.site import Site

# In the order in which they run.
STEPS: tuple[Step[Any], ...] = (Clock(), Cmdline(), Modules())


class Fixer:
    """Runs the steps that the findings name. `planned` and `changed` map each node to the names of its steps."""

    def __init__(self, site: Site, pool: Pool, findings: list[Finding]):
        self.site, self.pool = site, pool
        self.planned: dict[str, list[str]] = {}
        for finding in findings:
            if finding.fix and finding.fix not in self.planned.setdefault(finding.node, []):
                self.planned[finding.node].append(finding.fix)
        self.changed: dict[str, list[str]] = {}
        self._lock = threading.Lock()

    def run(self, bulk: Bulk) -> bool:
        """Fix the nodes of `bulk`; return False if interrupted."""
        return bulk.run(self._fix_node, self.pool.cancel)

    def _fix_node(self, row: Row) -> None:
        remote = reach.board(self.pool, self.site, self.site.nodes[row.name], row.log, any_mark=True)
        remote.connect(0)
        steps = [step for step in STEPS if step.step_name in self.planned.get(row.name, [])]
        outcomes = Node(remote, row.event).steps(steps)
        changed = [step.step_name for step in steps if outcomes[type(step)].status == "changed"]
        with self._lock:
            self.changed[row.name] = changed
