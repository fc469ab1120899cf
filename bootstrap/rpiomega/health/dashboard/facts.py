"""How the cluster's page gets the facts of the nodes, without SSH, Salt or a quorum. salt/dashboard has the units.

For each connection of a manager, systemd runs this module on the node as root. It reads nothing from the connection,
runs the calls of `rpiomega status`, and writes their results as JSON. They contain no secret.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from omega.agent.board import Board
from omega.agent.call import Call
from omega.health.facts.cluster import read_cluster_status
from omega.health.monitoring.history import History, read_metric_history
from omega.system import schema
from omega.system.errors import Failure
from rpiomega.errors import NodeError, Refused
from rpiomega.health.dashboard.gauges import READ_HISTORY
from rpiomega.health.dashboard.snapshot import DashboardSnapshot
from rpiomega.health.site_outline import SiteOutline, read_outline
from rpiomega.health.status import query

PORT = 5494  # dashboard.facts_port in salt/rpiomega/defaults.yaml
CONNECT_TIMEOUT = 3.0  # seconds
TIMEOUT = 60.0  # seconds; after the leader's death, a manager answers when there is a new one
MAX_BYTES = 2 << 20


def take(site: SiteOutline) -> DashboardSnapshot:
    """Query all nodes at once."""
    with ThreadPoolExecutor(len(site.nodes)) as pool:
        answers = {name: pool.submit(_ask, site, name) for name in site.nodes}
    errors = {name: error for name, answer in answers.items() if isinstance(error := answer.exception(), NodeError)}
    results = {name: answer.result() for name, answer in answers.items() if name not in errors}
    history = results.get(site.history_node, {}).get(read_metric_history) or errors.get(site.history_node) or History()
    cluster = query.compose(site, results, errors)
    return (
        DashboardSnapshot(cluster, history)
        if isinstance(history, History)
        else DashboardSnapshot(cluster, history_error=history)
    )


def answer(site: SiteOutline, name: str) -> dict[str, dict[str, Any]]:
    """Run this node's calls; return function name -> ``{"result": ...}`` or ``{"error": [message, hint]}``."""

    def run(call: Call[Any]) -> dict[str, Any]:
        try:
            result = call.on(Board()).result()
        except Failure as error:
            return {"error": [error.message, error.hint]}
        return {"result": {key: value for key, value in result.items() if key != "site"}}  # the master's site file

    calls = _calls(site, name)
    with ThreadPoolExecutor(len(calls)) as pool:
        return dict(zip([call.step_name for call in calls], pool.map(run, calls)))


def _calls(site: SiteOutline, name: str) -> list[Call[Any]]:
    calls = query.calls(site, name)
    if name == site.history_node:
        calls.append(READ_HISTORY)
    return calls


def _ask(site: SiteOutline, name: str) -> query.Results:
    """Return the validated results of a node. Its history may be a NodeError; any other error is raised."""
    data = _receive(name, site.nodes[name].address)
    results = query.Results()
    try:
        outcomes = schema.decode(dict[str, dict[str, Any]], json.loads(data), "answer")
        for call in _calls(site, name):
            outcome = outcomes[call.step_name]
            if "result" in outcome:
                results[call.function] = schema.decode(call.result_type(), outcome["result"], call.step_name)
                continue
            results[call.function] = error = NodeError(*schema.decode(list[str], outcome["error"], "error")[:2])
            if call is not READ_HISTORY:
                raise error
    except (ValueError, KeyError, TypeError, RecursionError) as problem:
        cause = f"the node sent an invalid answer: {problem!r:.200}"
        raise Refused("invalid_answer", cause, f"rpiomega apply, then rpiomega status {name}") from None
    query.refuse_busy(name, results[read_cluster_status])
    return results


def _receive(name: str, address: str) -> bytes:
    try:
        connection = socket.create_connection((address, PORT), CONNECT_TIMEOUT)
    except ConnectionRefusedError:
        hint = f"if it is not starting: rpiomega apply {name}"
        raise Refused("refused", f"{address} is up, but does not report its state", hint) from None
    except OSError:
        raise Refused("unreachable", f"no answer from {address}", "check its power and its cable") from None
    data = b""
    deadline = time.monotonic() + TIMEOUT
    with connection:
        try:
            while len(data) <= MAX_BYTES:
                connection.settimeout(max(deadline - time.monotonic(), 0.001))
                if not (chunk := connection.recv(1 << 16)):
                    break
                data += chunk
        except OSError:
            hint = f"rpiomega doctor {name}"
            raise Refused("busy", f"the node is up, but has not answered in {TIMEOUT:.0f} s", hint) from None
    return data


def main(name: str) -> None:
    """Write the facts of this node, which has this name, to the connection, if a manager has opened it."""
    site = read_outline()
    # The firewall has the same rule, but may be switched off. systemd.socket(5) sets the variable.
    if os.environ["REMOTE_ADDR"] in [node.address for node in site.managers]:
        json.dump(answer(site, name), sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])
