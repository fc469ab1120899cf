"""`rpiomega top`: asks each node itself, so it needs neither the swarm nor monitoring."""

from __future__ import annotations

from omega.agent.call import Call
from omega.health.top.model import NodeResources
from omega.health.top.resources import read_resources
from rpiomega.remote.bulk import Bulk, Row
from rpiomega.remote.session import Session


def measure(session: Session, nodes: list[str], name: str, seconds: float) -> tuple[dict[str, NodeResources], Bulk]:
    """Return the answers by node, and the run with the errors of the other nodes. Raise Stopped if interrupted.

    :param name: an app, stack or container, if only its files are to be counted; otherwise ""
    :param seconds: the time limit for counting files
    """
    answers: dict[str, NodeResources] = {}

    def query(row: Row) -> None:
        call = Call.of(read_resources, name, seconds)
        call.wait_timeout = seconds
        answers[row.name] = session.node(row.name, row).step(call, dry_run=True)

    run = session.run(nodes, query, quiet=True)
    return {node: answers[node] for node in nodes if node in answers}, run
