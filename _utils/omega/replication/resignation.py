"""
A primary that cannot serve its app resigns, if the standby can: it ends its lease, and falls silent.

The failover is then that of a power cut, so no decision here can cause two writers.
"""

from __future__ import annotations

import logging
import math

from omega.apps.run import lease, node_health, replicas
from omega.apps.run.replicas import ReplicationError
from omega.apps.run.runtime import App
from omega.replication.member import Member

log = logging.getLogger(__name__)


class Resignation:
    """
    Decides for one app whether this node resigns.

    :ivar problem: why this node, as the primary, cannot serve the app, and what follows from that; or ""
    """

    def __init__(self, member: Member, app: App) -> None:
        self.app = app
        self.member = member
        self.problem = ""
        self._epoch = 0
        self._until = -math.inf
        self._supervisor_problem = ""  # if that is the reason; it is not probed without a lease
        # A supervisor may fail on every node. Each resigns over it once, and not again before it has seen it work.
        self._may_blame_supervisor = True

    def is_in_effect(self) -> bool:
        """Return whether this node must neither renew its lease nor ping."""
        return self.member.record.epoch == self._epoch and lease.now() < self._until

    def review(self) -> None:
        """Resign, go on resigning, or take it back. The caller ends the lease while it `is_in_effect`."""
        member = self.member
        record = member.record
        cause = self._cause() if record.primary == member.node else ""
        if not cause:
            self._until = -math.inf
            self.problem = ""
            return
        blocker = self._blocker(record.standby)
        outcome = f"it stays, because {blocker}" if blocker else f"{record.standby} takes over"
        problem = f"{member.node} cannot serve it: {cause}; {outcome}"
        if problem != self.problem:
            log.warning("%s: %s", member.app, problem)
        self.problem = problem
        if blocker:
            return
        if self._supervisor_problem:
            self._may_blame_supervisor = False
        self._epoch = record.epoch
        # Longer than a tick, because one lost answer must not start the standby's wait again.
        self._until = lease.now() + member.timing.lease

    def _cause(self) -> str:
        if self._supervisor_problem and self.is_in_effect():
            return self._supervisor_problem
        health = node_health.read()
        supervisor = health.supervisor(self.member.app)
        if supervisor.is_steady and not self._may_blame_supervisor:
            self._may_blame_supervisor = not self.app.is_starting()  # a start can take minutes to fail
        self._supervisor_problem = "" if health.problem() else supervisor.problem
        return health.problem() or supervisor.problem

    def _blocker(self, standby: str) -> str:
        """Return why resigning would not help, or ""."""
        if not standby:
            return "it has no standby"
        if self._supervisor_problem and not (self._may_blame_supervisor or self.is_in_effect()):
            return "a failover has not helped"
        try:
            return str(replicas.call(standby, "readiness", self.member.app, timeout=2 * self.member.timing.tick))
        except ReplicationError as error:
            return error.message
