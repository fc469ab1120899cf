"""
Collect the rpiomega_* metrics for node_exporter's textfile collector; see `rpiomega help monitoring metrics`.

`run` is a thread of `omega.health.monitoring.consul_health`, which saves the memory of a second interpreter. Each
source yields samples as (name, labels, value), from the readers that `omega.health.facts` uses. It reads no whole
sections, which cost more. A source that fails yields nothing more. Standard library only.
"""

from __future__ import annotations

import functools
import os
import re
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from omega.agent import api
from omega.agent.board import Board
from omega.apps.model import naming
from omega.apps.model.state import FAILING
from omega.apps.run import inspection, journal, oom_kills, replicas, urls
from omega.backup import status as backup_status
from omega.board import security_updates, throttling
from omega.cluster.services import service_states
from omega.health.facts.consul import read_members, read_voters
from omega.health.facts.power import read_throttling
from omega.health.facts.swarm import swarm_node
from omega.health.monitoring import watchdog
from omega.health.monitoring.certificates import expiries
from omega.health.monitoring.settings import MonitoringSettings, read_settings
from omega.repository import backup_state, disk_health
from omega.system import dockerd, mounts, quorum

INTERVAL = 15.0  # seconds
PROBE_INTERVAL = 60.0  # each request may add a line to the log of its app
TIMEOUT = 10.0
# Prometheus rejects a scrape with a longer label value, and a worker chooses its own hostname.
MAX_LABEL_LENGTH = 100
SECTOR_BYTES = 512

Sample = tuple[str, dict[str, str], float]  # name without the prefix, labels, value


class UrlProbes:
    """Requests the URLs of services at most once in PROBE_INTERVAL."""

    def __init__(self) -> None:
        self._probed_at = -PROBE_INTERVAL
        self._problems: dict[str, str] = {}

    def problems(self, specs: dict[str, dict[str, Any]], proxies: dict[str, str], ingress: str) -> dict[str, str]:
        """Return a recent result of `urls.probe`, which may be that for other services."""
        now = time.monotonic()
        if now - self._probed_at >= PROBE_INTERVAL:
            self._problems = urls.probe(specs, proxies, ingress)
            self._probed_at = now
        return self._problems


_url_probes = UrlProbes()


