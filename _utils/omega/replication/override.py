"""
`rpiomega start APP --without-quorum`: the last manager runs an app, on the owner's word that the others are off.

An override is a record of the next `memory.ERA` that only this node has. Meanwhile the node grants itself the lease,
and does the work of the supervisor, which Swarm cannot start. When Consul is back, its record is the older one, and is
replaced like that of a restored snapshot. That ends the override, and a former primary keeps its unsent writes.
"""

from __future__ import annotations

import os
import secrets
from dataclasses import replace

from omega.apps.model import naming
from omega.apps.run import starter
from omega.apps.run.docker_api import engine
from omega.apps.run.replicas import ReplicationError
from omega.apps.run.runtime import App
from omega.replication import host, memory, peers
from omega.replication.direct_routes import DirectRoutes
from omega.replication.protocol import Record
from omega.replication.reporting import Reporter
from omega.replication.volume import ReplicatedVolume
from omega.system import events
from omega.system.polling import until

MOUNT_TIMEOUT = 60.0  # seconds


class Override:
    """The override of one app on this node. The methods raise Failure."""

    def __init__(self, volume: ReplicatedVolume, reporter: Reporter) -> None:
        self.volume = volume
        self.reporter = reporter
        self.app = volume.app
        self.member = volume.member
        self.pool = volume.pool
        self._routes = DirectRoutes(self.app)
        self._has_started = False

    def begin(self) -> None:
        """
        Mount this node's newest data of the app. The override outlasts a reboot.

        :raises ReplicationError: Consul or another manager responds, or this node has no data
        """
        if problem := host.problem():
            raise ReplicationError("pool", problem, "rpiomega status")
        if not self.member.is_overriding:
            self._require_alone()
            with self.volume.lock:
                self.member.override(self._next_record())
            events.record(f"{self.app.name} was started without a quorum", "warning")

        def is_mounted() -> bool:
            self.member.renew_override()
            self.volume.follow()
            return self.app.is_leased()

        until(is_mounted, MOUNT_TIMEOUT, f"the data of {self.app.name}", pause=0.1)
        _create_volumes(self.app)

    def supervise(self) -> None:
        """During an override, start the app and serve its routes. Afterwards, leave both to Swarm."""
        if not (self.member.is_overriding and self.app.is_leased()):
            self._has_started = False
            self._routes.withdraw()
            return
        if self.member.is_shutting_down:
            return
        if not (self._has_started and os.path.isdir(naming.gate_of(self.app.name))):
            self._has_started = False
            _create_volumes(self.app)
            starter.start_once(self.app)
            self._has_started = True
        self._routes.serve()

    def _require_alone(self) -> None:
        hint = "wait a minute for the quorum, then see `rpiomega status`"
        if others := peers.ask(self.app.name, self.member.node):
            raise ReplicationError("refused", f"{others[0].node} is running", hint)
        try:
            self.member.refresh()
        except ReplicationError:
            return
        raise ReplicationError("refused", "Consul has a quorum", "rpiomega status")

    def _next_record(self) -> Record:
        node = self.member.node
        last = self.member.memory.record
        record = Record(memory.next_era(last.epoch), node, token=secrets.token_hex(8), serial=last.serial + 1)
        if last.primary == node and self.pool.live_epoch == last.epoch:
            return replace(record, standby=last.standby)
        if last.primary == node and self.pool.has(last.base):
            return replace(record, standby=last.standby, base=last.base)
        if last.standby == node and self.pool.newest:
            return self.reporter.annotated(replace(record, standby=last.primary, base=self.pool.newest))
        raise ReplicationError("refused", f"{node} has no copy of {self.app.name}", "switch another manager on")


def _create_volumes(app: App) -> None:
    """Create the volumes as Compose would. It first inspects each, and for a missing one dockerd asks the swarm."""
    version = app.installed()
    if not version:
        return
    for key, volume in version.compose.get("volumes", {}).items():
        labels = {"com.docker.compose.project": version.project, "com.docker.compose.volume": key}
        request = {
            "Name": volume["name"],
            "Driver": volume.get("driver", "local"),
            "DriverOpts": volume.get("driver_opts", {}),
            "Labels": volume.get("labels", {}) | labels,
        }
        engine("POST", "/volumes/create", request)  # leaves an existing volume alone
