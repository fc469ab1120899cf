"""
Collect the rpiomega_* metrics for node_exporter's textfile collector. `rpiomega help metrics` describes them.

`run` is a thread of `omega.health.monitoring.consul_health`, which saves the memory of a second interpreter. Each
source yields samples as (name, labels, value). A source that fails yields nothing more. Standard library only.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from omega.apps.model import naming
from omega.apps.model.state import FAILING
from omega.apps.run import inspection, journal, oom_kills, replicas, urls
from omega.apps.run.placement import MAINTENANCE_LABEL
from omega.board import security_updates, throttling
from omega.health.monitoring import watchdog
from omega.health.monitoring.certificates import expiries
from omega.health.monitoring.settings import MonitoringSettings, read_settings
from omega.repository import backup_state, disk_health
from omega.system import constraints, consul_agent, dockerd, formats, local_api, mounts, quorum

INTERVAL = 15.0  # seconds
PROBE_INTERVAL = 60.0  # each request may add a line to the log of its app
TIMEOUT = 10.0
# Prometheus rejects a scrape with a longer label value, and a worker chooses its own hostname.
MAX_LABEL_LENGTH = 100
SYS = Path("/sys")
BACKUP_STATE = Path("/var/lib/rpiomega/backup/state.json")
REBOOT_REQUIRED = Path("/run/reboot-required")
APT_STAMPS = Path(security_updates.STAMPS)
DOCKER_PID_FILE = Path(dockerd.PID_FILE)
SERF_ALIVE = 1  # hashicorp/serf, MemberStatus
SECTOR_BYTES = 512

Sample = tuple[str, dict[str, str], float]  # name without the prefix, labels, value
DockerObject = dict[str, Any]  # a node, service or spec of the Engine API


class UrlProbes:
    """Requests the URLs of services at most once in PROBE_INTERVAL."""

    def __init__(self) -> None:
        self._probed_at = -PROBE_INTERVAL
        self._problems: dict[str, str] = {}

    def problems(self, specs: dict[str, DockerObject], ingress: str) -> dict[str, str]:
        """Return a recent result of `urls.probe`, which may be that for other services."""
        now = time.monotonic()
        if now - self._probed_at >= PROBE_INTERVAL:
            self._problems = urls.probe(specs, ingress)
            self._probed_at = now
        return self._problems


_url_probes = UrlProbes()


def output_of(*command: str) -> str:
    """Run a program and return its output. Raise OSError or SubprocessError if it fails."""
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=True).stdout


def get(address: str, path: str, token: str = "") -> Any:
    """Return the decoded response of Docker or Consul. Raise OSError unless the status is 200."""
    response = local_api.request(address, "GET", path, TIMEOUT, token=token)
    if response.status != 200:
        raise OSError(f"{path}: {response.message}")
    return response.data


def power(settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the firmware's throttling conditions, or only the kernel's under-voltage alarm without vcgencmd."""
    if shutil.which("vcgencmd"):
        mask = int(output_of("vcgencmd", "get_throttled").partition("=")[2], 16)
        for bit, condition in enumerate(throttling.CONDITIONS):
            yield "throttled", {"condition": condition}, mask >> bit & 1
            yield "throttled_since_boot", {"condition": condition}, mask >> (bit + throttling.SINCE_BOOT_SHIFT) & 1
        return
    alarm = throttling.under_voltage_alarm(SYS)
    if alarm is not None:
        yield "throttled", {"condition": "under_voltage"}, alarm


