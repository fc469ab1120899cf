#!/usr/bin/env python3
"""
Report the health of dockerd and salt-minion to the local Consul agent.

The agent runs in a container and may not run scripts, so it has TTL checks, which become critical 30 s after the last
report. systemd is queried before docker.sock, because a connection to the socket would start a stopped dockerd.
While monitoring is on, a second thread collects metrics. Standard library only.

Usage: consul_health.py CONFIG_DIR  (the directory with the agent's consul.json)
"""

import http.client
import importlib
import json
import pathlib
import socket
import subprocess
import sys
import threading
import time

from omega.core import consul_agent, local_api

INTERVAL = 10.0
RETRY_INTERVAL = 2.0
# Seconds after the last accepted report, half of the checks' TTL. After that, reports are sent without validating the
# token with the servers, so that the checks stay current while Consul has no leader.
VALIDATION_WINDOW = 15.0
TIMEOUT = 3.0
PROBE_TIMEOUT = 10.0  # for systemd and dockerd: a busy node must not be removed from DNS
DOCKER_SOCKET = "/var/run/docker.sock"
COLLECTOR_DIR = pathlib.Path("/usr/local/lib/rpiomega/metrics")  # installed by salt/monitoring
# A critical check removes all services of the node from DNS, which is appropriate only if Docker is down.
FAILURE_STATUS = {"docker": "critical", "salt-minion": "warning"}


def unit_state(unit):
    """Return a unit's systemd state: active, inactive, failed, activating, ..."""
    process = subprocess.run(
        ["systemctl", "is-active", unit], stdout=subprocess.PIPE, text=True, timeout=PROBE_TIMEOUT, check=False
    )
    return process.stdout.strip() or "unknown"


def ping_docker():
    """Ping the Docker Engine's API; return an error message or an empty string."""
    connection = http.client.HTTPConnection("localhost", timeout=PROBE_TIMEOUT)
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.settimeout(PROBE_TIMEOUT)
    try:
        connection.sock.connect(DOCKER_SOCKET)
        connection.request("GET", "/_ping")
        status = connection.getresponse().status
        return "" if status == http.client.OK else f"returns HTTP {status}"
    except (OSError, http.client.HTTPException) as error:
        return f"no response at {DOCKER_SOCKET}: {error}"
    finally:
        connection.close()


def probe(unit):
    """Return (Consul check status, output) for a unit. The check has the name of the unit."""
    try:
        state = unit_state(unit)
    except (OSError, subprocess.SubprocessError) as error:
        return FAILURE_STATUS[unit], f"cannot query systemd: {error}"
    if state != "active":
        return FAILURE_STATUS[unit], f"{unit}.service is {state}"
    problem = ping_docker() if unit == "docker" else ""
    return (FAILURE_STATUS[unit], problem) if problem else ("passing", f"{unit}.service is active")


def request(method, path, token, body=None):
    """Send a request to the local agent; raise OSError unless the status is 200."""
    agent = local_api.UnixConnection(consul_agent.SOCKET, TIMEOUT)
    try:
        agent.request(method, path, body, {"X-Consul-Token": token})
        response = agent.getresponse()
        if response.status != http.client.OK:
            raise OSError(f"HTTP {response.status} {response.read().decode('utf-8', 'replace').strip()}")
    finally:
        agent.close()


def report(check, token, status, output):
    """Update a TTL check."""
    request("PUT", f"/v1/agent/check/update/{check}", token, json.dumps({"Status": status, "Output": output}))


def token_problem(token):
    """
    Return why Consul's servers do not accept `token` yet, or an empty string.

    An agent that is given the token too early caches the rejection for up to 30 s (hashicorp/consul,
    agent/consul/acl.go: resolveIdentityFromToken).
    """
    try:
        request("GET", "/v1/acl/token/self", token)
    except (OSError, http.client.HTTPException) as error:
        return str(error)
    return ""


def collect_metrics():
    """Run _utils/omega/monitoring/collector.py forever. In its own thread, it cannot delay or end the reports."""
    sys.path[:0] = [str(COLLECTOR_DIR), str(COLLECTOR_DIR.parent)]  # the second has salt/rpiomega/library.sls
    importlib.import_module("collector").run()


def main(config_dir):
    """Probe the units and report their status forever. Log only changes."""
    config = pathlib.Path(config_dir) / "consul.json"
    logged = {}
    last_accepted = None

    def log_change(name, text):
        if logged.get(name) != text:
            logged[name] = text
            print(f"{name}: {text}", flush=True)

    while True:
        started = time.monotonic()
        try:
            checks = json.loads(config.read_text(encoding="utf-8")).get("checks", [])
        except (OSError, ValueError) as error:
            log_change("configuration", str(error))
            checks = []
        validate = last_accepted is None or started - last_accepted < VALIDATION_WINDOW
        problem = token_problem(checks[0]["token"]) if validate and checks else ""
        for check in [] if problem else checks:
            status, output = probe(check["id"])
            log_change(check["id"], f"{status}, {output}")
            try:
                report(check["id"], check["token"], status, output)
            except (OSError, http.client.HTTPException) as error:
                problem = problem or f"{check['id']}: {error}"
        if checks and (problem or validate):
            log_change("agent", f"rejects the reports: {problem}" if problem else "accepts the reports")
        last_accepted = started if checks and not problem else last_accepted
        time.sleep(max(0.0, (RETRY_INTERVAL if problem else INTERVAL) - (time.monotonic() - started)))


if __name__ == "__main__":
    if COLLECTOR_DIR.is_dir():
        threading.Thread(target=collect_metrics, daemon=True).start()
    main(sys.argv[1])
