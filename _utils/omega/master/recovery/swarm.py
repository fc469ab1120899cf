"""Restores the swarm from one manager's backup after all managers were lost. That node becomes the only manager.

The cluster ID, services, networks, configs and secrets exist only in a manager's Raft log.
"""

from __future__ import annotations

import functools
import os
import time
from collections.abc import Iterable, Mapping
from typing import Any

from omega.apps.data import aside
from omega.apps.records import record_store
from omega.backup import history
from omega.backup.groups import KEPT, STAGING
from omega.backup.lock import run_lock
from omega.backup.restore import fetch
from omega.backup.restore.common import RestoreOptions, progress_callback
from omega.backup.settings import BackupDirs
from omega.board.docker.service import DockerUnit
from omega.cluster.swarm import check, data_labels
from omega.cluster.swarm.api import Engine, LocalNode, describe
from omega.cluster.swarm.record import PREFIX, READY, SwarmStore
from omega.cluster.swarm.recover import QuorumRecovery, ensure_gossip
from omega.master.recovery import source
from omega.repository import catalog
from omega.repository.errors import RestoreError, disk_errors
from omega.repository.restic import Repository
from omega.system import files
from omega.system.dockerd import autolocked
from omega.system.polling import NotYet, until

START_TIMEOUT = 180.0  # seconds for Docker to load a manager's state; it first waits 20 s for a leader
_NEW_SWARM_HINT = "add --new-swarm to create a new swarm and list what is lost"


class SwarmRestore:
    """One restore of the swarm on a node that was a manager.

    :param managers: {name: address} of the site's other managers, none of which may be running
    :param service: Docker's systemd unit
    """

    def __init__(
        self,
        repository: Repository,
        engine: Engine,
        store: SwarmStore,
        managers: Mapping[str, str],
        options: RestoreOptions,
        dirs: BackupDirs,
        service: DockerUnit | None = None,
    ):
        self.repository = repository
        self.engine = engine
        self.store = store
        self.managers = managers
        self.options = options
        self.dirs = dirs
        self.service = service or DockerUnit()

    def run(self) -> dict[str, Any]:
        """Restore the swarm, or complete an interrupted restore. Return a report, see `source.new_report`.

        :raises RestoreError: the swarm record or the backup is missing, this node is in another swarm, or
            the backup is autolocked
        :raises SwarmError: another manager is running, or a Docker request failed
        :raises ResticError, ConsulError: the repository or Consul cannot be read
        """
        cluster_id = self._recorded_cluster_id()
        local = self.engine.local()
        if local.cluster_id == cluster_id and local.state == "active" and not local.leaderless:
            report = source.new_report("swarm", self.options)
            report["actions"].append("swarm: already restored")
            return report if self.options.dry_run or not local.control else self._verify(report)
        if local.state == "inactive":
            report = self._restore_state(local)
        elif local.cluster_id == cluster_id:
            report = source.new_report("swarm", self.options)
            report["actions"].append("resume the interrupted restore")
        else:
            hint = "if that swarm is not needed, run `docker swarm leave --force` on the node and try again"
            raise RestoreError("in_use", f"{describe(local)}, but the backup is of swarm {cluster_id}", hint, "swarm")
        report["actions"].append(f"make this node the only manager of swarm {cluster_id}; the others rejoin")
        if self.options.dry_run:
            return report
        self._wait_until_loaded(cluster_id)
        local = self.engine.local()
        if local.state == "active" and not local.leaderless:
            report["actions"].append("this node was already the only manager and is the leader again")
            data_labels.withhold_missing(self.engine)
            return self._verify(report)
        self.store.client.wait_ready(START_TIMEOUT)  # the Consul agent was restarted along with Docker
        withhold = functools.partial(data_labels.withhold_missing, self.engine)
        survivor = QuorumRecovery(
            self.engine, self.store, self.managers, restart=self.service.restart, on_leader=withhold
        )
        report["actions"].append(f"remove {len(survivor.run(cluster_id)['lost_managers'])} lost managers")
        self.store.client.wait_ready(START_TIMEOUT)  # the recovery may have restarted Docker
        return report

    def _verify(self, report: dict[str, Any]) -> dict[str, Any]:
        """Make sure that other nodes can join, then return the report."""
        if ensure_gossip(self.engine, self.service.restart, START_TIMEOUT):
            report["actions"].append("restart Docker, which was not listening on the gossip port")
        self.store.client.wait_ready(START_TIMEOUT)
        return report

    def _recorded_cluster_id(self) -> str:
        record = self.store.record()
        if record is None or record.state != READY:
            hint = f"restore Consul first with `rpiomega restore cluster`, or {_NEW_SWARM_HINT}"
            raise RestoreError("not_found", "Consul has no record of the swarm", hint, "swarm")
        return str(record.cluster_id)

    def _restore_state(self, local: LocalNode) -> dict[str, Any]:
        """Restore the swarm directory in Docker's data root, keeping the current one."""
        snapshot = source.select_snapshot(self.repository, "swarm", self.options, self.dirs)
        saved = catalog.data_paths(snapshot)[0]
        target = os.path.join(local.data_root, "swarm")
        size = fetch.measure(history.source(snapshot), snapshot, saved)
        report = source.new_report("swarm", self.options, snapshot)
        report.update(target=target, files=size["files"], bytes=size["bytes"])
        report["actions"].append(f"stop Docker and restore {target}")
        if self.options.dry_run:
            return report
        fetch.require_space(local.data_root, size["bytes"], "swarm")
        with run_lock(self.dirs), disk_errors("swarm"):
            staging = os.path.join(os.path.realpath(local.data_root), STAGING)
            files.remove_tree(staging)
            try:
                restored = fetch.restore_into(
                    history.source(snapshot),
                    snapshot,
                    saved,
                    staging,
                    progress_callback(self.dirs, "swarm", size["bytes"]),
                )
                if autolocked(staging):  # `force-new-cluster` fails on such a manager (moby#36852)
                    hint = f"choose a backup from before autolock was turned on with --at, or {_NEW_SWARM_HINT}"
                    raise RestoreError("not_restored", "the swarm in the backup is autolocked", hint, "swarm")
                report["kept"] = self._swap_state(restored, os.path.realpath(target))
            finally:
                files.remove_tree(staging)
        return report

    def _swap_state(self, restored: str, target: str) -> str:
        """Swap in the restored state while Docker is stopped. Return the path of the previous state, or ""."""
        self._raise_if(self.service.stop())
        try:
            if os.path.isdir(target) and not os.listdir(target):
                os.rmdir(target)
            kept = files.free_name(f"{target}{KEPT}{catalog.file_timestamp(time.time())}")
            aside.swap(restored, target, kept)
            files.sync_folder(os.path.dirname(target))
        finally:
            self.engine.close()
            self._raise_if(self.service.restart())
        return kept if os.path.exists(kept) else ""

    @staticmethod
    def _raise_if(problem: str | None) -> None:
        if problem:
            raise RestoreError("not_restored", problem, "fix this and run the same command again", "swarm")

    def _wait_until_loaded(self, cluster_id: str) -> None:
        """Wait until Docker reports that it is a manager of this swarm."""

        def probe() -> bool:
            local = self.engine.local()
            if not (local.control and local.cluster_id == cluster_id):
                raise NotYet(describe(local))
            return True

        failure = RestoreError("not_restored", "Docker did not load the restored swarm state", _NEW_SWARM_HINT, "swarm")
        until(probe, START_TIMEOUT, "Docker to load the swarm state", failure=failure)


