"""The daemon that stops services for backups and starts them again. `rpiomega-stopping` runs it on every manager.

All managers act concurrently. Every write is a compare-and-set on the Consul index or the service version, so only the
first succeeds. The daemon watches Consul and also polls the services every IDLE_INTERVAL seconds, so it finds stopped
services even when Consul is down. It uses only the standard library and needs 15 MB of memory.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import math
import os
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from omega.backup.stopping import plan, services
from omega.backup.stopping.clients import ApiError, ConflictError, ConsulKV, SwarmClient
from omega.consul.policies import STOP, STOPPED, STOPPING
from omega.core import consul_agent, files, layout
from omega.docker.engine import SOCKET

IDLE_INTERVAL = 30.0  # seconds between polls while nothing changes in Consul
BUSY_INTERVAL = 1.0  # while tasks are stopping or a request is waiting
MIN_INTERVAL = 0.1  # rate limit: any node can rewrite its request continuously
RETRY_INTERVAL = 5.0  # after an error
MAX_REQUEST_ITEMS = 64  # volumes or services per request


def active_requests(entries: Iterable[Mapping[str, Any]]) -> dict[str, plan.StopRequest]:
    """Return {node: request} for the nodes that hold their lock.

    :param entries: Consul KV entries; below STOP, each node has a lock at NODE and a request at NODE/request
    """
    by_name = {entry["Key"][len(STOP) :]: entry for entry in entries if entry["Key"].startswith(STOP)}
    result = {}
    for name, entry in by_name.items():
        node, _, kind = name.rpartition("/")
        lock = by_name.get(node)
        if kind != "request" or not lock or not lock.get("Session") or not isinstance(entry["Value"], dict):
            continue
        request = _parse_request(node, entry["Value"])
        if request and request.fence == lock["ModifyIndex"]:
            result[node] = request
    return result


def _parse_request(node: str, value: Mapping[str, Any]) -> plan.StopRequest | None:
    """Parse a request, or return None if it is invalid. The value is untrusted input from a node."""
    try:
        volumes, ids = (
            tuple(str(item) for item in list(value.get(key) or [])[:MAX_REQUEST_ITEMS])
            for key in ("volumes", "services")
        )
        seconds = float(value.get("seconds", plan.MAX_STOP_SECONDS))
        return plan.StopRequest(node, int(value["fence"]), volumes, ids, seconds if math.isfinite(seconds) else 0.0)
    except (LookupError, TypeError, ValueError, OverflowError, RecursionError):
        return None


def _indexes(entries: Iterable[Mapping[str, Any]], prefix_length: int = 0) -> dict[str, int]:
    return {entry["Key"][prefix_length:]: entry["ModifyIndex"] for entry in entries}


def _changed_nodes(before: Iterable[Mapping[str, Any]], after: Iterable[Mapping[str, Any]]) -> frozenset[str]:
    """Return the nodes whose lock, request or answer differs between two reads."""
    return frozenset(_node_of(key) for key, _ in _indexes(before).items() ^ _indexes(after).items())


def _node_of(key: str) -> str:
    return key.removeprefix(STOP).removeprefix(STOPPED).partition("/")[0]


class StopController:
    """The control loop of one manager.

    :param modes: returns the site's ``backup.volumes``
    """

    def __init__(self, keys: ConsulKV, swarm: SwarmClient, modes: Callable[[], Mapping[str, str]]) -> None:
        self.keys, self.swarm, self.modes = keys, swarm, modes
        self.index = 0
        self.last_error = ""

    def gather_facts(self, wait: float) -> tuple[plan.StopFacts, dict[str, int]]:
        """Wait up to `wait` seconds for a key to change, then return (facts, {node: index of its answer}).

        :raises ApiError: Docker is unavailable, or Consul is unavailable and no service is stopped
        """
        try:
            self.index, entries = self.keys.below(STOPPING, self.index, wait)
        except ApiError:
            self.index = 0
            current = self._services(False)
            if not current:
                raise
            return plan.StopFacts(time.time(), current), {}
        current = self._services(bool(active_requests(entries)))
        # Only the nodes whose keys have changed wait for the next iteration: a node can rewrite its keys for ever.
        changing = _changed_nodes(entries, self.keys.below(STOPPING)[1]) if current else frozenset()
        entries = [entry for entry in entries if _node_of(entry["Key"]) not in changing]
        answer_entries = {entry["Key"][len(STOPPED) :]: entry for entry in entries if entry["Key"].startswith(STOPPED)}
        answers = {
            node: answer for node, entry in answer_entries.items() if (answer := plan.StopAnswer.of(entry["Value"]))
        }
        facts = plan.StopFacts(time.time(), current, active_requests(entries), answers, changing)
        return facts, _indexes(answer_entries.values(), len(STOPPED))

    def _services(self, everything: bool) -> tuple[services.Service, ...]:
        """Return the services that are marked as stopped or, with `everything`, all services with their tasks."""
        if not everything:
            return tuple(services.from_api(item, {}) for item in self.swarm.listed("services", label=services.MARK))
        modes, nodes = self.modes(), self.swarm.listed("nodes")
        tasks: dict[str, list[dict[str, Any]]] = {}
        for task in self.swarm.listed("tasks"):
            tasks.setdefault(task.get("ServiceID", ""), []).append(task)
        listed = self.swarm.listed("services")
        return tuple(services.from_api(item, modes, tasks.get(item["ID"], ()), nodes) for item in listed)

    def execute(
        self, step: plan.ResumeService | plan.StopService | plan.WriteAnswer, indexes: Mapping[str, int]
    ) -> None:
        """Execute one step and log it to stdout, which goes to the systemd journal."""
        if isinstance(step, plan.WriteAnswer):
            self.keys.write(STOPPED + step.node, step.answer.as_dict(), indexes.get(step.node, 0))
            return
        service = step.service
        if isinstance(step, plan.StopService):
            mark = step.mark
            self.swarm.update(service.id, service.version, lambda spec: services.stopped(spec, mark))
            print(f"{service.name}: scaled from {service.replicas} to 0 for a backup of {mark.node}", flush=True)
        else:
            self.swarm.update(service.id, service.version, services.restored)
            print(f"{service.name}: started again", flush=True)

    def reconcile(self, wait: float) -> float:
        """Gather facts and execute the due steps. Return how many seconds the next iteration may wait for a change."""
        facts, indexes = self.gather_facts(wait)
        due, done = plan.steps(facts), 0
        for step in due:
            with contextlib.suppress(ConflictError):  # another manager or the user changed it first
                self.execute(step, indexes)
                done += 1
        self.last_error = ""
        if due:
            return 0.0 if done else BUSY_INTERVAL
        if facts.changing:
            return 0.0
        if facts.requests is None:
            time.sleep(RETRY_INTERVAL)  # Consul is down, so a blocking query cannot provide the delay
        pending = [answer for answer in facts.answers.values() if answer.state not in plan.FINAL]
        if any(answer.state != "stopped" for answer in pending):
            return BUSY_INTERVAL
        ends = [answer.until - facts.now for answer in pending]
        ends += [service.mark.until - facts.now for service in facts.services if service.mark]
        return max(min([IDLE_INTERVAL, *ends]), BUSY_INTERVAL)

    def serve(self, keep_running: Callable[[], bool]) -> None:
        """Reconcile while `keep_running()` is true. A repeated error is logged only once."""
        wait = 0.0
        while keep_running():
            time.sleep(MIN_INTERVAL)
            try:
                wait = self.reconcile(wait)
            except ApiError as error:
                if str(error) != self.last_error:
                    print(error, file=sys.stderr, flush=True)
                self.last_error, self.index = str(error), 0
                time.sleep(RETRY_INTERVAL)


def restore_all(swarm: SwarmClient) -> list[str]:
    """Start all services that are stopped for a backup and return their names. Call this before removing the daemon.

    :raises ApiError: this node is not a manager, or Docker does not respond
    """
    stopped = [services.from_api(item, {}) for item in swarm.listed("services", label=services.MARK)]
    for service in stopped:
        with contextlib.suppress(ConflictError):  # another manager was first
            swarm.update(service.id, service.version, services.restored)
    return [service.name for service in stopped]


def site_modes(path: str) -> dict[str, str]:
    """Return ``backup.volumes`` from a node's settings.json, or {} if the file is missing or invalid."""
    try:
        return dict(json.loads(files.read(path) or "{}").get("volumes") or {})
    except (ValueError, TypeError, AttributeError):
        return {}


def _latest_mtime(paths: Iterable[str]) -> float:
    """Return the latest modification time of these files."""
    return max(os.stat(path).st_mtime for path in paths)


def main(arguments: list[str] | None = None) -> None:
    """Run the daemon until its source files change."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--consul", default="http://127.0.0.1:8500", help="address of this node's agent")
    parser.add_argument("--config", default=consul_agent.CONFIG, help="agent configuration with the node's token")
    parser.add_argument("--docker", default=SOCKET, help="Docker socket")
    parser.add_argument("--settings", default=layout.BACKUP_SETTINGS, help="backup settings")
    options = parser.parse_args(arguments)
    keys = ConsulKV(options.consul, lambda: consul_agent.own_token(options.config))
    # Exit after an update, so that systemd starts the new version.
    modules = [module for name, module in sys.modules.items() if name.startswith("omega.")]
    sources = [__file__, *(module.__file__ for module in modules if module.__file__)]
    initial_mtime = _latest_mtime(sources)
    StopController(keys, SwarmClient(options.docker), lambda: site_modes(options.settings)).serve(
        lambda: _latest_mtime(sources) == initial_mtime
    )


if __name__ == "__main__":
    main()
