"""
Report the health of dockerd and salt-minion to the local Consul agent.

The agent runs in a container and may not run scripts, so it has TTL checks, which become critical 30 s after the last
report. systemd is queried before docker.sock, because a connection to the socket would start a stopped dockerd.
While monitoring is on, a second thread collects metrics. Standard library only.

Usage: run.py omega.health.monitoring.consul_health CONFIG_DIR [--manager] [--probe [INGRESS_ADDRESS]]

CONFIG_DIR has the agent's consul.json. With --manager, this process also tells the other nodes where the apps belong
(`omega.apps.run.assignment`). With --probe, it runs `omega.health.monitoring.prober`.
"""

from __future__ import annotations

import json
import pathlib
import sys
import threading
import time
from dataclasses import dataclass, field

from omega.system import consul_agent, dockerd, local_api, systemctl
from omega.system.errors import Failure

INTERVAL = 10.0
RETRY_INTERVAL = 2.0
# Seconds after the last accepted report, half of the checks' TTL. After that, reports are sent without validating the
# token with the servers, so that the checks stay current while Consul has no leader.
VALIDATION_WINDOW = 15.0
TIMEOUT = 3.0
PING_TIMEOUT = 10.0  # a busy node must not be removed from DNS
COLLECTOR_SETTINGS = pathlib.Path("/etc/rpiomega/metrics.json")  # exists while monitoring is on
# A critical check removes all services of the node from DNS, which is appropriate only if Docker is down.
FAILURE_STATUS = {"docker": "critical", "salt-minion": "warning"}


def ping_docker() -> str:
    """Ping the Docker Engine's API; return an error message or an empty string."""
    try:
        status = local_api.request(dockerd.SOCKET, "GET", "/_ping", PING_TIMEOUT).status
    except ConnectionError as error:
        return f"no response at {dockerd.SOCKET}: {error}"
    return "" if status == 200 else f"returns HTTP {status}"


def probe(unit: str) -> tuple[str, str]:
    """Return (Consul check status, output) for a unit. The check has the name of the unit."""
    try:
        state = systemctl.query("is-active", unit).stdout.strip() or "unknown"
    except Failure as error:
        return FAILURE_STATUS[unit], f"cannot query systemd: {error.message}"
    if state != "active":
        return FAILURE_STATUS[unit], f"{unit}.service is {state}"
    problem = ping_docker() if unit == "docker" else ""
    return (FAILURE_STATUS[unit], problem) if problem else ("passing", f"{unit}.service is active")


def request(method: str, path: str, token: str, body: dict[str, str] | None = None) -> None:
    """Send a request to the local agent; raise OSError unless the status is 200."""
    response = local_api.request(consul_agent.SOCKET, method, path, TIMEOUT, body, token)
    if response.status != 200:
        raise OSError(f"HTTP {response.status} {response.message}")


def report(check: str, token: str, status: str, output: str) -> None:
    """Update a TTL check."""
    request("PUT", f"/v1/agent/check/update/{check}", token, {"Status": status, "Output": output})


def token_problem(token: str) -> str:
    """
    Return why Consul's servers do not accept `token` yet, or an empty string.

    An agent that is given the token too early caches the rejection for up to 30 s (hashicorp/consul,
    agent/consul/acl.go: resolveIdentityFromToken).
    """
    try:
        request("GET", "/v1/acl/token/self", token)
    except OSError as error:
        return str(error)
    return ""


@dataclass(frozen=True)
class TtlCheck:
    """A check in the agent's configuration: the unit after which it is named, and the token that may update it."""

    unit: str
    token: str = field(repr=False)


class HealthReporter:
    """Updates the TTL checks of the agent whose consul.json is `config`. Logs only changes."""

    def __init__(self, config: pathlib.Path):
        self._config = config
        self._logged: dict[str, str] = {}
        self._last_accepted: float | None = None

    def step(self, now: float) -> float:
        """Report once, at the monotonic time `now`. Return the seconds from then to the next report."""
        checks = self._read_checks()
        if not checks:
            return INTERVAL
        must_validate = self._last_accepted is None or now - self._last_accepted < VALIDATION_WINDOW
        problem = token_problem(checks[0].token) if must_validate else ""
        if not problem:
            problem = self._report_all(checks)
        if problem:
            self._log_change("agent", f"rejects the reports: {problem}")
            return RETRY_INTERVAL
        if must_validate:
            self._log_change("agent", "accepts the reports")
        self._last_accepted = now
        return INTERVAL

    def _read_checks(self) -> list[TtlCheck]:
        try:
            config = json.loads(self._config.read_text(encoding="utf-8"))
        except (OSError, ValueError) as error:
            self._log_change("configuration", str(error))
            return []
        return [TtlCheck(check["id"], check["token"]) for check in config.get("checks", [])]

    def _report_all(self, checks: list[TtlCheck]) -> str:
        """Probe and report each unit. Return the first error of the agent, or ""."""
        problems = []
        for check in checks:
            status, output = probe(check.unit)
            self._log_change(check.unit, f"{status}, {output}")
            try:
                report(check.unit, check.token, status, output)
            except OSError as error:
                problems.append(f"{check.unit}: {error}")
        return problems[0] if problems else ""

    def _log_change(self, subject: str, text: str) -> None:
        if self._logged.get(subject) != text:
            self._logged[subject] = text
            print(f"{subject}: {text}", flush=True)


def collect_metrics() -> None:
    """Run the collector forever. In its own thread, it cannot delay or end the reports."""
    from omega.health.monitoring import collector  # only here: a node without monitoring saves its memory

    collector.run(COLLECTOR_SETTINGS)


def run_prober(ingress_address: str = "") -> None:
    """Run the prober forever."""
    from omega.health.monitoring import prober  # as above

    prober.Prober(ingress_address).run()


def publish_assignments() -> None:
    """Keep Consul's copy of the swarm's data labels current, forever."""
    from omega.apps.run import assignment  # as above

    while True:
        assignment.publish()
        time.sleep(INTERVAL)


def main(config_dir: str) -> None:
    """Probe the units and report their status forever."""
    reporter = HealthReporter(pathlib.Path(config_dir, "consul.json"))
    while True:
        started = time.monotonic()
        interval = reporter.step(started)
        time.sleep(max(0.0, started + interval - time.monotonic()))


if __name__ == "__main__":
    if COLLECTOR_SETTINGS.exists():
        threading.Thread(target=collect_metrics, daemon=True).start()
    if "--manager" in sys.argv:
        threading.Thread(target=publish_assignments, daemon=True).start()
    if "--probe" in sys.argv:
        threading.Thread(target=run_prober, args=sys.argv[sys.argv.index("--probe") + 1 :], daemon=True).start()
    main(sys.argv[1])
