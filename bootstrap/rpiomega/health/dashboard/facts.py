"""How the cluster's page gets the facts of the nodes, without SSH, Salt or a quorum. salt/dashboard has the units.

For each connection of a manager, systemd runs this module on the node as root. It reads nothing from the connection,
and writes the facts of `rpiomega status` as JSON. They contain no secret.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field, replace
from typing import Optional

from omega.agent.board import Board
from omega.health.facts.model import NodeFacts
from omega.health.facts.node import read_facts
from omega.health.monitoring.history import History, read_metric_history
from omega.system import schema
from omega.system.errors import Failure
from rpiomega.errors import NodeError, Refused
from rpiomega.health.dashboard.gauges import HISTORY_QUERY
from rpiomega.health.dashboard.snapshot import DashboardSnapshot
from rpiomega.health.site_outline import SiteOutline, read_outline
from rpiomega.health.status import view

PORT = 5494  # dashboard.facts_port in salt/rpiomega/defaults.yaml
CONNECT_TIMEOUT = 3.0  # seconds
TIMEOUT = 60.0  # seconds; after the leader's death, a manager answers when there is a new one
MAX_BYTES = 2 << 20


@dataclass(frozen=True)
class Problem:
    """A node's error."""

    message: str
    hint: str

    def as_error(self) -> NodeError:
        """Return it as an exception."""
        return NodeError(self.message, self.hint)


@dataclass(frozen=True)
class Answer:
    """What a node sends: its `facts`, or else an `error`. The monitoring node adds the history, or its error."""

    facts: NodeFacts
    history: History = field(default_factory=History)
    error: Optional[Problem] = None
    history_error: Optional[Problem] = None


def take(site: SiteOutline) -> DashboardSnapshot:
    """Query all nodes at once."""
    with ThreadPoolExecutor(len(site.nodes)) as pool:
        futures = {name: pool.submit(_ask, site, name) for name in site.nodes}
    errors = {name: error for name, future in futures.items() if isinstance(error := future.exception(), NodeError)}
    answers = {name: future.result() for name, future in futures.items() if name not in errors}
    cluster = view.compose(site, {name: answer.facts for name, answer in answers.items()}, errors)
    if source := answers.get(site.history_node):
        problem = source.history_error.as_error() if source.history_error else None
        return DashboardSnapshot(cluster, source.history, problem)
    return DashboardSnapshot(cluster, history_error=errors.get(site.history_node))


def answer(site: SiteOutline, name: str) -> Answer:
    """Return the answer of this node, which has this name."""
    with ThreadPoolExecutor(1) as pool:
        history = pool.submit(read_metric_history, *HISTORY_QUERY) if name == site.history_node else None
        try:
            facts = replace(read_facts(Board(), view.request(site, name)), site="")  # the master's site file
        except Failure as error:
            return Answer(NodeFacts(), error=Problem(error.message, error.hint))
    try:
        return Answer(facts, history.result() if history else History())
    except Failure as error:
        return Answer(facts, history_error=Problem(error.message, error.hint))


def _ask(site: SiteOutline, name: str) -> Answer:
    """Return the validated answer of a node. Raise NodeError unless it has the node's facts."""
    data = _receive(name, site.nodes[name].address)
    try:
        result: Answer = schema.decode(Answer, json.loads(data), "answer")
    except json.JSONDecodeError:
        hint = f"if it is not shutting down: rpiomega apply {name}"
        raise Refused("refused", "the node has closed the connection without a complete answer", hint) from None
    except (ValueError, RecursionError) as problem:
        cause = f"the node sent an invalid answer: {problem!r:.200}"
        raise Refused("invalid_answer", cause, f"rpiomega apply, then rpiomega status {name}") from None
    if result.error:
        raise result.error.as_error()
    view.refuse_busy(name, result.facts)
    return result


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
        except ConnectionResetError:
            return b""
        except OSError:
            hint = f"rpiomega doctor {name}"
            raise Refused("busy", f"the node is up, but has not answered in {TIMEOUT:.0f} s", hint) from None
    if len(data) > MAX_BYTES:
        raise Refused("invalid_answer", "the node's answer is too large", f"rpiomega status {name}")
    return data


def main(name: str) -> None:
    """Write the facts of this node, which has this name, to the connection, if a manager has opened it."""
    site = read_outline()
    # The firewall has the same rule, but may be switched off. systemd.socket(5) sets the variable.
    if os.environ["REMOTE_ADDR"] in [node.address for node in site.managers]:
        json.dump(asdict(answer(site, name)), sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])
