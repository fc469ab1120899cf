"""Connects to the master or a swarm manager, without waiting for a node that is down."""

from __future__ import annotations

import contextlib
import time

from omega.agent.call import Call
from omega.apps.run.placement import Placement, SwarmListing
from omega.cluster.services.service_list import list_swarm_services
from omega.cluster.services.service_states import is_swarm_manager
from rpiomega.errors import NodeError, Refused
from rpiomega.remote import titles
from rpiomega.remote.bulk import PROGRESS_INTERVAL, Row, joined
from rpiomega.remote.node import Event, Node, Result
from rpiomega.remote.session import Session
from rpiomega.remote.ssh_errors import SshError


class NodeDown(SshError):
    """A node does not answer, and the swarm lists it as down."""


def connect_unless_down(session: Session, name: str, row: Row | None = None) -> Node:
    """Like `Session.node`, but raise NodeDown instead of waiting for a node that the swarm has lost too."""
    try:
        node = session.node(name, row, wait=0)
    except SshError as error:
        if error.kind in ("unreachable", "silent") and _is_down(session, name):
            down = NodeDown(error.kind, f"{error.message}, and the swarm lists it as down", "rpiomega status")
            down.subject = name
            down.__notes__ = getattr(error, "__notes__", [])
            raise down from None
        return session.node(name, row)
    node.wait = session.wait
    return node


def connect_master(session: Session) -> Node:
    """Call `connect_unless_down` for the master."""
    return connect_unless_down(session, session.site.master.name)


def _is_down(session: Session, name: str) -> bool:
    addresses = {node.name: node.address for node in session.site.nodes.values()}
    for manager in session.site.managers:
        if manager.name != name:
            with contextlib.suppress(NodeError):
                listed = session.node(manager.name, wait=0).query(list_swarm_services)
                return Placement(addresses, SwarmListing(listed.nodes, {})).is_down(name)
    return False


def connect(session: Session, name: str, wait: float | None = None) -> Node:
    """Return a connection to a node that prints the progress of calls and steps. `wait`: as for `Session.node`."""
    return Node(session.node(name, wait=wait).remote, _ProgressPrinter(session).print, session.wait)


class _ProgressPrinter:
    """Prints a node's events. A download reports each percent, and gets a line for each tenth, or when one is due."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._last_tenth = ("", -1.0)
        self._printed_at = 0.0

    def print(self, event: Event) -> None:
        if event["event"] == "progress" and event.get("percent") is not None:
            self._print_download(event)
        elif event["event"] == "progress":
            self._session.say(str(event["what"]))
        elif event["event"] in ("note", "waiting"):
            self._session.say(str(event["text"]))

    def _print_download(self, event: Event) -> None:
        tenth = (event["what"], event["percent"] // 10)
        amounts = titles.amounts(event)
        is_due = amounts and time.monotonic() - self._printed_at >= PROGRESS_INTERVAL
        if tenth != self._last_tenth or is_due:
            self._session.say(joined(titles.progress(event["what"]), f"{event['percent']:.0f}%", amounts))
            self._last_tenth = tenth
            self._printed_at = time.monotonic()


def connect_manager(session: Session, avoid: str = "") -> tuple[str, Node]:
    """Return the name of the first available manager and a connection to it, which prints the progress of calls.

    The master is tried first, since most commands connect to it anyway.

    :param avoid: a node to use only if no other manager is available, such as the node that is being drained
    :raises Refused: ``no_manager``
    """
    name, manager, _ = query_manager(session, Call.of(is_swarm_manager), avoid)
    return name, manager


def query_manager(session: Session, call: Call[Result], avoid: str = "") -> tuple[str, Node, Result]:
    """Return the result of `connect_manager`, and that of a read-only call, which needs no further SSH job.

    :param call: fails or returns False on a node that is not a usable manager
    """
    site = session.site
    names = sorted((node.name for node in site.managers), key=lambda name: (name == avoid, name != site.master.name))

    problems = []
    hint = ""
    notes: list[str] = []
    down = 0
    for name in names:
        try:
            # Do not wait for a node that is off while there are other candidates.
            manager = connect(session, name, wait=session.wait if name == names[-1] else 0)
            if result := manager.step(call, dry_run=True):
                return name, manager, result
            problems.append(f"{name}: not a manager at present")
        except NodeError as error:
            problems.append(f"{name}: {error.message}")
            hint = hint or error.hint
            notes += getattr(error, "__notes__", [])
            if isinstance(error, SshError) and error.transient:
                down += 1
    if len(names) / 2 <= down < len(names):
        notes = [f"{down} of {len(names)} managers are down, so the swarm has no quorum: see `rpiomega status`."]
        if site.replication.size:
            notes.append("If they stay off, a replicated app needs: rpiomega start APP --without-quorum")
    cause = f"no swarm manager is available: {'; '.join(problems)}"
    refusal = Refused("no_manager", cause, hint or "rpiomega status")
    refusal.__notes__ = notes
    raise refusal
