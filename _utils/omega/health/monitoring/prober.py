"""
Run the `probes` of a manager, each in its own thread, and publish the verdicts for the replication and for keepalived.

A verdict only compares managers: an app or the ingress address leaves a node only for a healthy one. So a fault that
all managers share, such as a lost quorum, stops nothing.
"""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Callable

from omega.apps.run import lease, node_health
from omega.apps.run.node_health import NodeHealth, Verdict
from omega.health.monitoring import probes
from omega.system import arp, files
from omega.system.timer import Timer

# In seconds.
INTERVAL = 5.0
GRACE = 30.0  # for which a probe may fail: longer than an election in the swarm
LONG_GRACE = 60.0  # for a card that writes its cache back, and for Swarm to start a task
BUSY_GRACE = 90.0  # for any probe, while the node's CPU or storage is saturated
# A probe is steady once it has passed for as long as it had failed, within these limits. After a shared fault the
# managers recover one by one: 15 s apart, after a network outage of 50 s.
MIN_STEADY = 15.0
MAX_STEADY = 90.0
RANK_FILE = "/run/rpiomega-ingress-rank"  # salt/keepalived/files/keepalived.conf


class UrlCheck:
    """
    A probe and its recent results. One thread calls `run`, and another `verdict`.

    :param grace: seconds for which the probe may fail or hang
    """

    def __init__(self, name: str, probe: Callable[[], str], grace: float = GRACE) -> None:
        self.name = name
        self.ended = threading.Event()
        self._probe = probe
        self._grace = grace
        self._lock = threading.Lock()
        self._failure = ""
        self._unconfirmed: Timer | None = None  # runs from the start of the first probe that has not passed
        self._steady_at = lease.now() + MIN_STEADY
        self._is_overdue = False

    def run(self) -> None:
        """Probe every INTERVAL until `ended` is set."""
        while not self.ended.is_set():
            self.probe_once()
            self.ended.wait(INTERVAL)

    def probe_once(self) -> None:
        """Run the probe, for as long as it takes."""
        timer = self._unconfirmed or Timer(clock=lease.now)
        self._unconfirmed = timer
        try:
            failure = self._probe()
        except Exception as error:  # noqa: BLE001 - a defect of the probe says nothing about the node
            print(f"{self.name}: cannot be probed: {error!r}", flush=True)
            failure = ""
        with self._lock:
            if self._failure or self._is_overdue:
                self._steady_at = lease.now() + min(max(timer.elapsed(), MIN_STEADY), MAX_STEADY)
            self._failure = failure
            if not failure:
                self._unconfirmed = None
                self._is_overdue = False

    def verdict(self) -> Verdict:
        """Return the verdict at this moment, without waiting for the probe."""
        with self._lock:
            timer = self._unconfirmed
            if timer and timer.elapsed() >= (BUSY_GRACE if timer.busy() else self._grace):
                self._is_overdue = True  # even if the node becomes busy later
            if self._is_overdue:
                return Verdict(self._failure or f"the probe of its {self.name} hangs")
            if self._failure or (timer and timer.elapsed() > probes.TIMEOUT):
                return Verdict()
            return Verdict(is_steady=lease.now() >= self._steady_at)


class Prober:
    """All checks of this manager. `ingress_address`: "" if the site has no ingress."""

    def __init__(self, ingress_address: str) -> None:
        self._ingress_address = ingress_address
        self._docker = probes.DockerProbes()
        self._checks = [
            UrlCheck(node_health.ENGINE, self._docker.engine),
            UrlCheck(node_health.STORAGE, probes.storage, LONG_GRACE),
        ]
        if ingress_address:
            self._checks.append(UrlCheck(node_health.OVERLAY, self._docker.overlay))
            self._checks.append(UrlCheck(node_health.PROXY, probes.proxy))
        self._supervisors: dict[str, UrlCheck] = {}
        self._logged: dict[str, str] = {}

    def run(self) -> None:
        """Probe and publish forever."""
        for check in self._checks:
            _start(check)
        while True:
            try:
                self._follow_leases()
                self._publish()
            except OSError as error:
                self._log_change("prober", str(error))
            time.sleep(INTERVAL)

    def _follow_leases(self) -> None:
        leased = set(filter(lease.is_held, lease.apps()))
        for app in self._supervisors.keys() - leased:
            self._supervisors.pop(app).ended.set()
        for app in leased - self._supervisors.keys():
            probe = functools.partial(self._docker.supervisor, app)
            self._supervisors[app] = UrlCheck(node_health.supervisor_probe(app), probe, LONG_GRACE)
            _start(self._supervisors[app])

    def _publish(self) -> None:
        health = NodeHealth({check.name: check.verdict() for check in (*self._checks, *self._supervisors.values())})
        node_health.write(health)
        if self._ingress_address:
            rank = f"{ingress_rank(health, arp.is_own_address(self._ingress_address))}\n"
            if files.read(RANK_FILE) != rank:
                files.write(RANK_FILE, rank)
        for name, verdict in health.verdicts.items():
            self._log_change(name, verdict.problem)

    def _log_change(self, subject: str, problem: str) -> None:
        if problem != self._logged.get(subject, ""):
            self._logged[subject] = problem
            print(f"{subject}: {problem or 'healthy again'}", flush=True)


def ingress_rank(health: NodeHealth, has_address: bool) -> int:
    """Return 0 to 3; the manager with the highest rank gets the ingress address. Among equals, the holder keeps it."""
    if health.problem(node_health.FOR_INGRESS):
        return 1 if has_address else 0
    return 3 if has_address else 2


def _start(check: UrlCheck) -> None:
    threading.Thread(target=check.run, daemon=True).start()