def power(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the throttling conditions that the board reports."""
    bits = read_throttling(board)
    for name, shift in (("throttled", 0), ("throttled_since_boot", throttling.SINCE_BOOT_SHIFT)):
        for bit, condition in enumerate(throttling.CONDITIONS, shift):
            if bit in bits:
                yield name, {"condition": condition}, bits[bit]


def system(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield whether a reboot is pending, and the state of the root file system."""
    yield "reboot_required", {}, board.exists("/run/reboot-required")
    yield "root_read_only", {}, mounts.is_read_only("/")
    number = os.stat("/").st_dev
    device = Path(board.path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}")).resolve()
    if device.exists():
        disk = device.parent if (device / "partition").exists() else device
        # Field 7 is the number of sectors written (the kernel's Documentation/block/stat.rst).
        yield "root_written_bytes_total", {}, int((disk / "stat").read_text().split()[6]) * SECTOR_BYTES


def updates(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield since when apt's security updates fail, if they do."""
    if since := security_updates.failing_since(board.path(security_updates.STAMPS)):
        yield "security_updates_failed_timestamp_seconds", {}, since


def backups(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the limits and the last results of backups and restore drills, from the file of omega.backup.state."""
    if not settings.backup_max_age:
        return
    yield "backup_max_age_seconds", {}, settings.backup_max_age
    if settings.drill_max_age:
        yield "drill_max_age_seconds", {}, settings.drill_max_age
    state, problem = backup_status.read_state(board)
    if problem:
        raise ValueError(problem)
    if state.get("vanished"):
        yield "backup_vanished_snapshots", {}, sum(state["vanished"].values())
    for job, success in (("backup", "success"), ("drill", "proven")):
        if state.get(success):
            yield f"{job}_last_success_timestamp_seconds", {}, state[success]
    if state.get("last"):
        yield "backup_failed", {}, backup_state.backup_failed(state)
    if "disk" in state.get("targets", {}):
        yield "backup_missed_disk", {}, backup_state.missed_disk(state)
    if state.get("drill"):
        yield "drill_failed", {}, backup_state.drill_failed(state)


def backup_disk(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the health of the backup disk, on the node that has it."""
    if not settings.backup_disk:
        return
    health = disk_health.probe(settings.backup_disk)
    yield "backup_disk_failed", {}, bool(health.fault)
    if health.size:
        yield "backup_disk_free_ratio", {}, round(health.free / health.size, 4)


def certificates(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the earliest expiry of each kind of certificate that this node has."""
    for kind, expiry in expiries():
        yield "certificate_expiry_timestamp_seconds", {"certificate": kind}, expiry


def raft(name: str, available: int, voters: int) -> Iterator[Sample]:
    """Yield the quorum metrics of the swarm or of Consul."""
    yield "quorum_margin", {"raft": name}, quorum.failure_tolerance(available, voters)
    yield "quorum_voters", {"raft": name}, voters


def consul(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield Consul's quorum. Both requests work without a leader."""
    voters, raft_error = read_voters(board)
    members, error = read_members(board)
    if raft_error or error:
        raise OSError(raft_error or error)
    alive = {member.address for member in members.values() if member.state == "alive"}
    yield from raft("consul", len(alive.intersection(voters)), len(voters))


def swarm(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the swarm's quorum, its nodes in maintenance, and the tasks of each service; the leader also its URLs."""
    entries, error = api.docker(board, "/nodes", TIMEOUT)
    if "does not have a leader" in error:
        yield "quorum_margin", {"raft": "swarm"}, -1
    if error:
        raise OSError(error)
    nodes = [swarm_node(entry) for entry in entries]
    yield from raft("swarm", sum(node.reachable for node in nodes), sum(node.manager for node in nodes))
    for node in nodes:
        if node.in_maintenance:
            yield "maintenance", {"maintenance_node": node.name}, 1

    should_probe = any(node.leader and node.name == settings.node for node in nodes)
    probe = functools.partial(_url_probes.problems, ingress=settings.ingress) if should_probe else None
    services = service_states.read(board, entries, probe)
    if services is None:
        raise OSError("the engine does not list its services")
    for name, service in services.items():
        labels = {"service": name, "pinned_node": service.pinned_node}
        yield "service_running_tasks", labels, service.running
        yield "service_desired_tasks", labels, service.desired
        if service.is_probed:
            yield "service_answers", labels, service.answers


def apps(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield whether each app of this node runs undisturbed; once its supervisor has started it, its failures."""
    for name, app in inspection.states().items():
        yield "app_should_answer", {"app": name}, app.should_answer
        if app.fault:
            yield "app_need_failed", {"app": name, "need": app.fault}, 1
        # A version that converts its data may be unhealthy for long. If it fails, its update reports that.
        if os.path.isdir(naming.gate_of(name)) and app.phase != journal.STARTING:
            failing = [service for service in app.services.values() if service.state in FAILING]
            yield "app_failing_services", {"app": name}, len(failing)
        if os.path.isdir(naming.gate_of(name)):  # a standby or a former node keeps old results
            for job, result in app.jobs.items():
                yield "app_job_failed", {"app": name, "app_job": job}, result.has_failed


def memory(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield how many processes of each app or service the kernel has killed lately; without a name, all others."""
    for name, count in Counter(kill.deployment for kill in oom_kills.read()).items():
        yield "app_oom_kills", {"app": name}, count


def replication(board: Board, settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the state of this node's pool, and of the replicated apps whose primary it is."""
    if not (pool := replicas.read_status()):
        return
    yield "replication_pool_failed", {}, bool(pool.problem)
    yield "replication_pool_used_ratio", {}, pool.used
    for name, app in pool.apps.items():
        if app.leased and journal.phase(name) != journal.STARTING:  # an update holds the copies back on purpose
            yield "replication_has_standby", {"service": name}, bool(app.standby and not app.problem)
            if app.copy_age is not None:
                yield "replication_copy_age_seconds", {"service": name}, round(app.copy_age)
        # Also during an update or without the lease: after a gap, the alert would be sent again.
        if app.primary == settings.node and app.failover_age is not None:
            yield "replication_failover_age_seconds", {"service": name}, round(app.failover_age)
            if app.loss:
                labels = {"service": name, "former_primary": app.loss.node, "description": app.loss.describe()}
                yield "replication_loss_info", labels, 1


def series(name: str, labels: dict[str, str]) -> str:
    """Return a metric's name and labels in Prometheus's text format. Unusual characters become underscores."""
    pairs = []
    for key, value in labels.items():
        unusual = r"[^A-Za-z0-9 :+-]" if key == "description" else r"[^A-Za-z0-9_.-]"
        pairs.append((key, re.sub(unusual, "_", value[:MAX_LABEL_LENGTH])))
    return f"rpiomega_{name}{{" + ",".join(f'{key}="{value}"' for key, value in pairs if value) + "}"


def collect(board: Board, settings: MonitoringSettings) -> tuple[str, dict[str, str]]:
    """Return the content of the text file, and {source: error message} of the sources that failed."""
    sources = [power, system, updates, backups, backup_disk, certificates]
    if settings.manager:
        sources += [consul, replication]
    if dockerd.is_running():
        sources += [apps, memory, swarm] if settings.manager else [apps, memory]
    values = {}
    errors = {}
    for source in sources:
        try:
            for name, labels, value in source(board, settings):
                values[series(name, labels)] = float(value)
        except Exception as error:  # noqa: BLE001 - no source may end the thread, or hide the other sources
            errors[source.__name__] = f"{type(error).__name__}: {error}"
    return "".join(f"{key} {value}\n" for key, value in sorted(values.items())), errors


def run(settings_file: Path) -> None:
    """Rewrite the text file forever, and run the watchdog. Log only changes."""
    settings = read_settings(settings_file)
    output = Path(settings.output)
    last_errors: dict[str, str] = {}
    threading.Thread(target=watchdog.run, args=(settings,), daemon=True).start()
    while True:
        text, errors = collect(Board(), settings)
        try:
            temporary = output.with_suffix(".tmp")
            temporary.write_text(text)
            temporary.replace(output)
        except OSError as error:
            errors["output"] = str(error)
        if errors != last_errors:
            last_errors = errors
            print(f"metrics: {errors or 'all sources respond'}", flush=True)
        time.sleep(INTERVAL)