def discard(
    repository: Repository,
    engine: Engine,
    store: SwarmStore,
    managers: Mapping[str, str],
    stacks: Iterable[str],
    options: RestoreOptions,
    dirs: BackupDirs,
) -> dict[str, Any]:
    """Delete the lost swarm's keys from Consul, so that the state `swarm` creates a new swarm.

    :param store: must use the management token
    :param managers: {name: address} of the site's other managers, none of which may be running
    :param stacks: names of the stacks that the states deploy again
    :return: a report, see `source.new_report`; ``left`` lists the services, secrets and configs that are lost
    :raises RestoreError: in_use: a manager is still running
    :raises ResticError, ConsulError: the repository or Consul cannot be read
    """
    report = source.new_report("swarm", options)
    local = engine.local()
    record = store.record()
    if record is None:
        report["actions"].append("skip: Consul has no record of a swarm")
        return report
    if local.state == "active" and local.cluster_id == record.cluster_id and not local.leaderless:
        report["actions"].append(f"skip: this node is an active member of swarm {record.cluster_id}")
        return report
    running = sorted({*store.client.alive()} & {*managers} | {*check.answering(dict(managers))})
    if local.state != "inactive" or running:
        cause = f"{', '.join(running)} may still be a manager" if running else describe(local)
        hint = "if the swarm is lost, run `sudo docker swarm leave --force` on that node and try again"
        raise RestoreError("in_use", f"cannot discard swarm {record.cluster_id}: {cause}", hint, "swarm")
    report["actions"].append(f"discard swarm {record.cluster_id or '(not yet created)'}; the states create a new one")
    report["left"] = _lost_objects(repository, tuple(stacks), options, dirs)
    if not options.dry_run:
        store.client.delete(PREFIX, recurse=True)
    return report


def _lost_objects(
    repository: Repository, stacks: tuple[str, ...], options: RestoreOptions, dirs: BackupDirs
) -> list[dict[str, Any]]:
    try:
        snapshot = source.select_snapshot(repository, "swarm", options, dirs)
    except RestoreError:
        snapshot = {}
    names = fetch.read_manifest(history.source(snapshot), snapshot).get("swarm") if snapshot else None
    if not names:
        why = "the backup does not list the swarm's objects"
        return [_lost_entry("services and docker secrets", why, "deploy your stacks again")]
    lost = []
    for kind in ("secret", "config"):
        hint = f"docker {kind} create {{}} FILE, on a manager"
        lost += [
            _lost_entry(f"docker {kind} {name}", "existed only in the lost swarm", hint.format(name))
            for name in names[f"{kind}s"]
            if not any(record_store.is_versioned(name, stack) for stack in stacks)
        ]
    for name, image in names["services"].items():
        if not any(name.startswith(f"{stack}_") for stack in stacks):
            lost.append(_lost_entry(f"service {name}", f"not in a stack of rpiomega ({image})", "deploy it again"))
    return lost


def _lost_entry(name: str, why: str, hint: str) -> dict[str, Any]:
    return {"name": name, "why": why, "hint": hint, "failed": False}