def system(settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield whether a reboot is pending, and the state of the root file system."""
    yield "reboot_required", {}, REBOOT_REQUIRED.exists()
    yield "root_read_only", {}, bool(mounts.table()["/"].options & {"ro", *mounts.REFUSING})
    number = os.stat("/").st_dev
    device = (SYS / f"dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    if device.exists():
        disk = device.parent if (device / "partition").exists() else device
        # Field 7 is the number of sectors written (the kernel's Documentation/block/stat.rst).
        yield "root_written_bytes_total", {}, int((disk / "stat").read_text().split()[6]) * SECTOR_BYTES


def updates(settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield since when apt's security updates fail, if they do."""
    if since := security_updates.failing_since(APT_STAMPS):
        yield "security_updates_failed_timestamp_seconds", {}, since


def backups(settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the limits and the last results of backups and restore drills, from the file of omega.backup.state."""
    if not settings.backup_max_age:
        return
    yield "backup_max_age_seconds", {}, settings.backup_max_age
    if settings.drill_max_age:
        yield "drill_max_age_seconds", {}, settings.drill_max_age
    state = formats.BACKUP_STATE.loads(BACKUP_STATE.read_text(), str(BACKUP_STATE)) if BACKUP_STATE.exists() else {}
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


def backup_disk(settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the health of the backup disk, on the node that has it."""
    if not settings.backup_disk:
        return
    health = disk_health.probe(settings.backup_disk)
    yield "backup_disk_failed", {}, bool(health.fault)
    if health.size:
        yield "backup_disk_free_ratio", {}, round(health.free / health.size, 4)


def certificates(settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the earliest expiry of each kind of certificate that this node has."""
    for kind, expiry in expiries():
        yield "certificate_expiry_timestamp_seconds", {"certificate": kind}, expiry


def raft(name: str, available: int, voters: int) -> Iterator[Sample]:
    """Yield the quorum metrics of the swarm or of Consul."""
    yield "quorum_margin", {"raft": name}, quorum.failure_tolerance(available, voters)
    yield "quorum_voters", {"raft": name}, voters


def consul(settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield Consul's quorum. Both requests work without a leader."""
    token = json.loads(Path(settings.consul_config).read_text())["acl"]["tokens"]["agent"]
    servers = get(consul_agent.URL, "/v1/operator/raft/configuration?stale", token)["Servers"]
    voters = [server["Address"].rpartition(":")[0] for server in servers if server["Voter"]]
    members = get(consul_agent.URL, "/v1/agent/members", token)
    alive = {member["Addr"] for member in members if member["Status"] == SERF_ALIVE}
    yield from raft("consul", len(alive.intersection(voters)), len(voters))


def hostname(node: DockerObject) -> str:
    """Return the hostname of a swarm node, which is its name in the site file."""
    return (node.get("Description") or {}).get("Hostname", "")


def pinned_node(spec: DockerObject, nodes: list[DockerObject]) -> str:
    """Return the only node that satisfies a service's placement constraints, or ""."""
    rules = constraints.constraints_of(spec)
    eligible = {hostname(node) for node in nodes if all(constraints.meets(rule, node) for rule in rules)}
    return eligible.pop() if len(eligible) == 1 else ""


def swarm(settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield the swarm's quorum, its nodes in maintenance, and the tasks of each service; the leader also its URLs."""
    # A connection to the socket would start a stopped dockerd.
    if not DOCKER_PID_FILE.exists():
        return
    try:
        nodes = get(dockerd.SOCKET, "/nodes")
    except OSError as error:
        if "does not have a leader" in str(error):
            yield "quorum_margin", {"raft": "swarm"}, -1
        raise
    managers = [node for node in nodes if node.get("ManagerStatus")]
    reachable = [node for node in managers if node["ManagerStatus"].get("Reachability") == "reachable"]
    # After a new board has taken a manager's address, the old entry stays "reachable".
    yield from raft("swarm", sum(node["Status"]["State"] != "down" for node in reachable), len(managers))
    for node in nodes:
        if (node["Spec"].get("Labels") or {}).get(MAINTENANCE_LABEL) == node["ID"]:
            yield "maintenance", {"maintenance_node": hostname(node)}, 1
    leaders = [hostname(node) for node in managers if node["ManagerStatus"].get("Leader")]
    is_leader = leaders == [settings.node]
    yield from swarm_services(nodes, settings.ingress if is_leader else "")


def swarm_services(nodes: list[DockerObject], ingress: str) -> Iterator[Sample]:
    """Yield the tasks of each service, and whether its URLs answer at the address `ingress`, unless that is ""."""
    services = get(dockerd.SOCKET, "/services?status=true")
    all_tasks = get(dockerd.SOCKET, "/tasks")
    running_specs = {}
    labels_of = {}
    for service in services:
        name = naming.name_of(service)
        if naming.is_sealed(name):
            continue
        tasks = dockerd.tasks_of(service, all_tasks)
        running_tasks = dockerd.running_tasks(tasks, nodes)
        labels_of[name] = {"service": name, "pinned_node": pinned_node(service["Spec"], nodes)}
        yield "service_running_tasks", labels_of[name], len(running_tasks)
        yield "service_desired_tasks", labels_of[name], dockerd.desired_tasks(service, tasks)
        if running_tasks:
            running_specs[name] = service["Spec"]
    if not ingress:
        return
    for name, problem in _url_probes.problems(running_specs, ingress).items():
        if name in running_specs:
            yield "service_answers", labels_of[name], not problem


def apps(settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield whether each app of this node runs undisturbed; once its supervisor has started it, its failures."""
    if not DOCKER_PID_FILE.exists():
        return
    for name, app in inspection.states().items():
        yield "app_should_answer", {"app": name}, app.should_answer
        if app.fault:
            yield "app_need_failed", {"app": name, "need": app.fault}, 1
        # A version that converts its data may be unhealthy for long. If it fails, its update reports that.
        if os.path.isdir(naming.gate_of(name)) and app.phase != journal.STARTING:
            failing = [service for service in app.services.values() if service.state in FAILING]
            yield "app_failing_services", {"app": name}, len(failing)


def memory(settings: MonitoringSettings) -> Iterator[Sample]:
    """Yield how many processes of each app or service the kernel has killed lately; without a name, all others."""
    if not DOCKER_PID_FILE.exists():
        return
    for name, count in Counter(kill.deployment for kill in oom_kills.read()).items():
        yield "app_oom_kills", {"app": name}, count


def replication(settings: MonitoringSettings) -> Iterator[Sample]:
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


def collect(settings: MonitoringSettings) -> tuple[str, dict[str, str]]:
    """Return the content of the text file, and {source: error message} of the sources that failed."""
    sources = [power, system, updates, backups, backup_disk, certificates, apps, memory]
    if settings.manager:
        sources += [consul, swarm, replication]
    values = {}
    errors = {}
    for source in sources:
        try:
            for name, labels, value in source(settings):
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
        text, errors = collect(settings)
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
