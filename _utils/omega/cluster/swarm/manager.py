"""The base class of states that a manager runs for the entire swarm: preflight checks, retries and reporting."""

from __future__ import annotations

import abc
import time
from typing import Any

from omega.board.site import nodes as site_nodes
from omega.cluster.consul.client import ConsulError, KeyValueEntry
from omega.cluster.swarm.api import MANAGER, Engine, LocalNode, SwarmError, describe
from omega.cluster.swarm.record import PREFIX, READY, StoreSnapshot, SwarmStore, snapshot_of
from omega.cluster.swarm.waits import Retries, StepFailed, missing_service

TIMEOUT = 40.0  # seconds; the default for `ManagerRun.timeout`


class Skipped(Exception):
    """This node cannot or need not do the work. `result` is the state's result; `warn` also reports a warning."""

    def __init__(self, result: bool, reason: str, warn: bool = False) -> None:
        super().__init__(reason)
        self.result = result
        self.warn = warn


class ManagerRun(abc.ABC):
    """
    One run of such a state on one node.

    :param site: the pillar's `rpiomega`
    :param timeout: seconds to retry while the engine or Consul is unreachable, or the swarm elects a leader
    """

    def __init__(self, engine: Engine, store: SwarmStore, site: dict[str, Any], timeout: float = TIMEOUT) -> None:
        self.engine = engine
        self.store = store
        self.site = site
        self.timeout = timeout
        self.changes: dict[str, Any] = {}
        self.warnings: list[str] = []
        self._entries: dict[str, KeyValueEntry] = {}  # the swarm's keys in Consul, as last read
        self._retries = Retries(engine, store.node)

    def run(self, test: bool = False) -> tuple[bool | None, str]:
        """
        Do the work, or with `test` only predict it. Return (result, comment); `changes` is set even on failure.

        :raises SwarmError, ConsulError: only with `test`, where the caller decides whether the error is a failure
        """
        try:
            return self._until_finished(test)
        except Skipped as skipped:
            if skipped.warn:
                self.warnings.append(str(skipped))
            return skipped.result, f"{self.store.node}: {skipped}"
        except StepFailed as error:
            return False, str(error)
        except (SwarmError, ConsulError) as error:
            if test:
                raise
            return False, f"{self.store.node}: {error}"
        finally:
            self.engine.close()

    @abc.abstractmethod
    def _attempt(self, test: bool) -> tuple[bool | None, str] | None:
        """Gather facts and act on them. Return (result, comment), or None to be called again."""

    def _until_finished(self, test: bool) -> tuple[bool | None, str]:
        while True:
            began = time.monotonic()
            try:
                outcome = self._attempt(test)
            except (SwarmError, ConsulError) as error:
                if test and missing_service(error):
                    raise
                self._retries.pause(error, began, self.timeout)
                continue
            if outcome:
                return outcome
            self._retries.reset()

    def _preflight(self) -> tuple[str, StoreSnapshot]:
        """Return the ClusterID and Consul's keys. Raise Skipped unless this node manages the recorded swarm."""
        local = self.engine.local()
        if not local.control:
            self._check_worker(local)
            raise Skipped(True, "nothing to do: this node is not a manager")
        if MANAGER not in site_nodes.roles(self.site, self.store.node):
            raise Skipped(True, "nothing to do: this node is not a manager in the site file")
        if local.leaderless:
            raise SwarmError("no_leader", describe(local))  # usually an election, which ends within the timeout
        snapshot = snapshot_of(self._read_entries().values())
        if not snapshot.record or snapshot.record.state != READY:
            raise Skipped(False, "Consul has no record of the cluster's swarm: apply swarm.initialized first")
        if snapshot.record.cluster_id != local.cluster_id:
            raise Skipped(False, f"swarm {local.cluster_id} is not the cluster's swarm {snapshot.record.cluster_id}")
        return local.cluster_id, snapshot

    def _check_worker(self, local: LocalNode) -> None:
        """Raise Skipped with a failure if the state must not succeed on this worker. By default it succeeds."""
        return

    def _read_entries(self) -> dict[str, KeyValueEntry]:
        try:
            self._entries = {entry.key: entry for entry in self.store.client.list(PREFIX)}
        except ConsulError as error:
            if error.kind != "no_leader":
                raise
            # The swarm works without Consul's leader. An unreachable agent, however, is a fault of this node.
            raise Skipped(True, f"skipped while Consul has no leader ({error})", warn=True) from None
        return self._entries

    def _index(self, key: str) -> int:
        """Return the ModifyIndex of a key as last read, for a check-and-set; 0 if the key did not exist."""
        entry = self._entries.get(key)
        return entry.modify_index if entry else 0
